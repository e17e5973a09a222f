//! Rules of the control plane's handlers, through a node's server.

use ballast_api::v1::change_replicas_request::Wish;
use ballast_api::v1::preview_request::Request as Previewed;
use ballast_api::{rpc, v1 as api};
use ballast_block::{BlockRange, NodeId};
use ballast_cluster::Code;
use ballast_cluster::leases::LeaseError;
use ballast_cluster::nodes::Duty;
use ballast_cluster::volumes::{VolumeCommandError, VolumeError};
use ballast_sim::admin::{lease_request, volume_near};
use ballast_sim::ballast::{Sizes, volume_name};
use ballast_sim::machine::Crash;
use ballast_sim::scene::{Scene, play};

const N1: NodeId = NodeId(1);
const N2: NodeId = NodeId(2);

async fn preview(scene: &Scene, request: Previewed) -> api::PreviewResponse {
    scene.serve::<rpc::Preview>(N2, api::PreviewRequest { request: Some(request) }).await.unwrap()
}

async fn volume(scene: &Scene, name: &str) -> api::Volume {
    let request = api::GetVolumeRequest { volume: name.to_owned(), fresh: true };
    scene.serve::<rpc::GetVolume>(N1, request).await.unwrap().volume.unwrap()
}

fn count(volume: &str, count: u32) -> api::ChangeReplicasRequest {
    api::ChangeReplicasRequest {
        volume: volume.to_owned(),
        wish: Some(Wish::Count(count)),
        ..Default::default()
    }
}

#[test]
fn a_preview_gets_the_answer_of_its_request_and_changes_nothing() {
    play(0, Sizes::default().with_snapshots(true), None, async |scene: Scene| {
        let name = volume_name(0);
        let keep = api::SetKeepDeletedRequest { time: "1h".into() };
        scene.serve::<rpc::SetKeepDeleted>(N1, keep).await.unwrap();
        let before = volume(&scene, &name).await;
        let resize = |size_bytes| {
            Previewed::ResizeVolume(api::ResizeVolumeRequest { volume: name.clone(), size_bytes })
        };
        let delete = Previewed::DeleteVolume(api::DeleteVolumeRequest { volume: name.clone() });
        let create = Previewed::CreateVolume(volume_near("new", 1 << 20, 3, &[]));
        for request in
            [create, resize(before.size_bytes * 2), Previewed::ChangeReplicas(count(&name, 1))]
        {
            assert_eq!(preview(&scene, request).await, Default::default());
        }
        assert_eq!(
            preview(&scene, resize(1 << 20)).await.error_reason,
            VolumeCommandError::SHRINK_REFUSED.as_str()
        );
        assert_eq!(preview(&scene, delete.clone()).await.deleted.unwrap().kept_seconds, 3600);
        scene.world.sleep_ms(5_000).await;
        let after = volume(&scene, &name).await;
        assert_eq!((after.size_bytes, after.replicas, after.change), (before.size_bytes, 3, None));
        assert_eq!(scene.node(N2).control().state().volumes().count(), 1);

        let lease = api::AcquireLeaseRequest {
            volume: name.clone(),
            ..lease_request("h", ballast_cluster::LeaseMode::SingleNodeWriter, false)
        };
        scene.serve::<rpc::AcquireLease>(N1, lease).await.unwrap();
        assert_eq!(preview(&scene, delete).await.error_reason, LeaseError::VOLUME_LEASED.as_str());
    });
}

/// Whichever node leads the cluster group, the other two get the error through a peer's reply.
#[test]
fn an_error_keeps_its_reason_on_every_node() {
    play(0, Sizes::default(), None, async |scene: Scene| {
        for through in scene.nodes() {
            let other_size = volume_near(&volume_name(0), 1 << 30, 3, &[]);
            let error = scene.serve::<rpc::CreateVolume>(through, other_size).await.unwrap_err();
            assert_eq!(
                (error.code, error.reason),
                (Code::AlreadyExists, VolumeError::VOLUME_DIFFERS)
            );
        }
    });
}

/// The ids of the scene's volume, of its clone, and of that one's clone. Each source is written
/// first, because a clone does not rest on a volume that has no blocks of its own.
async fn clone_twice(scene: &Scene) -> [String; 3] {
    let mut ids = vec![scene.source().id.to_string()];
    for _ in 0..2 {
        let host = scene.host();
        host.attach(N1).await;
        host.must_write(BlockRange::new(0, 8)).await;
        ids.push(scene.clone_of(&scene.snapshot().await).await.id.to_string());
    }
    ids.try_into().unwrap()
}

#[test]
fn one_request_widens_a_clone_and_all_its_sources() {
    play(
        0,
        Sizes { replicas: 1, ..Sizes::default() }.with_snapshots(true),
        None,
        async |scene: Scene| {
            let [a, b, c] = &clone_twice(&scene).await;
            let request = api::ChangeReplicasRequest { with_source: true, ..count(c, 3) };
            scene.serve::<rpc::ChangeReplicas>(N2, request).await.unwrap();
            let has_three =
                |id: &String| scene.node(N1).control().find_volume(id).unwrap().replica_count == 3;
            scene.until("all have three replicas", || [a, b, c].into_iter().all(has_three)).await;
        },
    );
}

#[test]
fn cancelling_the_change_of_a_source_ends_the_goals_of_its_clones() {
    play(
        0,
        Sizes { replicas: 1, ..Sizes::default() }.with_snapshots(true),
        None,
        async |scene: Scene| {
            let [a, b, c] = &clone_twice(&scene).await;
            let has_goal =
                |id: &String| scene.node(N1).control().find_volume(id).unwrap().has_goal();
            let request = api::ChangeReplicasRequest { with_source: true, ..count(c, 3) };
            scene.serve::<rpc::ChangeReplicas>(N1, request).await.unwrap();
            assert!(has_goal(b) && has_goal(c));
            let cancel =
                api::ChangeReplicasRequest { wish: Some(Wish::Cancel(true)), ..count(a, 0) };
            scene.serve::<rpc::ChangeReplicas>(N1, cancel).await.unwrap();
            assert!(!has_goal(b) && !has_goal(c));
        },
    );
}

#[test]
fn a_node_is_not_removed_after_its_caller_has_given_up() {
    play(0, Sizes { nodes: 4, ..Sizes::default() }, None, async |scene: Scene| {
        let leader = scene.leader().unwrap();
        let through = scene.nodes().into_iter().find(|&node| node != leader).unwrap();
        scene.machine(leader).crash(Crash::PowerLoss);
        // The call waits for the elections that follow.
        let request = api::RemoveNodeRequest { node: leader.0.to_string(), dead: true };
        tokio::select! {
            biased;
            answer = scene.serve::<rpc::RemoveNode>(through, request) => panic!("{answer:?}"),
            () = scene.world.sleep_ms(100) => {}
        }
        scene.world.sleep_ms(20_000).await;
        assert_eq!(scene.node(through).control().state().node(leader).unwrap().duty, Duty::Serving);
    });
}

#[test]
fn the_status_names_a_node_that_is_down_and_its_volume() {
    play(0, Sizes::default(), None, async |scene: Scene| {
        let host = scene.host();
        host.attach(N1).await;
        host.must_write(BlockRange::new(0, 8)).await;
        let status = async || scene.serve::<rpc::GetStatus>(N1, Default::default()).await.unwrap();
        assert!(status().await.reasons.iter().all(|reason| reason.object != volume_name(0)));
        scene.machine(NodeId(3)).crash(Crash::PowerLoss);
        scene.world.sleep_ms(5_000).await;
        let objects =
            Vec::from_iter(status().await.reasons.into_iter().map(|reason| reason.object));
        assert!(
            objects.contains(&"n3".to_owned()) && objects.contains(&volume_name(0)),
            "{objects:?}"
        );
    });
}
