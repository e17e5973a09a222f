//! A sole writer reads under the leader lease, but not the blocks of its own unanswered writes: the
//! next leader may have shown those to other hosts (hazard **stale-lease-read**).

use ballast_block::{BlockRange, NodeId};
use ballast_env::planted::PlantedBug;
use ballast_sim::ballast::Sizes;
use ballast_sim::env::network::Link;
use ballast_sim::oracle::Outcome;
use ballast_sim::scene::{Scene, fails, play};

use crate::tier::seeds;

const N1: NodeId = NodeId(1);
const N2: NodeId = NodeId(2);

/// Node 2 leads, and is paused with its clock after a follower has a change of blocks 2 and 3.
async fn a_change_outlives_its_paused_leader(scene: Scene, trims: bool) {
    let (all, changed) = (BlockRange::new(0, 8), BlockRange::new(2, 2));
    let (writer, reader) = (scene.host(), scene.host());
    writer.attach(N2).await;
    scene.move_leader(N2).await;
    writer.must_write(all).await;
    let old = writer.read(changed).within(1_000).await.flatten().expect("it is answered");
    reader.attach_reader(N1).await;

    // A frame whose answer is slow would hold the next one back.
    scene.level().await;
    scene.world.sleep_ms(20).await;
    let (before, followers) = (scene.last_index(N2), [N1, NodeId(3)]);
    let slow = Link { delay_min_ms: 200, delay_max_ms: 200, ..Link::default() };
    followers.iter().for_each(|id| scene.world.net().set_link(&scene.world, *id, N2, slow));
    let change = if trims { writer.trim(changed) } else { writer.write(changed) };
    let has_it = || followers.iter().any(|id| scene.last_index(*id) > before);
    scene.until_within(100, "a follower has it", has_it).await;
    scene.set_isolated(N2, true);
    scene.machine(N2).pause();
    let new = reader.read(changed).within(30_000).await.flatten().expect("another leads");
    assert_ne!(new, old);

    let beside = [BlockRange::new(0, 2), BlockRange::new(4, 4)].map(|it| writer.read(it));
    let over = writer.read(BlockRange::new(3, 2));
    scene.machine(N2).resume();
    scene.world.sleep_ms(300).await;
    scene.check();
    assert!(beside.iter().all(|it| it.is_answered()), "other blocks need no majority");
    assert!(!over.is_answered(), "a read without a majority");
    assert!(!change.is_answered());
    scene.heal();
    assert_eq!(change.within(30_000).await, Some(Outcome::Done));
    assert!(over.within(30_000).await.flatten().is_some());
    scene.end().await;
}

#[test]
fn a_writer_does_not_read_what_other_hosts_have_seen_it_replace() {
    for (seed, trims) in seeds(20).flat_map(|seed| [(seed, false), (seed, true)]) {
        play(seed, Sizes::default(), None, |it| a_change_outlives_its_paused_leader(it, trims));
    }
}

#[test]
fn a_read_that_ignores_an_unanswered_write_is_found() {
    for trims in [false, true] {
        let script = move |it| a_change_outlives_its_paused_leader(it, trims);
        fails(Sizes::default(), PlantedBug::OwnWriteIgnored, "was in effect between", script);
    }
}
