//! What a VolumeAttributesClass does to a volume of a real cluster.

use ballast_csi_shim::v1::volume_capability::access_mode::Mode;
use ballast_csi_shim::v1::*;
use ballast_e2e::wait::until_true;
use serde_json::{Value, json};
use tonic::Code;

use crate::csi_driver::{Context, Csi, MIB, code, mounted_with};

fn map(pairs: &str) -> Context {
    pairs
        .split(' ')
        .filter_map(|it| it.split_once('='))
        .map(|(key, it)| (key.into(), it.into()))
        .collect()
}

#[test]
fn a_class_changes_what_it_names_and_a_refused_one_nothing() {
    let csi = Csi::start("csi-attributes");
    let create = |mutable: &str| {
        let request = CreateVolumeRequest {
            name: "db".to_owned(),
            capacity_range: Some(CapacityRange { required_bytes: 16 * MIB, limit_bytes: 0 }),
            volume_capabilities: vec![mounted_with(
                Mode::SingleNodeSingleWriter,
                "ext4",
                &["noatime"],
            )],
            parameters: map(
                "iops=100 burst=2 schedules=hourly,nightly csi.storage.k8s.io/pvc/name=no csi.storage.k8s.io/pvc/namespace=shop",
            ),
            mutable_parameters: map(mutable),
            ..Default::default()
        };
        csi.controller(async |mut it| it.create_volume(request).await)
    };
    let id = create("iops=200 replicas=1").unwrap().volume.unwrap().volume_id;
    let repeats = ["iops=200 replicas=1", "iops=300 replicas=1"].map(|it| code(create(it)));
    assert_eq!(repeats, [Code::Ok, Code::AlreadyExists]);
    let ask = |what| {
        serde_json::from_str::<Value>(
            &csi.cluster.ballastctl(1, &["volume", what, "db", "-o", "json"]),
        )
        .unwrap()
    };
    for (class, expected) in [
        ("iops=900 throughput=1", Code::InvalidArgument),
        ("iops=900 keepDeleted=0", Code::InvalidArgument),
        ("iops=900 replicas=5", Code::FailedPrecondition),
        ("throughput=1Gi replicas=3", Code::Ok),
    ] {
        let (volume_id, mutable_parameters) = (id.clone(), map(class));
        let request =
            ControllerModifyVolumeRequest { volume_id, mutable_parameters, ..Default::default() };
        assert_eq!(
            code(csi.controller(async |mut it| it.controller_modify_volume(request).await)),
            expected,
            "{class}"
        );
    }
    assert_eq!(ask("show")["volume"]["backups"]["schedules"], json!(["hourly", "nightly"]));
    until_true("three replicas", 60, || ask("show")["volume"]["replicas"] == 3);
    assert_eq!(
        ask("show")["volume"]["attributes"],
        json!({"iops": "200", "burst": "2", "throughput": "1GiB"})
    );
    let spec = json!({
        "accessModes": ["ReadWriteOncePod"],
        "capacity": {"storage": "16Mi"},
        "claimRef": {"namespace": "shop", "name": "no"},
        "csi": {"driver": "csi.ballast.storage", "volumeHandle": id, "fsType": "ext4"},
        "mountOptions": ["noatime"],
        "persistentVolumeReclaimPolicy": "Retain",
        "storageClassName": "",
        "volumeMode": "Filesystem",
    });
    assert_eq!(ask("manifest")["items"][0]["spec"], spec);
}
