//! Retried requests: only the leader may report one as done, and none is proposed twice.

use std::assert_matches;

use ballast_block::buffer::AlignedBuf;
use ballast_block::{BlockRange, NodeId};
use ballast_raft_store::entry::Origin;
use ballast_raft_store::types::Member;
use ballast_sim::ballast::Sizes;
use ballast_sim::env::disk::DiskFaults;
use ballast_sim::host::nbd::{Command, NbdClient};
use ballast_sim::scene::{Asked, Scene, play};
use ballast_volume::operation::{ExecuteError, Operation, OperationReply};
use futures_util::FutureExt;

use crate::tier::seeds;

/// A follower may apply a write before its leader does. If it acknowledged a retry, the next read,
/// which the leader serves, could miss the acknowledged write.
async fn only_the_leader_answers(scene: Scene) {
    let host = scene.host();
    host.attach(NodeId(1)).await;
    for _ in 0..3 {
        host.must_write(BlockRange::new(0, 4)).await;
    }
    scene.level().await;
    let leader = scene.leader().expect("it has one");
    for node in scene.nodes() {
        let member = scene.member(node);
        let writer = member.state().writer().expect("it writes");
        let first = Origin {
            attachment: writer.attachment,
            generation: writer.generation,
            epoch: writer.epoch,
            request: 1,
            answered_below: 1,
            ..Origin::default()
        };
        let retry = Operation::write(0, AlignedBuf::zeroed(4096).freeze());
        let said = scene.ask(node, |_| async move { member.execute(first, retry).await }).await;
        match node == leader {
            true => assert_matches!(said, Ok(OperationReply::Done)),
            false => {
                let hint = Some(leader);
                let hint = hint.map(Member::on);
                assert_eq!(said.err(), Some(ExecuteError::NotLeader { hint }), "{node} speaks");
            }
        }
    }
    scene.end().await;
}

#[test]
fn only_the_leader_acknowledges_a_retry() {
    for seed in seeds(3) {
        play(seed, Sizes::default(), None, only_the_leader_answers);
    }
}

/// The serving node sends a write again every 5 s, and here the leader's queue is longer than that.
#[test]
fn a_forwarded_write_is_answered_although_it_waits_longer_than_one_attempt() {
    const BLOCKS: u32 = 256;
    play(0, Sizes { volume_blocks: 1 << 12, ..Sizes::default() }, None, async |scene: Scene| {
        let writer = crate::pools::writer(&scene, NodeId(1)).await;
        for id in scene.nodes() {
            let slow = DiskFaults { write_bytes_per_ms: 1_000, ..DiskFaults::default() };
            scene.world.disk(id).set_faults(slow);
        }
        let write = |nth: u64| writer.write(BlockRange::new(nth * u64::from(BLOCKS), BLOCKS));
        let (before, writes) = (scene.last_index(NodeId(2)), Vec::from_iter((0..12).map(write)));
        let are_done = || writes.iter().all(Asked::is_answered);
        scene.until_within(16_000, "12 MiB are written at 1 MB/s", are_done).await;
        assert_eq!(scene.last_index(NodeId(2)) - before, 12, "a write was proposed twice");
    });
}

#[test]
fn a_host_that_gave_up_half_a_request_sends_no_other_into_its_data() {
    play(0, Sizes::default(), None, async |scene| {
        let address = scene.ballast.nbd_address(NodeId(1));
        let sent = scene.host().does(async move |env| {
            let client = NbdClient::connect(&env, &address, "vol-0", false).await.unwrap();
            let large = Command::Write { offset: 0, data: vec![1; 1 << 20] };
            assert!(client.run(large).now_or_never().is_none());
            client.run(Command::Flush).await
        });
        assert!(sent.within(1_000).await.is_some_and(|it| it.is_err()), "it was sent");
    });
}
