//! Scripts for nodes with more volumes than may be awake at a time.

use ballast_block::{BlockRange, GroupId, NodeId};
use ballast_control::READY_MAX;
use ballast_env::knobs::Knob;
use ballast_sim::admin::volume_near;
use ballast_sim::ballast::Sizes;
use ballast_sim::machine::Crash;
use ballast_sim::oracle::Outcome;
use ballast_sim::scene::{Scene, play};
use ballast_volume::raft::Group;

use crate::tier::seeds;

const N1: NodeId = NodeId(1);
const N2: NodeId = NodeId(2);
const N3: NodeId = NodeId(3);

const VOLUMES: usize = 40;
const AWAKE_MAX: usize = 2;

const BLOCKS: BlockRange = BlockRange { start: 0, count: 4 };

fn groups(scene: &Scene, id: NodeId) -> Vec<Group> {
    let node = scene.node(id);
    let members = (1..=VOLUMES as u64).filter_map(|id| node.volume_group(GroupId(id)));
    members.map(|member| member.group().clone()).collect()
}

fn count(scene: &Scene, id: NodeId, such: impl Fn(&Group) -> bool) -> usize {
    groups(scene, id).into_iter().filter(such).count()
}

fn all_are_led(scene: &Scene, nodes: &[NodeId]) -> bool {
    let leads = |group: &Group| group.leading_term().is_some();
    nodes.iter().map(|&id| count(scene, id, leads)).sum::<usize>() == VOLUMES
}

/// Makes the volumes, which node 1 leads, and writes to the first.
async fn many_volumes(scene: &Scene) {
    scene.world.set_knobs([(Knob::GroupsAwake, AWAKE_MAX as u64)].into());
    let create = scene.ask(N1, async |node| {
        for number in 1..VOLUMES {
            let name = format!("more-{number}");
            let placing = [N1];
            node.control()
                .create_volume(&volume_near(&name, 1 << 20, 3, &placing), READY_MAX)
                .await
                .unwrap();
        }
    });
    create.await;
    let writer = scene.host();
    writer.attach(N1).await;
    scene.until("the leader follows its writer", || scene.leader() == Some(N1)).await;
    writer.must_write(BLOCKS).await;
    assert_eq!(count(scene, N1, |group| group.leading_term().is_some()), VOLUMES);
    let awake = |id| count(scene, id, |group| !group.is_asleep());
    let few_are_awake = || [N1, N2, N3].into_iter().all(|id| awake(id) <= AWAKE_MAX);
    scene.until_within(5_000, "idle groups sleep early", few_are_awake).await;
}

async fn many_volumes_lose_power(scene: &Scene) {
    many_volumes(scene).await;
    for id in scene.nodes() {
        scene.machine(id).crash(Crash::PowerLoss);
    }
}

async fn start(scene: &Scene, nodes: &[NodeId]) {
    nodes.iter().for_each(|&id| scene.start_node(id));
    let runs = |&id: &NodeId| scene.is_ready(id) && groups(scene, id).len() == VOLUMES;
    scene.until("the groups run", || nodes.iter().all(runs)).await;
}

#[test]
fn after_a_restart_of_all_nodes_groups_elect_a_few_at_a_time() {
    for seed in seeds(2) {
        play(seed, Sizes::default(), None, async |scene| {
            many_volumes_lose_power(&scene).await;
            let (nodes, mut most) = ([N1, N2, N3], 0);
            nodes.iter().for_each(|&id| scene.start_node(id));
            // The elections may be over before the nodes report ready.
            let elected = || {
                if scene.ballast.running(N1).is_some() {
                    most = most.max(count(&scene, N1, |group| !group.is_asleep()));
                }
                nodes.iter().all(|&id| scene.is_ready(id)) && all_are_led(&scene, &nodes)
            };
            scene.until_within(15_000, "all have a leader", elected).await;
            assert!((1..=VOLUMES / 3).contains(&most), "{most} were awake at once");
            scene.read_back(N2).await;
            scene.end().await;
        });
    }
}

/// Node 1 led them all, and the others still name it after their start.
#[test]
fn a_majority_that_comes_late_wakes_every_group_and_the_last_node_catches_up() {
    play(0, Sizes::default(), None, async |scene| {
        many_volumes_lose_power(&scene).await;
        scene.start_node(N2);
        scene.world.sleep_ms(5_000).await;
        assert_eq!(count(&scene, N2, Group::is_dormant), VOLUMES, "alone, none can win");
        start(&scene, &[N3]).await;
        scene.until_within(15_000, "all have a leader", || all_are_led(&scene, &[N2, N3])).await;
        let writer = scene.host();
        writer.attach(N2).await;
        assert_eq!(writer.write(BLOCKS).within(10_000).await, Some(Outcome::Done));
        start(&scene, &[N1]).await;
        scene.until("it follows everywhere", || count(&scene, N1, Group::is_dormant) == 0).await;
        scene.end().await;
    });
}

/// Gives nodes 2 and 3 a tenth of the time, as if others kept their cores busy.
async fn starve(scene: &Scene) -> ! {
    loop {
        [N2, N3].into_iter().for_each(|id| scene.machine(id).stop());
        scene.world.sleep_ms(45).await;
        [N2, N3].into_iter().for_each(|id| scene.machine(id).resume());
        scene.world.sleep_ms(5).await;
    }
}

/// Without node 1 no group can sleep again, so each one that wakes adds to the load for good.
#[test]
fn overloaded_nodes_wake_only_the_groups_that_hosts_ask_for() {
    for have_restarted in [false, true] {
        play(0, Sizes::default(), None, async |scene| {
            many_volumes(&scene).await;
            scene.machine(N1).crash(Crash::PowerLoss);
            for id in [N2, N3].into_iter().filter(|_| have_restarted) {
                scene.machine(id).crash(Crash::Kill);
                scene.start_node(id);
            }
            let served = async {
                scene.world.sleep_ms(20_000).await;
                let writer = scene.host();
                writer.attach(N2).await;
                writer.must_write(BLOCKS).await;
            };
            tokio::select! {
                biased;
                () = served => {}
                _ = starve(&scene) => {}
            }
            let awake = count(&scene, N2, |group| !group.is_asleep());
            assert!(awake <= AWAKE_MAX + 1, "{awake} are awake");
            [N2, N3].into_iter().for_each(|id| scene.machine(id).resume());
            scene
                .until_within(15_000, "all have a leader", || all_are_led(&scene, &[N2, N3]))
                .await;
            scene.end().await;
        });
    }
}

#[test]
fn a_write_of_a_host_that_is_attached_already_wakes_its_group() {
    play(0, Sizes::default(), None, async |scene| {
        many_volumes(&scene).await;
        let writer = scene.host();
        writer.attach(N2).await;
        scene.until("the leader follows its writer", || scene.leader() == Some(N2)).await;
        scene.move_leader(N1).await;
        let sleeps = |id| scene.member(id).group().is_asleep();
        scene.until("it sleeps", || scene.nodes().into_iter().all(sleeps)).await;
        scene.machine(N1).crash(Crash::PowerLoss);
        let written = async {
            let is_dormant = |id| scene.member(id).group().is_dormant();
            scene.until("it lies dormant", || [N2, N3].into_iter().all(is_dormant)).await;
            writer.write(BLOCKS).within(10_000).await
        };
        tokio::select! {
            biased;
            outcome = written => assert_eq!(outcome, Some(Outcome::Done)),
            _ = starve(&scene) => {}
        }
        scene.end().await;
    });
}

/// A round of polling visits four of the forty in turn.
#[test]
fn polling_visits_a_volume_in_each_round_once_it_has_woken() {
    play(0, Sizes::default(), None, async |scene| {
        many_volumes(&scene).await;
        let writer = scene.host();
        writer.attach(N1).await;
        let replica = scene.member(N1).group().replica().clone();
        for written in [8, 12, 16] {
            scene.until("it sleeps", || scene.member(N1).group().is_asleep()).await;
            // Until the next round it still counts as woken.
            scene.world.sleep_ms(3_000).await;
            writer.must_write(BlockRange::new(written - 4, 4)).await;
            let is_counted = || replica.used_bytes() == written << 12;
            scene.until_within(1_200, "its blocks are counted", is_counted).await;
        }
        scene.end().await;
    });
}
