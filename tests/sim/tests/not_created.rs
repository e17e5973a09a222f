//! A replica that its pool can't create gets another pool, and a change that needs it is cancelled.

use ballast_block::geometry::BLOCK_SIZE_U64;
use ballast_block::{BlockRange, GroupId, NodeId, ReplicaId, VolumeId};
use ballast_cluster::Error;
use ballast_cluster::planner::Patience;
use ballast_cluster::planner::changes::Wish;
use ballast_cluster::replicas::Cause;
use ballast_cluster::{ReplicaState, Volume, pools};
use ballast_control::Node;
use ballast_control::READY_MAX;
use ballast_control::error::RequestError;
use ballast_raft_store::pool::ReplicaDescriptor;
use ballast_sim::admin::volume_near;
use ballast_sim::ballast::{Sizes, volume_name};
use ballast_sim::scene::{Scene, play};
use futures_util::future::join_all;

use crate::moves::volume;
use crate::nodes::state;
use crate::tier::seeds;

const N1: NodeId = NodeId(1);

/// Above all ids that the cluster gives out.
const FIRST_STRAY: u64 = 1 << 40;

fn sizes(nodes: u32) -> Sizes {
    let (pool_bytes, patience) = (160 << 20, Patience::default());
    Sizes { nodes, replicas: 3, pool_bytes, patience, ..Sizes::default() }
}

/// Fills a pool's slots but for `left` with replicas that the cluster does not know. The node
/// reports its lower limit only in its next round, so a request at once still chooses the pool.
async fn crowd(scene: &Scene, id: NodeId, left: usize) {
    let fill = async move |node: Node| {
        let pool = node.pool();
        let stray = |nth| ReplicaDescriptor {
            replica: ReplicaId(FIRST_STRAY + nth as u64),
            group_id: GroupId(FIRST_STRAY + nth as u64),
            volume: VolumeId::from_bytes([9; 16]),
            bytes: Default::default(),
            base: None,
        };
        let free = pool.budget().replicas - pool.replicas().len() - left;
        let made = join_all((0..free).map(|nth| pool.create_replica(stray(nth)))).await;
        assert!(made.iter().all(Result::is_ok));
    };
    scene.ask(id, fill).await;
}

async fn free_slots(scene: &Scene, id: NodeId) {
    let drop_strays = async |node: Node| {
        for stray in node.pool().replicas().iter().filter(|it| it.id().0 >= FIRST_STRAY) {
            node.pool().drop_replica(stray.id()).await.unwrap();
        }
    };
    scene.ask(id, drop_strays).await;
}

/// Makes the scene's volume anew on the nodes from 1 on. `crowded` has nodes and their free slots.
async fn create(scene: &Scene, replicas: u32, crowded: &[(u32, usize)]) -> Result<Volume, Error> {
    let delete = async |it: Node| it.control().delete_volume(&volume_name(0)).await;
    assert_eq!(scene.ask(N1, delete).await, Ok(true));
    scene.until("its record is gone", || state(scene).volumes().count() == 0).await;
    join_all(crowded.iter().map(|&(node, left)| crowd(scene, NodeId(node), left))).await;
    let create = async move |it: Node| {
        let (name, placing) = (volume_name(0), Vec::from_iter((1..=replicas).map(NodeId)));
        let bytes = 1_024 * BLOCK_SIZE_U64;
        it.control().create_volume(&volume_near(&name, bytes, replicas, &placing), READY_MAX).await
    };
    let placed = async {
        scene.until("it is placed", || state(scene).volumes().count() == 1).await;
        let state = state(scene);
        let mut nodes = Vec::from_iter(state.replicas().map(|it| it.node.0));
        nodes.sort_unstable();
        assert_eq!(nodes, Vec::from_iter(1..=replicas), "a limit was reported first");
    };
    tokio::join!(biased; scene.ask(N1, create), placed).0
}

/// Waits until the volume has working replicas on just these nodes, and writes to it.
async fn serves_on(scene: &Scene, nodes: &[u32]) {
    let is_there = || {
        let state = state(scene);
        let ready = state.replicas().filter(|it| it.state == ReplicaState::Ready);
        let mut found = Vec::from_iter(ready.map(|it| it.node.0));
        found.sort_unstable();
        found == nodes
            && state.replica_count() == nodes.len()
            && scene.voters() == volume(scene).part.replicas
    };
    scene.until_within(60_000, "it has all its replicas", is_there).await;
    let host = scene.host();
    host.attach(NodeId(nodes[0])).await;
    host.must_write(BlockRange::new(0, 4)).await;
    scene.read_back(NodeId(nodes[0])).await;
}

fn ends_on(nodes: u32, crowded: &[(u32, usize)], expected: &[u32]) {
    let replicas = expected.len() as u32;
    for seed in seeds(2) {
        play(seed, Sizes { replicas, ..sizes(nodes) }, None, async |scene: Scene| {
            create(&scene, replicas, crowded).await.expect("the request sees no failure");
            serves_on(&scene, expected).await;
        });
    }
}

#[test]
fn an_only_replica_goes_to_a_pool_that_can_create_it() {
    ends_on(3, &[(1, 0), (2, 0)], &[3]);
}

#[test]
fn the_planner_moves_the_replica_that_a_group_has_formed_without() {
    ends_on(4, &[(2, 0)], &[1, 3, 4]);
}

#[test]
fn a_volume_is_placed_anew_when_most_of_its_replicas_are_not_created() {
    ends_on(5, &[(2, 0), (3, 0)], &[1, 4, 5]);
}

#[test]
fn a_replica_of_the_first_placement_gives_its_slot_to_its_successor() {
    ends_on(5, &[(1, 1), (2, 0), (3, 0)], &[1, 4, 5]);
}

#[test]
fn a_replica_without_another_place_waits_for_its_pool() {
    play(0, sizes(3), None, async |scene: Scene| {
        let waited = create(&scene, 3, &[(2, 0), (3, 0)]).await;
        assert_eq!(waited, Err(RequestError::VolumeNotReadyYet(volume_name(0)).into()));
        assert_eq!(scene.reports(N1).await[&NodeId(2)].not_created.len(), 1);
        join_all([2, 3].map(|node| free_slots(&scene, NodeId(node)))).await;
        serves_on(&scene, &[1, 2, 3]).await;
    });
}

#[test]
fn a_change_is_cancelled_when_its_new_replica_is_not_created() {
    play(0, sizes(4), None, async |scene: Scene| {
        let (id, to) = (volume(&scene).id, NodeId(4));
        crowd(&scene, to, 0).await;
        let wish = Wish::Move { from: N1, to: Some(to) };
        let begin =
            async move |it: Node| it.control().change_replicas(id, wish, false, false).await;
        assert!(scene.ask(N1, begin).await.unwrap().part.change().is_some());
        scene.until_within(70_000, "it has ended", || volume(&scene).part.change().is_none()).await;
        assert_eq!(volume(&scene).part.changes.cancelled, Some(Cause::NotCreated));
        serves_on(&scene, &[1, 2, 3]).await;
        assert_eq!(pools::replica_room(&state(&scene), scene.node(to).pool().id()), 0);
    });
}
