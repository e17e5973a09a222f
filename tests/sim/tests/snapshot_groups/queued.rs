//! From feature level 7 on, a group begins before its holds, and no hold waits for a disk.

use ballast_sim::env::disk::DiskFaults;

use super::*;

fn delay(scene: &Scene, from: NodeId, to: NodeId, ms: u64) {
    let link = Link { delay_min_ms: ms, delay_max_ms: ms, ..Link::default() };
    scene.world.net().set_link(&scene.world, from, to, link);
}

#[test]
fn a_group_is_taken_although_each_commit_outlasts_a_hold() {
    let attempts_on_slow_disks = async |scene: Scene| {
        let chain = Chain::attach(&scene, &[N1, N2]).await;
        let (latency_min_ms, latency_max_ms) = (HOLD_MS_MAX, HOLD_MS_MAX + 20);
        for node in scene.nodes() {
            let slow = DiskFaults { latency_min_ms, latency_max_ms, ..DiskFaults::default() };
            scene.world.disk(node).set_faults(slow);
        }
        cut((&scene, &chain), N3, "g", |nth| chain.in_turn(nth)).await.ok()
    };
    for seed in seeds(3) {
        for (level_max, attempts) in [(Level(6), None), (Level::NEWEST, Some(1))] {
            play(seed, Sizes { level_max, ..sizes(3, 2) }, None, async |scene| {
                assert_eq!(attempts_on_slow_disks(scene).await, attempts);
            });
        }
    }
}

#[test]
fn a_leader_that_is_asked_late_holds_writes_and_trims_until_then() {
    let script = async |scene: Scene| {
        let cast = Cast::of(&scene).await;
        let chain = Chain::attach(&scene, &[cast.early, cast.late]).await;
        // Each trim shows, since the second volume gets nothing else.
        for block in 0..BLOCKS {
            chain.take(&scene, Step { volume: 1, block, is_trim: false }).await;
        }
        delay(&scene, cast.asked, cast.late, 100);
        let plan = |nth: usize| {
            let (volume, block) = (nth % 2, nth as u64 / 2 % BLOCKS);
            Step { volume, block, is_trim: volume == 1 }
        };
        assert_eq!(cut((&scene, &chain), cast.asked, "g", plan).await, Ok(1));
    };
    seeds(3).for_each(|seed| play(seed, sizes(5, 2), None, script));
    fails(sizes(5, 2), PlantedBug::TrimsPassHold, "is not one cut", script);
    fails(sizes(5, 2), PlantedBug::CutBeforeAllHold, "is not one cut", script);
}

#[test]
fn a_schedule_takes_its_group_once_a_leader_answers_in_time_again() {
    play(0, sizes(5, 2), None, a_schedule_owes_its_group);
}

#[test]
fn a_hold_that_expires_before_the_leader_is_asked_to_cut_gives_no_group() {
    let script = async |scene: Scene| {
        let cast = Cast::of(&scene).await;
        let chain = Chain::attach(&scene, &[cast.early, cast.late]).await;
        // The late leader begins to hold at once, and its answer and the cut each take a while.
        delay(&scene, cast.late, cast.asked, HOLD_MS_MAX - 90);
        delay(&scene, cast.asked, cast.early, 140);
        delay(&scene, cast.asked, cast.late, 0);
        let slow_cut = async {
            scene.until("it has begun", || is_pending(&scene, cast.asked)).await;
            scene.until("it holds", || hold::is_open(&scene.member(cast.late))).await;
            delay(&scene, cast.asked, cast.late, HOLD_MS_MAX);
            scene.world.sleep_ms(2 * HOLD_MS_MAX).await;
            scene.heal();
        };
        let cut = cut((&scene, &chain), cast.asked, "g", |nth| chain.in_turn(nth));
        assert_eq!(tokio::join!(biased; cut, slow_cut).0, Ok(2));
        assert!(chain.longest_ms.get() < HOLD_MS_MAX + STEP_MS, "{:?}", chain.longest_ms);
    };
    seeds(3).for_each(|seed| play(seed, sizes(5, 2), None, script));
    fails(sizes(5, 2), PlantedBug::ExpiredHoldConfirms, "is not one cut", script);
}

#[test]
fn leaders_fail_between_their_reservation_and_their_cut() {
    for seed in seeds(24) {
        play(seed, sizes(5, 2), None, async |scene: Scene| {
            let cast = Cast::of(&scene).await;
            let chain = Chain::attach(&scene, &[cast.early, cast.spare]).await;
            for way in 0..4 {
                let all_serve = || scene.nodes().iter().all(|it| scene.is_ready(*it));
                scene.until("all serve", all_serve).await;
                scene.level().await;
                scene.move_leader(cast.late).await;
                delay(&scene, cast.asked, cast.late, 10);
                let (name, plan) = (format!("g{way}"), |nth| chain.in_turn(nth));
                let fault = fail_during_holds(&scene, &cast, cast.late, way, (seed * 7 + way) % 48);
                let cut = cut((&scene, &chain), cast.asked, &name, plan);
                tokio::join!(biased; cut, fault).0.expect("a majority is there");
            }
            until_tidy(&scene, cast.asked, 15_000).await;
            scene.end().await;
        });
    }
}

#[test]
fn the_reservations_of_a_node_that_has_died_delay_the_next_group_and_no_host() {
    play(0, sizes(5, 2), None, async |scene: Scene| {
        let cast = Cast::of(&scene).await;
        let chain = Chain::attach(&scene, &[cast.early, cast.late]).await;
        cast.delay(&scene, cast.asked, 20);
        let asked = creation(scene.node(cast.asked), "g", 2);
        scene.machine(cast.asked).inject(async move { _ = asked.await });
        let fault = fail_during_holds(&scene, &cast, cast.asked, 0, 0);
        chain.during(&scene, |nth| chain.in_turn(nth), fault).await;
        assert!(chain.longest_ms.get() < STEP_MS, "{:?}", chain.longest_ms);
        assert_eq!(cut((&scene, &chain), cast.spare, "g", |nth| chain.in_turn(nth)).await, Ok(1));
        until_tidy(&scene, cast.spare, 70_000).await;
    });
}
