//! A command that this version does not know stops its volume, and nothing else.

use std::cell::RefCell;
use std::rc::Rc;

use ballast_block::{BlockRange, NodeId};
use ballast_raft_store::entry::Command;
use ballast_sim::ballast::Sizes;
use ballast_sim::scene::{Scene, play};
use ballast_volume::offline::replay;
use ballast_volume::raft::machine::Machine;
use ballast_volume::state::VolumeState;
use bytes::Bytes;

/// Hazard **unknown-entry**. A node that fails to start a member tries again on the same replica.
#[test]
fn a_replica_halts_before_an_unknown_command_and_a_second_start_resumes_there() {
    play(0, Sizes::default(), None, async |scene: Scene| {
        let host = scene.host();
        host.attach(NodeId(1)).await;
        host.must_write(BlockRange::new(0, 4)).await;
        scene.level().await;
        let leader = scene.leader().expect("it has one");
        let member = scene.member(leader);
        let check = async move |_| {
            let (replica, state) = (member.group().replica(), member.state().encode());
            let applied = replica.applied();
            let unknown = Command::control(Bytes::from_static(&[15 << 3 | 2, 0]));
            assert!(member.group().propose(unknown, None).await.is_err());

            let second = Rc::new(RefCell::new(VolumeState::new(member.founding())));
            let stopped = replay(replica, second).await.unwrap().expect("it halts again");
            assert!(stopped.contains("unknown volume command"), "{stopped}");
            assert_eq!((replica.applied(), replica.applied_state()), (applied, state));
        };
        scene.ask(leader, check).await;
        assert!(scene.is_ready(leader));
    });
}
