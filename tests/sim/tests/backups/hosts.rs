//! A backup gives way to hosts, for a bounded time, and only while there are some.

use std::pin::pin;
use std::time::Duration;

use ballast_block::NodeId;
use ballast_cluster::backups::protocol::{AskRate, Call};
use ballast_cluster::backups::{Job, Outcome};
use ballast_control::Node;
use ballast_control::backups;
use ballast_sim::ballast::{Sizes, volume_name};
use ballast_sim::machine::Crash;
use ballast_sim::scene::{Scene, ScriptHost, play};
use ballast_worker::Settings;
use futures_util::future::{join, select};

use super::site::{REPOSITORY, Site, ended, job, outcome, until};
use super::{N1, N2, begin};
use crate::leases::cluster_leader;
use crate::pools::writer;
use crate::snapshots::{sizes, write_blocks};

async fn beside_host(scene: &Scene, host: &ScriptHost, work: impl Future<Output = Job>) -> Job {
    let load = async {
        loop {
            write_blocks(host, 599..600).await;
            scene.world.sleep_ms(3).await;
        }
    };
    select(pin!(work), pin!(load)).await.factor_first().0
}

/// What the node answers the job's worker.
async fn rate(scene: &Scene, site: &Site, number: u64) -> Option<u64> {
    rate_with(scene, site, number, (&[REPOSITORY], &[])).await
}

/// For a worker with these repositories, and those of them that it may only read.
async fn rate_with(
    scene: &Scene,
    site: &Site,
    number: u64,
    has: (&[&str], &[&str]),
) -> Option<u64> {
    let epoch = job(scene, number).holder.unwrap().epoch;
    let owned = |names: &[&str]| names.iter().map(|it| (*it).to_owned()).collect();
    let (repositories, read_only) = (owned(has.0), owned(has.1));
    let call = Call::AskRate(AskRate { job: number, epoch, repositories, read_only });
    let answer = site.at(N1, async |it| backups::workers::answer(it.control(), call).await).await;
    let answer = answer.unwrap().unwrap();
    assert!(!answer.is_over);
    answer.rate
}

/// The calls in which a backup reads, while a host at that node writes.
async fn reads_beside_host(scene: &Scene, site: &Site, node: NodeId) -> u64 {
    let host = writer(scene, node).await;
    write_blocks(&host, 0..600).await;
    let before = site.reads.get();
    let made = beside_host(scene, &host, site.back_up(scene)).await;
    let reads = site.reads.get() - before;
    assert!(made.progress.gives_way || reads < 40, "it does not say why it is slow");
    reads
}

#[test]
fn a_backup_reads_in_small_steps_beside_a_host_wherever_that_is() {
    for node in (1..=3).map(NodeId) {
        play(0, sizes(), None, async move |scene| {
            let site = Site::of(&scene).await;
            scene.move_leader(node).await;
            let reads = reads_beside_host(&scene, &site, node).await;
            assert!(reads >= 40, "{reads}");
            let (first_ms, last_ms) = site.read_ms.get().unwrap();
            assert!(last_ms - first_ms >= 7 * (reads - 3), "{reads} in {} ms", last_ms - first_ms);
            assert_eq!(site.check(&scene).await.len(), 1);
        });
    }
}

#[test]
fn a_backup_does_not_take_its_own_reads_for_a_hosts() {
    play(0, sizes(), None, async |scene| {
        let (site, _host) = begin(&scene).await;
        // Then a follower reads, for another node.
        scene.move_leader(N1).await;
        scene.world.sleep_ms(2_000).await;
        site.bucket.put_ms.set(300);
        let number = site.ask(N1).await.unwrap().unwrap();
        until(&scene, "all is read", || site.blocks_read.get() == 600).await;
        // Two large reads, and small ones until the first answer.
        assert!(site.reads.get() <= 8, "{}", site.reads.get());
        assert_eq!(rate(&scene, &site, number).await, None);
    });
}

/// A backup whose worker stands still right after it has taken the job.
async fn held_backup(scene: &Scene, site: &Site) -> u64 {
    let number = site.ask(N1).await.unwrap().unwrap();
    let is_held = || job(scene, number).holder.is_some();
    scene.until("it is taken", is_held).await;
    site.worker(0).stop();
    number
}

#[test]
fn the_cluster_goes_on_while_a_node_waits_for_anothers_rate() {
    play(0, sizes(), None, async |scene| {
        let (site, _host) = begin(&scene).await;
        let number = held_backup(&scene, &site).await;
        scene.world.sleep_ms(2_000).await;
        let leader = cluster_leader(&scene).await;
        scene.machine(if leader == N2 { NodeId(3) } else { N2 }).stop();
        let rate = async { (rate(&scene, &site, number).await, scene.world.now_ms()) };
        let next = async { (site.ask(N1).await, scene.world.now_ms()) };
        let ((rate, answered_ms), (next, accepted_ms)) = join(rate, next).await;
        assert_eq!((rate, next.unwrap().unwrap()), (None, number + 1));
        assert!(accepted_ms < answered_ms, "the node has not waited");
    });
}

#[test]
fn a_backup_does_not_take_a_restores_writes_for_a_hosts() {
    play(0, sizes(), None, async |scene| {
        let (site, _host) = begin(&scene).await;
        site.back_up(&scene).await;
        let number = held_backup(&scene, &site).await;
        scene.world.sleep_ms(2_000).await;
        site.start(1);
        site.bucket.get_ms.set(1_000);
        let restore = site.restore("latest", "again", false).await;
        until(&scene, "it is taken", || job(&scene, restore).holder.is_some()).await;
        // Then the leader gets the writes from another node.
        scene.ask(N1, async |it: Node| it.control().move_leader("again", N2).await).await.unwrap();
        while job(&scene, restore).end.is_none() {
            scene.world.sleep_ms(100).await;
            assert_eq!(rate(&scene, &site, number).await, None);
        }
        assert_eq!(outcome(&job(&scene, restore)), Outcome::Done);
    });
}

#[test]
fn a_backup_does_not_give_way_while_a_restore_waits_for_its_worker() {
    play(0, sizes(), None, async |scene| {
        let (site, host) = begin(&scene).await;
        site.back_up(&scene).await;
        write_blocks(&host, 0..600).await;
        scene.world.sleep_ms(120_000).await;
        // The restore's volume is formed while the backup, in the only slot, claims its series.
        site.bucket.put_ms.set(3_000);
        let (number, before) = (site.ask(N1).await.unwrap().unwrap(), site.reads.get());
        until(&scene, "it is taken", || job(&scene, number).holder.is_some()).await;
        let restore = site.restore("latest", "again", false).await;
        beside_host(&scene, &host, ended(&scene, number)).await;
        assert!(site.reads.get() - before <= 8, "{}", site.reads.get() - before);
        assert_eq!(outcome(&ended(&scene, restore).await), Outcome::Done);
    });
}

#[test]
fn a_backup_gives_way_until_an_urgent_job_has_no_worker() {
    play(0, sizes(), None, async |scene| {
        let (site, host) = begin(&scene).await;
        site.back_up(&scene).await;
        site.bucket.get_ms.set(3_000);
        let number = held_backup(&scene, &site).await;
        site.start(1);
        let restore = site.restore("latest", "again", false).await;
        until(&scene, "it is taken", || job(&scene, restore).holder.is_some()).await;
        site.worker(1).crash(Crash::Kill);
        let killed_ms = scene.world.now_ms();
        let asking = async {
            scene.world.sleep_ms(100).await;
            while rate(&scene, &site, number).await.is_some() {
                assert!(scene.world.now_ms() < killed_ms + 35_000, "it still gives way");
                // After a pause the rate begins anew. Otherwise it would rise beyond all limits.
                scene.world.sleep_ms(1_500).await;
            }
            let elsewhere = rate_with(&scene, &site, number, (&["other"], &[])).await;
            assert!(elsewhere.is_some(), "it is no help");
            let reading = rate_with(&scene, &site, number, (&[REPOSITORY], &[REPOSITORY])).await;
            assert_eq!(reading, None, "a restore only reads");
            job(&scene, restore)
        };
        beside_host(&scene, &host, asking).await;
        assert!(scene.world.now_ms() >= killed_ms + 30_000, "a worker had the restore");
    });
}

#[test]
fn a_backup_is_not_hurried_for_a_job_that_its_worker_may_not_write() {
    play(0, Sizes { volumes: 2, ..sizes() }, None, async |scene| {
        let (site, host) = begin(&scene).await;
        let (number, id) = (held_backup(&scene, &site).await, site.request_id());
        let demote = async move |it: Node| {
            backups::standby::demote(it.control(), id, &volume_name(1), REPOSITORY).await
        };
        let last = scene.ask(N1, demote).await.unwrap();
        let asking = async {
            scene.world.sleep_ms(100).await;
            let reading = rate_with(&scene, &site, number, (&[REPOSITORY], &[REPOSITORY])).await;
            assert!(reading.is_some(), "it is no help");
            assert_eq!(rate(&scene, &site, number).await, None);
            last
        };
        beside_host(&scene, &host, asking).await;
    });
}

#[test]
fn the_time_that_a_job_has_waited_counts_as_given() {
    play(0, sizes(), None, async |scene| {
        let (site, host) = begin(&scene).await;
        let give_way = Duration::from_secs(20);
        site.settings.set(Settings { give_way, ..site.settings.get() });
        site.worker(0).crash(Crash::Kill);
        let number = site.ask(N1).await.unwrap().unwrap();
        scene.world.sleep_ms(21_000).await;
        site.start(0);
        beside_host(&scene, &host, ended(&scene, number)).await;
        assert_eq!(site.reads.get(), 2);
    });
}

#[test]
fn a_backup_gives_way_no_longer_than_it_is_told_or_the_time_since_the_last_allows() {
    play(0, sizes(), None, async |scene| {
        let site = Site::of(&scene).await;
        let give_way = |give_way| site.settings.set(Settings { give_way, ..site.settings.get() });
        give_way(Duration::ZERO);
        assert_eq!(reads_beside_host(&scene, &site, N1).await, 2);
        give_way(Duration::from_hours(1));
        let soon = reads_beside_host(&scene, &site, N1).await;
        scene.world.sleep_ms(60_000).await;
        let later = reads_beside_host(&scene, &site, N1).await;
        assert!(soon <= 20 && later >= 40, "{soon} and {later}");
    });
}
