//! The CSI driver's GroupController, on a real cluster.

use ballast_csi_shim::v1::group_controller_client::GroupControllerClient;
use ballast_csi_shim::v1::volume_capability::access_mode::Mode;
use ballast_csi_shim::v1::*;
use tonic::{Code, Status};

use crate::csi_driver::snapshots::from_snapshot;
use crate::csi_driver::{Csi, block, code};
use crate::snapshots::image::Image;

fn owned(words: &[&str]) -> Vec<String> {
    words.iter().map(|it| (*it).to_owned()).collect()
}

fn create(csi: &Csi, volumes: &[&str], parameter: &str) -> Result<VolumeGroupSnapshot, Status> {
    let request = CreateVolumeGroupSnapshotRequest {
        name: "Shop".to_owned(),
        source_volume_ids: owned(volumes),
        parameters: [(parameter.to_owned(), "shop".to_owned())].into(),
        ..Default::default()
    };
    csi.through(async |channel| {
        let made =
            GroupControllerClient::new(channel).create_volume_group_snapshot(request).await?;
        Ok(made.into_inner().group_snapshot.expect("a group"))
    })
}

fn get(csi: &Csi, group: &str, members: &[&str]) -> Result<VolumeGroupSnapshot, Status> {
    let (group_snapshot_id, snapshot_ids) = (group.to_owned(), owned(members));
    let request =
        GetVolumeGroupSnapshotRequest { group_snapshot_id, snapshot_ids, ..Default::default() };
    csi.through(async |channel| {
        let found = GroupControllerClient::new(channel).get_volume_group_snapshot(request).await?;
        Ok(found.into_inner().group_snapshot.expect("a group"))
    })
}

fn delete(csi: &Csi, group: &str, members: &[&str]) -> Result<(), Status> {
    let (group_snapshot_id, snapshot_ids) = (group.to_owned(), owned(members));
    let request =
        DeleteVolumeGroupSnapshotRequest { group_snapshot_id, snapshot_ids, ..Default::default() };
    csi.through(async |channel| {
        GroupControllerClient::new(channel).delete_volume_group_snapshot(request).await.map(drop)
    })
}

#[test]
fn a_group_is_taken_once_and_goes_as_a_whole_or_member_by_member() {
    const NAMED: &str = "csi.storage.k8s.io/volumegroupsnapshot/name";
    let (csi, raw) = (Csi::start("csi-groups"), block(Mode::SingleNodeWriter));
    let volumes = ["data", "log"].map(|name| csi.create_volume(name, 4, raw.clone()));
    let ids = volumes.each_ref().map(|it| it.volume.volume_id.as_str());
    let mut log = Image::blank("log", 4);
    log.write(&csi.cluster, 1, 0, 8192);
    assert_eq!(code(create(&csi, &ids, "repository")), Code::InvalidArgument);
    assert_eq!(code(create(&csi, &[], NAMED)), Code::InvalidArgument);
    assert_eq!(code(create(&csi, &[ids[0], "log"], NAMED)), Code::NotFound, "a name is no id");

    let group = create(&csi, &ids, NAMED).unwrap();
    log.clone().write(&csi.cluster, 2, 0, 8192);
    assert_eq!(create(&csi, &[ids[1], ids[0]], NAMED).unwrap(), group);
    assert_eq!(code(create(&csi, &ids[..1], NAMED)), Code::AlreadyExists);
    let (id, [first, second]) = (&group.group_snapshot_id, &group.snapshots[..]) else {
        panic!("{group:?}")
    };
    assert!(group.ready_to_use && first.group_snapshot_id == *id, "{group:?}");
    let alone = Snapshot { group_snapshot_id: String::new(), ..second.clone() };
    assert_eq!(csi.snapshots(ids[1]), [alone], "or the sidecar would never delete it");
    let copy = csi.ask_for_copy("copy", 4, &raw, &from_snapshot(second)).unwrap();
    log.assert_at(&csi.cluster.uri_of(1, "copy"));
    csi.delete(&copy).unwrap();

    let members = [first.snapshot_id.as_str(), &second.snapshot_id];
    assert_eq!(get(&csi, id, &members).unwrap(), group);
    assert_eq!(code(get(&csi, id, &[members[0], ids[0]])), Code::InvalidArgument);
    assert_eq!(code(delete(&csi, id, &[members[0], ids[0]])), Code::InvalidArgument);
    csi.delete_snapshot(first).unwrap();
    assert_eq!(get(&csi, id, &members).unwrap().snapshots, std::slice::from_ref(second));
    for _ in 0..2 {
        delete(&csi, id, &members).unwrap();
    }
    assert_eq!(csi.snapshots(""), []);

    let group = create(&csi, &ids, NAMED).unwrap();
    group.snapshots.iter().for_each(|it| csi.delete_snapshot(it).unwrap());
    assert_eq!(code(get(&csi, &group.group_snapshot_id, &[])), Code::NotFound);
}
