//! Scripts for nodes with two shards: a fault on one shard must not disturb the other.

use std::path::Path;

use ballast_block::{BlockRange, NodeId, ShardId};
use ballast_sim::ballast::{POOL, Sizes, pool_of};
use ballast_sim::env::disk::DiskFaults;
use ballast_sim::env::network::Link;
use ballast_sim::machine::Crash;
use ballast_sim::oracle::Outcome;
use ballast_sim::scene::{Scene, ScriptHost, play};

use crate::tier::seeds;

const N1: NodeId = NodeId(1);
const N2: NodeId = NodeId(2);
const N3: NodeId = NodeId(3);

const FIRST: ShardId = ShardId(0);
const FURTHER: ShardId = ShardId(1);

const SEEDS: u64 = 3;

const BLOCKS: BlockRange = BlockRange { start: 0, count: 4 };

/// How long an undisturbed write may take, in milliseconds.
const UNDISTURBED_MS: u64 = 1_000;

fn holds<F: Future<Output = ()>>(script: impl Fn(Scene) -> F) {
    for seed in seeds(SEEDS) {
        let sizes = Sizes { shards: 2, volumes: 2, ..Sizes::default() };
        play(seed, sizes, None, &script);
    }
}

/// A host that writes to the volume of a shard through a node, which leads it.
async fn writer(scene: &Scene, shard: ShardId, through: NodeId) -> ScriptHost {
    scene.use_shard(shard);
    let writer = scene.host();
    writer.attach(through).await;
    scene.until("the leader follows its writer", || scene.leader() == Some(through)).await;
    writer.must_write(BLOCKS).await;
    writer
}

/// Writes for a while, and asserts that no write is delayed.
async fn goes_on(writer: &ScriptHost, what: &str) {
    for _ in 0..20 {
        let written = writer.write(BLOCKS).within(UNDISTURBED_MS).await;
        assert_eq!(written, Some(Outcome::Done), "{what}");
        writer.pause(100).await;
    }
}

/// A write fails on shard 1's disk. Its thread exits, and the rest of the process keeps running.
async fn a_further_shard_fails(scene: Scene) {
    let first = writer(&scene, FIRST, N1).await;
    let second = writer(&scene, FURTHER, N1).await;
    let starts = scene.machine(N1).starts();
    let faults = DiskFaults {
        write_error_rate: 1_000_000,
        only: Some(pool_of(FURTHER)),
        ..DiskFaults::default()
    };
    scene.world.disk(N1).set_faults(faults);
    let failure = scene.shard(N1, FURTHER).failure();
    let write = second.write(BLOCKS);
    scene.until_within(2_000, "its pool stops", || failure.borrow().is_some()).await;
    scene.heal_disk(N1);
    let ended = || scene.ballast.shard(N1, FURTHER).is_none();
    scene.until("its thread ends", ended).await;
    goes_on(&first, "shard 0 of the same process").await;
    // Its client is cut off; another node serves the volume, and so does shard 0 of this one.
    assert_ne!(write.within(1_000).await, None, "the connection ended with the shard");
    let second = scene.host();
    second.attach(N2).await;
    goes_on(&second, "the volume elsewhere").await;
    assert!(scene.host().can_attach_reader(N1).await, "shard 0 stands in");
    assert!(scene.serves(N1, FIRST) && ended());
    assert_eq!(scene.machine(N1).starts(), starts, "the process goes on");
    // Only a new process brings it back.
    scene.machine(N1).crash(Crash::Kill);
    scene.start_node(N1);
    scene.until("it is back", || scene.is_ready(N1)).await;
    scene.end().await;
}

#[test]
fn a_further_shard_that_fails_ends_alone() {
    holds(a_further_shard_fails);
}

/// A further shard's disk hangs: the volumes of shard 0 must not notice.
async fn a_further_shard_hangs(scene: Scene) {
    let first = writer(&scene, FIRST, N1).await;
    let second = writer(&scene, FURTHER, N1).await;
    let hung_until = scene.world.now_ms() + 20_000;
    scene.world.disk(N1).stall_file_until(&pool_of(FURTHER), hung_until);
    let _write = second.write(BLOCKS);
    goes_on(&first, "shard 0 beside it").await;
    assert!(scene.world.now_ms() < hung_until);
    scene.end().await;
}

#[test]
fn a_further_shard_that_hangs_holds_up_nobody_else() {
    holds(a_further_shard_hangs);
}

/// A further shard's pool is lost with its disk, and replaced.
async fn a_further_pool_is_lost(scene: Scene) {
    let first = writer(&scene, FIRST, N2).await;
    let second = writer(&scene, FURTHER, N2).await;
    let pool = scene.shard(N1, FURTHER).identity().pool;
    scene.machine(N1).crash(Crash::PowerLoss);
    scene.world.disk(N1).restore_file(&pool_of(FURTHER), None);
    scene.start_node(N1);
    scene.until("its first shard is back", || scene.serves(N1, FIRST)).await;
    goes_on(&first, "shard 0").await;
    goes_on(&second, "a majority of shard 1").await;
    assert!(scene.ballast.shard(N1, FURTHER).is_none(), "nobody makes a pool by itself");
    scene.replace_pool(N1, FURTHER, pool).await;
    goes_on(&first, "shard 0 when the other pool was abandoned").await;
    // The process must restart; the new pool then gets new replicas.
    scene.machine(N1).crash(Crash::Kill);
    scene.start_node(N1);
    scene.until("the new pool serves", || scene.is_ready(N1)).await;
    assert_ne!(scene.shard(N1, FURTHER).identity().pool, pool);
    scene.level().await;
    goes_on(&first, "shard 0 beside the new pool").await;
    // Once the replacement votes, there is a majority without node 3.
    let votes = || scene.voters().len() == 3 && scene.voters().contains(&scene.replica(N1));
    scene.until("the replacement votes", votes).await;
    scene.machine(N3).crash(Crash::Kill);
    second.must_write(BlockRange::new(16, 4)).await;
    scene.end().await;
}

#[test]
fn a_lost_pool_of_a_further_shard_is_replaced() {
    holds(a_further_pool_is_lost);
}

/// A pool has its checkpoint only once, so one flipped bit there costs the whole pool.
async fn a_checkpoint_rots(scene: Scene, shard: ShardId) {
    let host = writer(&scene, shard, N2).await;
    let (ballast, world) = (&scene.ballast, &scene.world);
    let made = ballast.call(world, N1, shard, async |node| node.pool().checkpoint().await);
    made.await.expect("it runs").expect("a checkpoint");
    assert!(!ballast.replace_unusable_pools(world, N1).await, "a sound pool stays");
    scene.machine(N1).crash(Crash::PowerLoss);
    let mut bodies = Vec::new();
    world.disk(N1).each_stored(&pool_of(shard), |offset, block| {
        bodies.extend(block.starts_with(b"BSEG\x01\x00\x04").then_some(offset + 4096));
    });
    // A small body is mostly padding, which no checksum covers.
    for offset in bodies.repeat(200) {
        world.disk(N1).rot(&pool_of(shard), offset);
    }
    scene.start_node(N1);
    goes_on(&host, "the other two replicas").await;
    assert!(!scene.serves(N1, shard));
    assert!(ballast.replace_unusable_pools(world, N1).await);
    scene.until("the new pool serves", || scene.is_ready(N1)).await;
    scene.level().await;
    assert_eq!(ballast.audit(world, None, 60_000).await, Ok(()));
    scene.end().await;
}

#[test]
fn a_pool_whose_checkpoint_is_damaged_is_replaced_and_counted() {
    for shard in [FIRST, FURTHER] {
        holds(|scene| a_checkpoint_rots(scene, shard));
    }
}

#[test]
fn a_pool_whose_superblocks_are_both_damaged_is_replaced() {
    holds(async |scene: Scene| {
        let host = writer(&scene, FURTHER, N2).await;
        scene.machine(N1).crash(Crash::PowerLoss);
        // docs/internals/disk-format.md has their places.
        for offset in [0, 64 << 10] {
            assert!(scene.world.disk(N1).rot(&pool_of(FURTHER), offset));
        }
        scene.start_node(N1);
        goes_on(&host, "the other two replicas").await;
        scene.until("its first pool serves", || scene.serves(N1, FIRST)).await;
        assert!(scene.ballast.replace_unusable_pools(&scene.world, N1).await);
        scene.until("the new pool serves", || scene.serves(N1, FURTHER)).await;
        scene.end().await;
    });
}

/// Shard 0's pool is rolled back, so the cluster refuses the node. Its other shards have intact
/// pools but get no more cluster updates, so they must not serve either.
async fn a_first_pool_goes_back(scene: Scene) {
    let copy_of = scene.machine(N1);
    copy_of.crash(Crash::PowerLoss);
    let copy = scene.world.disk(N1).image();
    scene.start_node(N1);
    scene.until("node 1 is back", || scene.is_ready(N1)).await;
    let first = writer(&scene, FIRST, N1).await;
    let second = writer(&scene, FURTHER, N1).await;
    let pool = scene.node(N1).identity().pool;
    scene.machine(N1).crash(Crash::PowerLoss);
    scene.world.disk(N1).restore_file(Path::new(POOL), Some(&copy));
    scene.start_node(N1);
    drop((first, second));
    for shard in [FIRST, FURTHER] {
        scene.until("it is refused", || scene.is_refused(N1, shard)).await;
        assert!(!scene.serves(N1, shard), "{shard}");
    }
    for shard in [FIRST, FURTHER] {
        scene.use_shard(shard);
        let host = scene.host();
        host.attach(N2).await;
        goes_on(&host, "the other nodes serve").await;
        assert!(!host.can_attach_reader(N1).await, "{shard} takes no part");
        assert!(scene.ballast.member(N1, scene.volume()).is_none(), "{shard}");
    }
    // Once shard 0's pool is replaced, shard 1 resumes with its existing pool.
    scene.machine(N1).crash(Crash::Kill);
    scene.replace_pool(N1, FIRST, pool).await;
    scene.start_node(N1);
    scene.until("both shards serve", || scene.is_ready(N1)).await;
    scene.end().await;
}

#[test]
fn without_its_first_shard_a_node_takes_no_part() {
    holds(a_first_pool_goes_back);
}

/// Shard 1's pool opens slowly. A queued greeting from a peer that has since restarted must not be
/// mistaken for a rolled-back pool (hazard **amnesia**).
async fn a_further_shard_opens_late(scene: Scene) {
    let second = writer(&scene, FURTHER, N3).await;
    scene.machine(N2).crash(Crash::PowerLoss);
    scene.start_node(N2);
    let opens_at = scene.world.now_ms() + 20_000;
    scene.world.disk(N2).stall_file_until(&pool_of(FURTHER), opens_at);
    scene.until("its first shard is back", || scene.serves(N2, FIRST)).await;
    // Node 1 greets both shards; then it is started again.
    scene.world.sleep_ms(3_000).await;
    scene.machine(N1).crash(Crash::Kill);
    scene.start_node(N1);
    scene.until("node 1 is back", || scene.is_ready(N1)).await;
    goes_on(&second, "two of three").await;
    assert!(scene.world.now_ms() < opens_at && !scene.serves(N2, FURTHER));
    scene.until("the other shard is back", || scene.is_ready(N2)).await;
    scene.world.sleep_ms(3_000).await;
    assert!(scene.is_ready(N1), "{:?}", scene.shard(N1, FURTHER).admin().refused());
    scene.end().await;
}

#[test]
fn a_greeting_queued_for_a_slow_shard_is_not_taken_for_a_rollback() {
    holds(a_further_shard_opens_late);
}

/// Resets a connection at each point of its hand-over from shard 0 to the volume's shard. Both
/// shards must discard it and accept the next one.
async fn a_hand_over_is_cut(scene: Scene) {
    let writer = writer(&scene, FURTHER, N1).await;
    let host = scene.host();
    let slow = Link { delay_max_ms: 5, ..Link::default() };
    for (from, to) in [(host.id(), N1), (N1, host.id())] {
        scene.world.net().set_link(&scene.world, from, to, slow);
    }
    for after_ms in 0..40 {
        let (from, to) = (host.id(), N1);
        scene.world.after_ms(after_ms, move |world| world.net().reset_between(world, from, to));
        host.attach_reader(N1).await;
        host.pause(after_ms).await;
    }
    host.attach_reader(N1).await;
    assert!(host.read(BLOCKS).within(UNDISTURBED_MS).await.flatten().is_some());
    goes_on(&writer, "who was there before").await;
    scene.end().await;
}

#[test]
fn a_hand_over_that_is_cut_leaves_nothing_behind() {
    holds(a_hand_over_is_cut);
}
