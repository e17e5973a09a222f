//! Snapshots, restores and clones through the controller: codes, idempotence and lists.

use ballast_csi_shim::v1::volume_content_source::{SnapshotSource, Type, VolumeSource};
use tonic::Status;

use super::*;

/// A well-formed id that nothing has.
const UNKNOWN: &str = "7e0ec0a1-47d5-4f0e-9a4b-7b4b1d1f8a55";

fn code<T>(answer: Result<T, Status>) -> Code {
    answer.map_or_else(|status| status.code(), |_| Code::Ok)
}

fn asked(volume: &str, name: &str) -> CreateSnapshotRequest {
    let (source_volume_id, name) = (volume.to_owned(), name.to_owned());
    CreateSnapshotRequest { source_volume_id, name, ..Default::default() }
}

async fn take(
    service: &ControllerService,
    asked: CreateSnapshotRequest,
) -> Result<Snapshot, Status> {
    let mut asked = Request::new(asked);
    asked.set_timeout(Duration::from_secs(1));
    Ok(service.create_snapshot(asked).await?.into_inner().snapshot.expect("a snapshot"))
}

async fn snapshot(service: &ControllerService, volume: &Volume, name: &str) -> Snapshot {
    take(service, asked(&volume.volume_id, name)).await.expect("it is taken")
}

async fn get(service: &ControllerService, id: &str) -> Result<Snapshot, Status> {
    let get = GetSnapshotRequest { snapshot_id: id.to_owned(), ..Default::default() };
    Ok(service.get_snapshot(request(get)).await?.into_inner().snapshot.expect("a snapshot"))
}

async fn forget(service: &ControllerService, id: &str) -> Result<(), Status> {
    let delete = DeleteSnapshotRequest { snapshot_id: id.to_owned(), ..Default::default() };
    service.delete_snapshot(request(delete)).await.map(drop)
}

async fn delete(service: &ControllerService, volume: &Volume) {
    let delete = DeleteVolumeRequest { volume_id: volume.volume_id.clone(), ..Default::default() };
    service.delete_volume(request(delete)).await.expect("it is deleted");
}

async fn page(service: &ControllerService, list: ListSnapshotsRequest) -> (Vec<Snapshot>, String) {
    let page = service.list_snapshots(request(list)).await.expect("a list").into_inner();
    (page.entries.into_iter().filter_map(|entry| entry.snapshot).collect(), page.next_token)
}

async fn listed(service: &ControllerService, volume: &str, snapshot: &str) -> Vec<Snapshot> {
    let (source_volume_id, snapshot_id) = (volume.to_owned(), snapshot.to_owned());
    page(service, ListSnapshotsRequest { source_volume_id, snapshot_id, ..Default::default() })
        .await
        .0
}

fn of_snapshot(id: &str) -> Option<VolumeContentSource> {
    let source = Type::Snapshot(SnapshotSource { snapshot_id: id.to_owned() });
    Some(VolumeContentSource { r#type: Some(source) })
}

fn of_volume(id: &str) -> Option<VolumeContentSource> {
    let source = Type::Volume(VolumeSource { volume_id: id.to_owned() });
    Some(VolumeContentSource { r#type: Some(source) })
}

/// Creates a volume from a source, with a required size and a limit in MiB.
async fn copy(
    service: &ControllerService,
    name: &str,
    source: &Option<VolumeContentSource>,
    (required, limit): (i64, i64),
) -> Result<Volume, Status> {
    let range = CapacityRange { required_bytes: required * MIB, limit_bytes: limit * MIB };
    let (volume_content_source, capacity_range) = (source.clone(), Some(range));
    let create = CreateVolumeRequest { volume_content_source, capacity_range, ..wanted(name) };
    Ok(service.create_volume(request(create)).await?.into_inner().volume.expect("a volume"))
}

/// Whether the call behind a capability of this topic works.
pub async fn works(service: &ControllerService, capability: Capability, volume: &Volume) -> bool {
    let taken = snapshot(service, volume, &format!("{capability:?}")).await;
    match capability {
        Capability::CreateDeleteSnapshot => forget(service, &taken.snapshot_id).await.is_ok(),
        Capability::ListSnapshots => listed(service, &volume.volume_id, "").await == [taken],
        Capability::GetSnapshot => get(service, &taken.snapshot_id).await.ok() == Some(taken),
        Capability::CloneVolume => {
            copy(service, "copy", &of_volume(&volume.volume_id), (0, 0)).await.is_ok()
        }
        other => panic!("{other:?} is advertised and not tried here"),
    }
}

#[tokio::test]
async fn a_snapshot_is_taken_once_and_outlives_its_volume() {
    let (fake, service) = controller().await;
    let (volume, other) = (create(&service, "same").await, create(&service, "other").await);
    let taken = snapshot(&service, &volume, "same").await;
    assert!(taken.ready_to_use && taken.source_volume_id == volume.volume_id);
    assert_eq!(taken.size_bytes, 64 * MIB);
    let time = taken.creation_time.expect("a time");
    assert_eq!((time.seconds, time.nanos), (1_700_000_000, 250_000_000));
    assert_eq!(code(take(&service, asked(&other.volume_id, "same")).await), Code::AlreadyExists);
    assert_ne!(snapshot(&service, &volume, &"S".repeat(128)).await.snapshot_id, taken.snapshot_id);
    delete(&service, &volume).await;
    assert_eq!(snapshot(&service, &volume, "same").await, taken);
    assert_eq!(get(&service, &taken.snapshot_id).await.expect("it stays"), taken);
    assert_eq!(listed(&service, &volume.volume_id, "").await.len(), 2);
    for _ in 0..2 {
        forget(&service, &taken.snapshot_id).await.expect("it is deleted");
    }
    assert_eq!(code(get(&service, &taken.snapshot_id).await), Code::NotFound);
    assert_eq!(fake.snapshot_names().len(), 1);
}

#[tokio::test]
async fn invalid_snapshots_are_refused_and_the_sidecars_metadata_is_accepted() {
    let (fake, service) = controller().await;
    let id = create(&service, "data").await.volume_id;
    let long = "n".repeat(129);
    for (volume, name, expected) in [
        (&*id, "", Code::InvalidArgument),
        (&id, &long, Code::InvalidArgument),
        ("", "s", Code::InvalidArgument),
        ("data", "s", Code::NotFound),
        (UNKNOWN, "s", Code::NotFound),
    ] {
        assert_eq!(code(take(&service, asked(volume, name)).await), expected, "{volume} {name}");
    }
    let mut with = asked(&id, "s");
    for key in ["volumesnapshot/name", "volumesnapshot/namespace", "volumesnapshotcontent/name"] {
        with.parameters.insert(format!("csi.storage.k8s.io/{key}"), "x".to_owned());
    }
    let mut wrong = with.clone();
    wrong.parameters.insert("replicas".to_owned(), "3".to_owned());
    let refused = take(&service, wrong).await.expect_err("a snapshot has no such parameter");
    assert!(refused.code() == Code::InvalidArgument && refused.message().contains("replicas"));
    assert!(fake.snapshot_names().is_empty());
    take(&service, with).await.expect("it is taken");
    assert_eq!(code(get(&service, "").await), Code::InvalidArgument);
    assert_eq!(code(forget(&service, "").await), Code::InvalidArgument);
}

#[tokio::test]
async fn a_snapshot_that_may_still_be_taken_never_gets_a_final_code() {
    let (fake, service) = controller().await;
    let volume = create(&service, "data").await;
    for failure in [Code::Unavailable, Code::Internal, Code::Unknown] {
        fake.hold_cuts(Some(failure));
        let failed = take(&service, asked(&volume.volume_id, "s")).await;
        assert_eq!(code(failed), Code::Unavailable, "{failure:?}");
    }
    let cutting = get(&service, &fake.snapshot_id("s")).await.expect("it is known");
    assert!(!cutting.ready_to_use);
    fake.hold_cuts(None);
    let taken = snapshot(&service, &volume, "s").await;
    assert_eq!(taken, Snapshot { ready_to_use: true, ..cutting });
    assert_eq!(listed(&service, "", &taken.snapshot_id).await, [taken]);
}

#[tokio::test]
async fn snapshots_that_are_not_cut_are_not_listed_and_do_not_shorten_a_page() {
    let (fake, service) = controller().await;
    let volume = create(&service, "data").await;
    let mut cut = Vec::new();
    for (name, is_cut) in [("a", true), ("b", false), ("c", false), ("d", true), ("e", false)] {
        fake.hold_cuts((!is_cut).then_some(Code::Internal));
        cut.extend(take(&service, asked(&volume.volume_id, name)).await);
    }
    assert_eq!((cut.len(), fake.snapshot_names().len()), (2, 5));
    assert_eq!(listed(&service, "", "").await, cut);
    assert_eq!(listed(&service, &volume.volume_id, "").await, cut);
    assert_eq!(listed(&service, "", &fake.snapshot_id("b")).await, []);
    assert_eq!(
        page(&service, ListSnapshotsRequest { max_entries: 2, ..Default::default() }).await.0,
        cut
    );
}

#[tokio::test]
async fn a_cluster_that_refuses_snapshots_or_does_not_know_them_says_so() {
    let (fake, service) = controller().await;
    let volume = create(&service, "data").await;
    for (refusal, expected, words) in [
        (Code::FailedPrecondition, Code::FailedPrecondition, "the cluster's words"),
        (Code::ResourceExhausted, Code::ResourceExhausted, "the cluster's words"),
        (Code::Unimplemented, Code::FailedPrecondition, "update all nodes"),
    ] {
        fake.refuse_snapshots(Some(refusal));
        let answers = [
            take(&service, asked(&volume.volume_id, "s")).await.map(drop),
            get(&service, UNKNOWN).await.map(drop),
            forget(&service, UNKNOWN).await,
            service.list_snapshots(request(Default::default())).await.map(drop),
            copy(&service, "copy", &of_volume(&volume.volume_id), (64, 0)).await.map(drop),
        ];
        for answer in answers {
            let status = answer.expect_err("it is refused");
            assert!(status.code() == expected && status.message().contains(words), "{status:?}");
        }
    }
    assert_eq!(fake.names(), ["data"], "no empty volume stands in for the clone");
}

#[tokio::test]
async fn a_snapshot_is_deleted_by_its_id_only_and_not_under_a_reader() {
    let (fake, service) = controller().await;
    let taken = snapshot(&service, &create(&service, "data").await, "s").await;
    for id in ["s", UNKNOWN] {
        forget(&service, id).await.expect("there is nothing to delete");
        assert_eq!(code(get(&service, id).await), Code::NotFound);
    }
    fake.read_snapshot(&taken.snapshot_id, "backup");
    let refused = forget(&service, &taken.snapshot_id).await.expect_err("it is read");
    assert!(refused.code() == Code::FailedPrecondition && refused.message().contains("backup"));
    assert_eq!(fake.snapshot_names(), ["s"]);
}

#[tokio::test]
async fn snapshots_are_listed_by_id_by_source_and_in_pages() {
    let (_fake, service) = controller().await;
    let volumes = [create(&service, "a").await, create(&service, "b").await];
    let mut all = Vec::new();
    for number in 0..7 {
        all.push(snapshot(&service, &volumes[number / 5], &format!("s{number}")).await);
    }
    let (a, b, first) = (&volumes[0].volume_id, &volumes[1].volume_id, &all[0].snapshot_id);
    assert_eq!(listed(&service, "", "").await, all);
    assert_eq!(listed(&service, a, "").await, all[..5]);
    assert_eq!(listed(&service, a, first).await, all[..1]);
    for (volume, id) in [(&**b, &**first), ("a", ""), (UNKNOWN, ""), ("", "s0"), ("", UNKNOWN)] {
        assert_eq!(listed(&service, volume, id).await, [], "{volume} {id}");
    }
    let from = |starting_token, max_entries| ListSnapshotsRequest {
        starting_token,
        max_entries,
        ..Default::default()
    };
    let (three, token) = page(&service, from(String::new(), 3)).await;
    assert_eq!(three, all[..3]);
    forget(&service, &all[2].snapshot_id).await.expect("it is deleted");
    assert_eq!(page(&service, from(token, 0)).await, (all[3..].to_vec(), String::new()));
    for (token, entries, expected) in [("odd", 0, Code::Aborted), ("", -1, Code::InvalidArgument)] {
        let answer = service.list_snapshots(request(from(token.to_owned(), entries))).await;
        assert_eq!(code(answer), expected);
    }
}

#[tokio::test]
async fn a_copy_names_its_source_and_is_found_again_when_that_is_gone() {
    let (_fake, service) = controller().await;
    let volume = create(&service, "data").await;
    let taken = snapshot(&service, &volume, "s").await;
    let sources = [of_snapshot(&taken.snapshot_id), of_volume(&volume.volume_id), None];
    let mut copies = Vec::new();
    for (number, source) in sources.iter().enumerate() {
        let name = format!("copy-{number}");
        let made = copy(&service, &name, source, (96, 0)).await.expect("it is made");
        assert_eq!((&made.content_source, made.capacity_bytes), (source, 96 * MIB));
        for other in sources.iter().filter(|other| *other != source) {
            assert_eq!(code(copy(&service, &name, other, (96, 0)).await), Code::AlreadyExists);
        }
        copies.push(made);
    }
    forget(&service, &taken.snapshot_id).await.expect("it is deleted");
    delete(&service, &volume).await;
    for (number, made) in copies.iter().enumerate() {
        let again = copy(&service, &format!("copy-{number}"), &made.content_source, (96, 0)).await;
        assert_eq!(&again.expect("it is found"), made);
        let get = ControllerGetVolumeRequest { volume_id: made.volume_id.clone() };
        let got = service.controller_get_volume(request(get)).await.expect("it is there");
        assert_eq!(got.into_inner().volume.as_ref(), Some(made));
    }
    let list =
        service.list_volumes(request(Default::default())).await.expect("a list").into_inner();
    assert_eq!(
        list.entries.into_iter().filter_map(|entry| entry.volume).collect::<Vec<_>>(),
        copies
    );
}

#[tokio::test]
async fn a_copy_needs_a_source_and_is_no_smaller_than_it() {
    let (fake, service) = controller().await;
    let volume = create(&service, "data").await;
    let taken = snapshot(&service, &volume, "s").await;
    for (source, expected) in [
        (of_snapshot(""), Code::InvalidArgument),
        (of_volume(""), Code::InvalidArgument),
        (of_snapshot("s"), Code::NotFound),
        (of_volume("data"), Code::NotFound),
        (of_snapshot(&volume.volume_id), Code::NotFound),
        (of_volume(&taken.snapshot_id), Code::NotFound),
    ] {
        assert_eq!(code(copy(&service, "copy", &source, (64, 0)).await), expected, "{source:?}");
    }
    for source in [of_snapshot(&taken.snapshot_id), of_volume(&volume.volume_id)] {
        for range in [(63, 0), (63, 63), (0, 63)] {
            assert_eq!(code(copy(&service, "copy", &source, range).await), Code::OutOfRange);
        }
        assert_eq!(fake.names(), ["data"]);
        for (range, mib) in [((0, 0), 64), ((0, 4096), 64), ((64, 64), 64), ((65, 0), 65)] {
            let made = copy(&service, "copy", &source, range).await.expect("it is made");
            assert_eq!(made.capacity_bytes, mib * MIB, "{range:?}");
            delete(&service, &made).await;
        }
    }
}

#[tokio::test]
async fn unpublishing_deletes_that_hosts_replay_copy_and_no_namesake() {
    let (fake, service) = controller().await;
    let id = create(&service, "data").await.volume_id;
    let source = of_volume(&id);
    for (host, source) in [("node-1", &source), ("node-2", &source), ("node-3", &None)] {
        // The driver maps this name as it does that of a copy.
        copy(&service, &format!("replay {id} {host}"), source, (64, 0)).await.expect("it is made");
    }
    let name = |host| ballast_csi_shim::names::replay_copy(&id, host);
    let all = fake.names();
    assert!(all.contains(&name("node-1")) && all.contains(&name("node-3")), "{all:?}");
    for host in ["node-1", "node-3"] {
        let (volume_id, node_id) = (id.clone(), host.to_owned());
        let end = ControllerUnpublishVolumeRequest { volume_id, node_id, ..Default::default() };
        service.controller_unpublish_volume(request(end)).await.expect("it is unpublished");
    }
    let kept: Vec<String> = all.into_iter().filter(|copy| *copy != name("node-1")).collect();
    assert_eq!(fake.names(), kept);
}
