//! Clusters with many nodes and a large state. `simulate --scale` runs the full size.

use ballast_block::NodeId;
use ballast_control::Node;
use ballast_env::knobs::Knob;
use ballast_sim::admin::ByName;
use ballast_sim::ballast::Sizes;
use ballast_sim::machine::Crash;
use ballast_sim::scale;
use ballast_sim::scene::{Scene, play};

use crate::away::{purge_logs, slow_down};
use crate::nodes::{settle, state};
use crate::tier::seeds;

/// Parts of 64 bytes stand for those of a state that no frame holds.
#[test]
fn a_state_in_parts_arrives_whole_though_its_senders_restart() {
    for seed in seeds(3) {
        let sizes = Sizes { volumes: 20, ..Sizes::default() }.with_snapshots(true);
        play(seed, sizes, None, async |scene: Scene| {
            scene.world.set_knobs([(Knob::StatePartBytes, 64)].into());
            let (late, senders) = (NodeId(3), [NodeId(1), NodeId(2)]);
            scene.machine(late).crash(Crash::PowerLoss);
            let create = async |it: Node| it.control().create_empty("new", 1 << 20, 1).await;
            scene.ask(NodeId(1), create).await.expect("two of three run");
            purge_logs(&scene).await;
            slow_down(&scene, late, 1_000);
            scene.start_node(late);
            let knows = || {
                let node = scene.ballast.running(late);
                node.is_some_and(|it| it.admin().cluster_state().volume_by_name("new").is_some())
            };
            // Each part takes 10 ms at least.
            scene.world.sleep_ms(700).await;
            assert!(!knows(), "the state came in one piece");
            for id in senders {
                scene.machine(id).crash(Crash::Kill);
                scene.start_node(id);
            }
            scene.until("it has the state", knows).await;
            settle(&scene).await;
            assert_eq!(*scene.node(late).admin().cluster_state(), state(&scene));
        });
    }
}

mod long {
    use super::*;

    #[test]
    fn twelve_nodes_with_four_pools_keep_to_their_partners() {
        let mut told = Vec::new();
        scale::run(12, 300, |idle| told.push(idle.volumes));
        assert_eq!(told, [60, 300]);
    }
}
