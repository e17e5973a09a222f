//! The oracle of backups through changes and faults that the seed chooses.

use ballast_block::{BlockRange, NodeId, ShardId};
use ballast_cluster::backups::Outcome;
use ballast_sim::ballast::Sizes;
use ballast_sim::machine::Crash;
use ballast_sim::rng::Rng;
use ballast_sim::scene::{Scene, ScriptHost, play};

use super::site::{Site, ended, outcome, until};
use super::{N1, begin, check_every, grow, head};
use crate::changes::image;
use crate::nodes::state;
use crate::snapshots::sizes;
use crate::tier::seeds;

async fn some_changes(host: &ScriptHost, nodes: &[NodeId], random: &Rng) {
    host.attach(*random.pick(nodes)).await;
    for _ in 0..random.below(6) {
        let range = BlockRange::new(random.below(950), 1 + random.below(60) as u32);
        let done = if random.chance(300_000) { host.trim(range) } else { host.write(range) };
        done.within(60_000).await.unwrap();
    }
}

pub async fn some_trouble(scene: &Scene, site: &Site, random: &Rng) {
    let (node, worker) = (*random.pick(&scene.nodes()), random.below(2) as u32);
    match random.below(9) {
        0 => site.worker(worker).crash(Crash::Kill),
        1 if site.worker(worker).is_running() => site.worker(worker).stop(),
        2 | 3 => scene.machine(node).crash(Crash::PowerLoss),
        4 => scene.set_isolated(node, true),
        5 => site.bucket.failures.set(200_000),
        6 => site.losses.set(200_000),
        7 => site.bucket.hangs.set(true),
        _ => site.bucket.put_ms.set(9_000),
    }
    scene.world.sleep_ms(*random.pick(&[20, 300, 3_000, 35_000])).await;
    scene.heal();
    (0..2).for_each(|worker| site.start(worker));
    site.bucket.failures.set(0);
    site.bucket.hangs.set(false);
    site.bucket.put_ms.set(100);
    site.losses.set(0);
    scene.until("all serve", || scene.nodes().iter().all(|id| scene.is_ready(*id))).await;
}

#[test]
fn every_reported_backup_restores_to_its_snapshots_bytes() {
    let script = async |scene: Scene| {
        let ((site, host), random) = (begin(&scene).await, scene.world.rng("backups", 0));
        check_every(&site, 100);
        site.bucket.put_ms.set(100);
        let first = scene.snapshot().await;
        for round in 0..10 {
            some_changes(&host, &scene.nodes(), &random).await;
            match random.below(8) {
                0 => scene.roll_back(&first).await,
                1 => drop(scene.history().rekey(&scene.source()).await),
                2 => crate::away::purge_logs(&scene).await,
                3 => grow(&scene, (5 << 20) + (round << 16)).await,
                _ => {}
            }
            site.ask(*random.pick(&scene.nodes())).await;
            scene.world.sleep_ms(random.below(400)).await;
            some_trouble(&scene, &site, &random).await;
        }
        until(&scene, "all jobs end", || state(&scene).backups().open().count() == 0).await;
        let last = site.back_up(&scene).await.end.unwrap().backup.unwrap().number;
        assert!(state(&scene).backups().jobs().all(|it| outcome(it) == Outcome::Done));
        let all = site.check(&scene).await;
        assert!(all.len() >= 5 && all.len() == last as usize && all[&last] == head(&scene).await);

        let number = 1 + random.below(last.into()) as u32;
        let restore = site.restore(&number.to_string(), "again", false).await;
        some_trouble(&scene, &site, &random).await;
        assert_eq!(outcome(&ended(&scene, restore).await), Outcome::Done);
        assert!(image(&scene, N1, "again@ro").await == all[&number]);
    };
    seeds(12)
        .for_each(|seed| play(seed, Sizes { encrypted: seed % 2 == 0, ..sizes() }, None, script));
}

/// One node dies, and the others go on to make backups that it never hears of. Then they are lost,
/// at any point of a job, and the cluster is recovered from the first. Workers outlive that.
async fn recover_from_the_past(scene: &Scene, site: &Site, random: &Rng, must_forget: bool) {
    let (survivor, host) = (*random.pick(&scene.nodes()), scene.host());
    let lost = Vec::from_iter(scene.nodes().into_iter().filter(|id| *id != survivor));
    scene.machine(survivor).crash(Crash::PowerLoss);
    if must_forget {
        some_changes(&host, &lost, random).await;
        let asked = site.ask(lost[0]).await.unwrap().unwrap();
        assert_eq!(outcome(&ended(scene, asked).await), Outcome::Done);
    }
    for _ in 0..random.below(4) {
        some_changes(&host, &lost, random).await;
        site.ask(*random.pick(&lost)).await;
        scene.world.sleep_ms(*random.pick(&[20, 150, 400, 3_000])).await;
    }
    site.remember_reported(scene);
    lost.iter().for_each(|&id| scene.machine(id).crash(Crash::Kill));
    let plan = scene.recover(survivor, &lost).await.unwrap();
    lost.iter().for_each(|&id| scene.give_new_disks(id, &plan));
    for id in [survivor].into_iter().chain(lost) {
        scene.start_node(id);
        scene.until("it is part of the cluster", || scene.serves(id, ShardId(0))).await;
    }
    scene.until("replicas on new disks", || scene.voters().len() == scene.nodes().len()).await;
}

#[test]
fn every_reported_backup_outlives_recoveries_that_forget_it() {
    let script = async |scene: Scene| {
        let ((site, _), random) = (begin(&scene).await, scene.world.rng("recoveries", 0));
        site.bucket.put_ms.set(100);
        site.back_up(&scene).await;
        for must_forget in [true, false] {
            scene.level().await;
            some_changes(&scene.host(), &scene.nodes(), &random).await;
            site.ask(*random.pick(&scene.nodes())).await;
            scene.world.sleep_ms(random.below(400)).await;
            recover_from_the_past(&scene, &site, &random, must_forget).await;

            some_changes(&scene.host(), &scene.nodes(), &random).await;
            site.ask(*random.pick(&scene.nodes())).await;
            some_trouble(&scene, &site, &random).await;
            until(&scene, "all jobs end", || state(&scene).backups().open().count() == 0).await;
            let last = site.back_up(&scene).await.end.unwrap().backup.unwrap().number;
            assert!(site.check(&scene).await[&last] == head(&scene).await);
        }
        for job in state(&scene).backups().jobs().filter(|it| outcome(it) != Outcome::Done) {
            assert!(outcome(job) == Outcome::Failed && job.problem.contains("recover"), "{job:?}");
        }
    };
    seeds(40)
        .for_each(|seed| play(seed, Sizes { encrypted: seed % 2 == 0, ..sizes() }, None, script));
}
