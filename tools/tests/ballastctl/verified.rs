//! The fixture's verify responses: two pieces per volume, with many findings for the volume "bad".

use ballast_api::v1;

/// The response for the piece at `from_bytes`.
pub fn piece(volume: &str, size_bytes: u64, from_bytes: u64) -> v1::VerifyVolumeResponse {
    let half = size_bytes / 2;
    let next_bytes = if from_bytes < half { half } else { 0 };
    let fine = v1::VerifyVolumeResponse {
        next_bytes,
        size_bytes,
        read_bytes: 3 * half,
        damaged: vec![v1::DamagedReplica { node: 2, count: 1 }],
        ..Default::default()
    };
    if volume != "bad" || next_bytes != 0 {
        return fine;
    }
    let on = |node, write, crc| {
        let (replica, unknown) = (u64::from(node) + 3, String::new());
        v1::BlockOnReplica { node, replica, write, crc, unknown }
    };
    let silent = v1::BlockOnReplica { unknown: "no connection to the peer".into(), ..on(3, 0, 0) };
    let replicas = vec![on(1, 17, 0x5e2f_f1ab), on(2, 0, 0), silent];
    let reason = "it runs an older program, which can't be asked".to_owned();
    v1::VerifyVolumeResponse {
        unmended: vec![v1::UnmendedBlock { node: 1, offset_bytes: 8192 }],
        differing: vec![v1::DifferingBlock { offset_bytes: 4096, replicas }],
        left_out: vec![v1::ReplicaLeftOut { node: 3, reason }],
        ..fine
    }
}
