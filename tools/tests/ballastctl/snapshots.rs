//! `ballastctl snapshot` and clones, against a node with fixed answers.

use ballast_api::v1;
use ballast_api::v1::admin_server::Admin;
use ballast_api::v1::volume_source::Source;
use tonic::{Request, Response, Status};

use crate::fixture::{Answer, Node};
use crate::{assert_golden, done, failed};

const GIB: u64 = 1 << 30;
const DB: &str = "a1a1a1a1-a1a1-a1a1-a1a1-a1a1a1a1a1a1";
const OLD: &str = "a2a2a2a2-a2a2-a2a2-a2a2-a2a2a2a2a2a2";

/// Has the volume `db`, its clone `copy`, and the snapshots of [`snapshots`].
struct Fixed;

fn reader(host: String) -> v1::SnapshotLease {
    v1::SnapshotLease { host, epoch: 41, acquired_at_ms: 1_700_000_060_000 }
}

fn snapshots() -> Vec<v1::Snapshot> {
    let of_db = |number: u8, name: &str, phase: v1::SnapshotPhase| v1::Snapshot {
        id: format!("5555555{number}-5555-5555-5555-555555555555"),
        name: name.to_owned(),
        volume_id: DB.to_owned(),
        volume: "db".to_owned(),
        phase: phase.into(),
        size_bytes: 16 * GIB,
        created_at_ms: 1_700_000_000_000 + u64::from(number) * 86_400_000,
        held_bytes: Some(u64::from(number) << 28),
        replicas: 3,
        ..Default::default()
    };
    let (clones, leases) = (vec!["copy".to_owned()], vec![reader("backup".to_owned())]);
    let (volume, volume_id) = ("old".to_owned(), OLD.to_owned());
    let last = of_db(4, "last", v1::SnapshotPhase::Ready);
    vec![
        of_db(1, "sunday", v1::SnapshotPhase::Deleting),
        v1::Snapshot { clones, leases, ..of_db(2, "monday", v1::SnapshotPhase::Ready) },
        v1::Snapshot { held_bytes: None, ..of_db(3, "friday", v1::SnapshotPhase::Cutting) },
        v1::Snapshot { volume, volume_id, volume_deleted: true, ..last },
    ]
}

fn find(name: &str) -> Result<v1::Snapshot, Status> {
    let found = snapshots().into_iter().find(|it| it.name == name);
    found.ok_or_else(|| Status::not_found(format!("there is no snapshot {name:?}")))
}

fn db() -> v1::Volume {
    v1::Volume {
        id: DB.to_owned(),
        name: "db".to_owned(),
        size_bytes: 16 * GIB,
        replicas: 3,
        phase: v1::VolumePhase::Ready.into(),
        health: v1::VolumeHealth::Ok.into(),
        leader_node: 1,
        used_bytes: Some(2 * GIB),
        snapshots: 2,
        snapshot_bytes: Some(3 << 28),
        created_at_ms: 1_700_000_000_000,
        ..Default::default()
    }
}

fn clone_of(source: Source) -> Result<v1::Volume, Status> {
    let (snapshot_id, snapshot) = match source {
        Source::Snapshot(name) => (find(&name)?.id, name),
        Source::Volume(_) => Default::default(),
    };
    let (volume_id, volume, size_bytes) = (DB.to_owned(), "db".to_owned(), 16 * GIB);
    let origin = v1::VolumeOrigin {
        snapshot_id,
        snapshot,
        volume_id,
        volume,
        size_bytes,
        depth: 1,
        ..Default::default()
    };
    Ok(v1::Volume {
        id: "c0c0c0c0-c0c0-c0c0-c0c0-c0c0c0c0c0c0".to_owned(),
        name: "copy".to_owned(),
        used_bytes: Some(0),
        snapshots: 0,
        snapshot_bytes: Some(0),
        shared_bytes: Some(2 * GIB),
        origin: Some(origin),
        ..db()
    })
}

#[tonic::async_trait]
impl Admin for Fixed {
    async fn clone_volume(
        &self,
        request: Request<v1::CreateVolumeRequest>,
    ) -> Answer<v1::CreateVolumeResponse> {
        let request = request.into_inner();
        let mut volume = clone_of(request.source.and_then(|it| it.source).expect("a source"))?;
        volume.size_bytes = volume.size_bytes.max(request.size_bytes);
        if request.replicas != 0 {
            volume.replicas = request.replicas;
        }
        Ok(Response::new(v1::CreateVolumeResponse { volume: Some(volume), ..Default::default() }))
    }

    async fn list_volumes(
        &self,
        _: Request<v1::ListVolumesRequest>,
    ) -> Answer<v1::ListVolumesResponse> {
        let volumes = vec![clone_of(Source::Snapshot("monday".to_owned()))?, db()];
        Ok(Response::new(v1::ListVolumesResponse { volumes, ..Default::default() }))
    }

    async fn get_volume(
        &self,
        request: Request<v1::GetVolumeRequest>,
    ) -> Answer<v1::GetVolumeResponse> {
        match request.into_inner().volume.as_str() {
            "db" => Ok(Response::new(v1::GetVolumeResponse::default())),
            _ => Err(Status::not_found("there is no such volume")),
        }
    }

    async fn delete_volume(
        &self,
        _: Request<v1::DeleteVolumeRequest>,
    ) -> Answer<v1::DeleteVolumeResponse> {
        let clones = vec!["copy".to_owned()];
        Ok(Response::new(v1::DeleteVolumeResponse {
            kept_seconds: 0,
            deleted: true,
            snapshots: 2,
            clones,
        }))
    }

    async fn list_nodes(&self, _: Request<v1::ListNodesRequest>) -> Answer<v1::ListNodesResponse> {
        let (name, peer_address) = ("storage-1".to_owned(), "10.0.0.1:7300".to_owned());
        let nodes = vec![v1::Node { id: 1, name, peer_address, ..Default::default() }];
        Ok(Response::new(v1::ListNodesResponse { nodes }))
    }

    async fn create_snapshot(
        &self,
        request: Request<v1::CreateSnapshotRequest>,
    ) -> Answer<v1::CreateSnapshotResponse> {
        let snapshot = find(&request.get_ref().name)?;
        assert_eq!(snapshot.volume, request.get_ref().volume);
        Ok(Response::new(v1::CreateSnapshotResponse { snapshot: Some(snapshot), existed: true }))
    }

    async fn get_snapshot(
        &self,
        request: Request<v1::GetSnapshotRequest>,
    ) -> Answer<v1::GetSnapshotResponse> {
        let snapshot = Some(find(&request.get_ref().snapshot)?);
        Ok(Response::new(v1::GetSnapshotResponse { snapshot }))
    }

    /// One snapshot per page; a page's token is its number.
    async fn list_snapshots(
        &self,
        request: Request<v1::ListSnapshotsRequest>,
    ) -> Answer<v1::ListSnapshotsResponse> {
        let request = request.into_inner();
        assert!(request.with_space);
        let mut all = snapshots();
        all.retain(|it| request.volume.is_empty() || it.volume == request.volume);
        all.retain(|it| request.with_deleted || it.phase() != v1::SnapshotPhase::Deleting);
        let page = request.page_token.parse().unwrap_or(0);
        let next_page_token = (page + 1 < all.len()).then(|| (page + 1).to_string());
        Ok(Response::new(v1::ListSnapshotsResponse {
            snapshots: vec![all.remove(page)],
            next_page_token: next_page_token.unwrap_or_default(),
        }))
    }

    async fn delete_snapshot(
        &self,
        request: Request<v1::DeleteSnapshotRequest>,
    ) -> Answer<v1::DeleteSnapshotResponse> {
        let Ok(snapshot) = find(&request.get_ref().snapshot) else {
            return Ok(Response::new(v1::DeleteSnapshotResponse::default()));
        };
        if !snapshot.leases.is_empty() && !request.get_ref().force {
            return Err(Status::failed_precondition("it is read"));
        }
        Ok(Response::new(v1::DeleteSnapshotResponse { deleted: true, clones: snapshot.clones }))
    }

    async fn acquire_snapshot_lease(
        &self,
        request: Request<v1::AcquireSnapshotLeaseRequest>,
    ) -> Answer<v1::AcquireSnapshotLeaseResponse> {
        let v1::AcquireSnapshotLeaseRequest { snapshot, host } = request.into_inner();
        let (lease, snapshot) = (Some(reader(host)), Some(find(&snapshot)?));
        Ok(Response::new(v1::AcquireSnapshotLeaseResponse { lease, snapshot }))
    }

    async fn release_snapshot_lease(
        &self,
        request: Request<v1::ReleaseSnapshotLeaseRequest>,
    ) -> Answer<v1::ReleaseSnapshotLeaseResponse> {
        let v1::ReleaseSnapshotLeaseRequest { snapshot, host, epoch } = request.into_inner();
        let is_it = |it: &v1::SnapshotLease| it.host == host && [0, it.epoch].contains(&epoch);
        let released = find(&snapshot)?.leases.iter().any(is_it);
        Ok(Response::new(v1::ReleaseSnapshotLeaseResponse { released }))
    }
}

#[test]
fn snapshots_are_created_listed_and_shown() {
    let node = Node::serve(Fixed);
    // Like a node below level 7, this one answers with the old snapshot whatever the request's id.
    let create = "snapshot create monday --volume db";
    assert!(failed(&node, create, 1).contains("already exists from an earlier request"));
    assert_golden("snapshot-create.txt", &done(&node, &format!("{create} --if-absent")));
    assert_golden("snapshots.txt", &done(&node, "snapshot list"));
    assert_golden("snapshots-all.txt", &done(&node, "snapshot ls --volume db --all"));
    assert_golden("snapshots.json", &done(&node, "snapshot list --volume db -o json"));
    assert_golden("snapshot.txt", &done(&node, "snapshot show monday"));
    assert_eq!(failed(&node, "snapshot show x", 1), "error: there is no snapshot \"x\"\n");
}

#[test]
fn a_reader_gets_an_export_that_names_a_deleted_volume_by_id() {
    let node = Node::serve(Fixed);
    assert_golden("snapshot-attach.txt", &done(&node, "snapshot attach monday --host backup"));
    let of_deleted = done(&node, "snapshot attach last --host backup -o json");
    assert!(of_deleted.contains(&format!("\"{OLD}@ro,lease=41,snapshot=last\"")), "{of_deleted}");
    assert_golden("snapshot-attach.json", &of_deleted);
    let detach = "snapshot detach monday --host backup";
    assert_eq!(done(&node, detach), "released\n");
    assert_eq!(done(&node, &format!("{detach} --epoch 40")), "not found: nothing to release\n");
}

#[test]
fn deletions_say_what_stays() {
    let node = Node::serve(Fixed);
    assert_eq!(
        failed(&node, "snapshot delete last", 2),
        "error: snapshot \"last\" was not deleted: confirmation needs a terminal; give \
         --yes to skip it\n"
    );
    assert_eq!(done(&node, "snapshot delete last --yes"), "deleted\n");
    assert_eq!(done(&node, "snapshot delete x --yes"), "not found: nothing to delete\n");
    assert_eq!(failed(&node, "snapshot delete monday --yes", 1), "error: it is read\n");
    assert_eq!(
        done(&node, "snapshot delete monday --yes --force"),
        "deleted; its space stays in use until its clones are deleted or flattened: copy\n"
    );
    assert_golden("delete-source.txt", &done(&node, "volume delete db --yes"));
}

#[test]
fn a_name_of_the_other_kind_is_pointed_out() {
    let node = Node::serve(Fixed);
    let run = crate::ballastctl(&node.url(), "snapshot delete db --yes");
    let warning = "warning: \"db\" is a volume: `ballastctl volume delete` deletes it\n";
    assert_eq!((run.code, run.err.as_str()), (0, warning));
    assert!(failed(&node, "snapshot show db", 1).ends_with("; a volume has that name\n"));
}

#[test]
fn a_rollback_is_refused_with_the_way_to_restore() {
    let node = Node::serve(Fixed);
    for line in ["snapshot rollback monday --yes", "snapshot restore --volume db monday"] {
        assert!(failed(&node, line, 2).contains("volume create NAME --from-snapshot"), "{line}");
    }
}

#[test]
fn clones_show_their_source_and_space() {
    let node = Node::serve(Fixed);
    assert_golden("clone.txt", &done(&node, "volume create copy --from-snapshot monday"));
    let larger = "volume create copy --from-volume db --size 20GiB --replicas 1 -o json";
    assert_golden("clone.json", &done(&node, larger));
    assert_golden("list-clones.txt", &done(&node, "volume list"));
    let empty = failed(&node, "volume create copy --from-volume db --size 0B", 1);
    assert!(empty.contains("omit --size"), "{empty}");
}

#[test]
fn a_node_without_clones_makes_no_empty_volume_instead() {
    let node = Node::start();
    let refused = failed(&node, "volume create copy --from-volume db --size 1GiB", 1);
    assert!(refused.contains("ballastd is older than this client"), "{refused}");
    assert_eq!(done(&node, "volume list").lines().count(), 1);
}

/// Has one volume for each phase of a rollback.
struct RolledBack;

#[tonic::async_trait]
impl Admin for RolledBack {
    async fn list_volumes(
        &self,
        _: Request<v1::ListVolumesRequest>,
    ) -> Answer<v1::ListVolumesResponse> {
        let volumes = [v1::RollbackPhase::Running, v1::RollbackPhase::Done].map(|phase| {
            let rollback = Some(v1::Rollback { phase: phase.into(), ..Default::default() });
            v1::Volume { rollback, ..db() }
        });
        Ok(Response::new(v1::ListVolumesResponse { volumes: volumes.into(), ..Default::default() }))
    }
}

#[test]
fn a_volume_is_not_listed_as_ready_while_it_is_rolled_back() {
    let list = done(&Node::serve(RolledBack), "volume list");
    let rows: Vec<&str> = list.lines().skip(1).collect();
    assert!(rows[0].contains(" rolling-back ") && rows[1].contains(" ready "), "{list}");
}
