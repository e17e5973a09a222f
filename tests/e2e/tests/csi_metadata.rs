//! Changed blocks of a real cluster, through `ballastctl` and the driver's SnapshotMetadata
//! service.

use ballast_csi_shim::v1::snapshot_metadata_client::SnapshotMetadataClient;
use ballast_csi_shim::v1::*;
use ballast_e2e::cluster::MIB;
use ballast_e2e::guide::{Section, Shell};
use tonic::{Code, Status};

use crate::csi_driver::{Csi, code};
use crate::snapshots::{ctl, json};

/// Each message's extents, as offset and length.
type Listed = Result<Vec<Vec<(u64, u64)>>, Status>;

const TIB: u64 = 1 << 40;

fn extents(capacity: i64, all: &[BlockMetadata]) -> Vec<(u64, u64)> {
    assert_eq!(capacity as u64, TIB);
    all.iter().map(|it| (it.byte_offset as u64, it.size_bytes as u64)).collect()
}

fn delta(csi: &Csi, base: &str, target: &str, starting_offset: i64) -> Listed {
    let (base_snapshot_id, target_snapshot_id) = (base.to_owned(), target.to_owned());
    let request = GetMetadataDeltaRequest {
        base_snapshot_id,
        target_snapshot_id,
        starting_offset,
        max_results: 1,
        ..Default::default()
    };
    csi.through(async |channel| {
        let mut stream =
            SnapshotMetadataClient::new(channel).get_metadata_delta(request).await?.into_inner();
        let mut all = Vec::new();
        while let Some(it) = stream.message().await? {
            all.push(extents(it.volume_capacity_bytes, &it.block_metadata));
        }
        Ok(all)
    })
}

#[test]
fn the_changes_of_a_large_volume_are_listed_also_since_a_deleted_snapshot() {
    let csi = Csi::start("csi-metadata");
    let (cluster, far) = (&csi.cluster, TIB - MIB);
    ctl(cluster, "volume create db --size 1TiB --wait");
    let change = |name: &str, commands: &[String]| {
        let uri = cluster.uri_of(1, "db");
        let commands = commands.iter().flat_map(|it| ["-c", it]);
        ballast_e2e::process::run(
            "qemu-io",
            &Vec::from_iter(["-f", "raw", "-d", "unmap", &uri].into_iter().chain(commands)),
        );
        let made = json(cluster, &format!("snapshot create {name} --volume db"));
        made["snapshot"]["id"].as_str().unwrap().to_owned()
    };
    let monday = change("db-monday", &["write 0 1M".to_owned()]);
    let tuesday = change("db-tuesday", &["discard 8k 4k".to_owned(), format!("write {far} 8k")]);
    let shown =
        Shell::beside(cluster).follow(&mut Section::of("snapshots", "List what has changed"), 1);
    assert!(shown.ends_with("8 KiB of data and 4 KiB of new holes, in 1 TiB\n"), "{shown}");

    let request = GetMetadataAllocatedRequest { snapshot_id: monday.clone(), ..Default::default() };
    let first = csi.through(async |channel| {
        SnapshotMetadataClient::new(channel)
            .get_metadata_allocated(request)
            .await?
            .into_inner()
            .message()
            .await
    });
    let first = first.unwrap().unwrap();
    assert_eq!(extents(first.volume_capacity_bytes, &first.block_metadata), [(0, MIB)]);
    assert_eq!(code(delta(&csi, &tuesday, &monday, 0)), Code::InvalidArgument);
    ctl(cluster, "snapshot delete db-monday --yes");
    assert_eq!(delta(&csi, &monday, &tuesday, 0).unwrap(), [[(8192, 4096)], [(far, 8192)]]);
    assert_eq!(delta(&csi, &monday, &tuesday, MIB as i64).unwrap(), [[(far, 8192)]]);
    for offset in [-1, TIB as i64 + 1] {
        assert_eq!(code(delta(&csi, &monday, &tuesday, offset)), Code::OutOfRange);
    }
    assert_eq!(code(delta(&csi, &tuesday, &monday, 0)), Code::NotFound);
}
