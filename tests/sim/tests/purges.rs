//! The consensus library purges no entry that it counts as on its way to a follower. A follower
//! that never answers must not delay a purge for long (hazard **unbounded-log**).

use ballast_block::{BlockRange, NodeId};
use ballast_node::limits::{PEER_QUEUE_BYTES_MAX, STREAM_UNANSWERED_BYTES_MAX};
use ballast_sim::ballast::Sizes;
use ballast_sim::machine::Crash;
use ballast_sim::scene::{Scene, ScriptHost, play};
use openraft::async_runtime::WatchReceiver;

const LEADER: NodeId = NodeId(2);
const FOLLOWER: NodeId = NodeId(3);

const SMALL: BlockRange = BlockRange { start: 0, count: 4 };
/// 1 MiB. Such frames are pipelined, and wait while the queue to the peer is full.
const LARGE: BlockRange = BlockRange { start: 0, count: 256 };

/// The leader waits 500 ms for an answer, and looks every 250 ms. A link ends only after 2.5 s.
const HUNG_WAIT_MS: u64 = 1_000;
/// The first pause between retries is 200 ms.
const DEAD_WAIT_MS: u64 = 500;

async fn writer(scene: &Scene) -> ScriptHost {
    let writer = scene.host();
    writer.attach(LEADER).await;
    scene.until("the leader follows its writer", || scene.leader() == Some(LEADER)).await;
    writer.must_write(SMALL).await;
    writer
}

async fn write_for(scene: &Scene, writer: &ScriptHost, ms: u64) {
    let end = scene.world.now_ms() + ms;
    while scene.world.now_ms() < end {
        writer.must_write(SMALL).await;
        scene.world.sleep_ms(20).await;
    }
}

/// Has the leader purge all that is written so far, while the writes go on.
async fn purge_within(scene: &Scene, writer: &ScriptHost, limit_ms: u64) {
    let group = scene.member(LEADER).group().clone();
    let metrics = group.raft().metrics();
    let asked = scene.ask(LEADER, |node| async move {
        node.pool().checkpoint().await.expect("a checkpoint is made");
        let (target, _) = group.replica().checkpointed().expect("it covers the writes");
        assert!(group.purge_log(target).await);
        target
    });
    let (target, from) = (asked.await, scene.world.now_ms());
    while metrics.borrow_watched().purged < Some(target) {
        let waited = scene.world.now_ms() - from;
        assert!(waited < limit_ms, "the purge has waited {waited} ms");
        write_for(scene, writer, 1).await;
    }
}

/// The log that the follower lacks is gone, so it must get a resync.
async fn end_with_resync(scene: Scene) {
    scene.heal();
    scene.level().await;
    scene.until_installed(FOLLOWER).await;
    scene.end().await;
}

/// The pauses between retries grow to a second, so the entries are tried every two seconds.
#[test]
fn a_purge_does_not_wait_for_the_retries_of_a_dead_follower() {
    for dead_ms in [4_000, 4_500, 5_000, 5_500] {
        play(0, Sizes::default(), None, |scene: Scene| async move {
            let writer = writer(&scene).await;
            scene.machine(FOLLOWER).crash(Crash::Kill);
            write_for(&scene, &writer, dead_ms).await;
            purge_within(&scene, &writer, DEAD_WAIT_MS).await;
            end_with_resync(scene).await;
        });
    }
}

/// Every second retry carries only the commit index, and the entries wait behind it.
#[test]
fn a_purge_does_not_wait_for_the_answer_to_a_request_without_entries() {
    play(0, Sizes::default(), None, |scene: Scene| async move {
        let writer = writer(&scene).await;
        scene.machine(FOLLOWER).crash(Crash::Kill);
        // The first retry fails after 200 ms. The second, after 600 ms, finds the link up again.
        write_for(&scene, &writer, 220).await;
        scene.start_node(FOLLOWER);
        write_for(&scene, &writer, 250).await;
        scene.machine(FOLLOWER).stop();
        write_for(&scene, &writer, 200).await;
        purge_within(&scene, &writer, HUNG_WAIT_MS).await;
        end_with_resync(scene).await;
    });
}

#[test]
fn a_purge_does_not_wait_for_a_queue_that_other_volumes_have_filled() {
    let volumes = PEER_QUEUE_BYTES_MAX / STREAM_UNANSWERED_BYTES_MAX + 5;
    play(0, Sizes { volumes, ..Sizes::default() }, None, |scene: Scene| async move {
        let mut neighbours = Vec::new();
        for volume in 1..volumes {
            scene.select(volume);
            neighbours.push(writer(&scene).await);
        }
        scene.select(0);
        let writer = writer(&scene).await;
        // All streams are idle then.
        scene.world.sleep_ms(500).await;
        scene.machine(FOLLOWER).stop();
        // The last part of the queue is kept for each volume's first frame.
        for neighbour in &neighbours {
            for _ in 0..STREAM_UNANSWERED_BYTES_MAX >> 20 {
                neighbour.must_write(LARGE).await;
            }
        }
        let queued = scene.node(LEADER).modules().links.queued_bytes_max();
        assert!(queued + (1 << 20) >= PEER_QUEUE_BYTES_MAX as u64, "{queued} bytes are queued");
        writer.must_write(LARGE).await;
        purge_within(&scene, &writer, HUNG_WAIT_MS).await;
        end_with_resync(scene).await;
    });
}
