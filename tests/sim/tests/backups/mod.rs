//! Backup jobs while workers, nodes and the store fail (guarantee **restorable**).

mod hosts;
mod random;
mod restores;
mod schedules;
mod site;
mod standbys;
mod store;
mod trouble;

use std::time::Duration;

use ballast_block::NodeId;
use ballast_cluster::backups::Outcome;
use ballast_control::Node;
use ballast_control::backups;
use ballast_env::planted::PlantedBug;
use ballast_repository::State;
use ballast_sim::admin::CloneSource;
use ballast_sim::ballast::volume_name;
use ballast_sim::machine::Crash;
use ballast_sim::scene::{Scene, ScriptHost, play};
use ballast_worker::Settings;

use self::site::{Site, ended, job, outcome, until};
use crate::changes::image;
use crate::last_copy::only_copy;
use crate::nodes::state;
use crate::pools::writer;
use crate::snapshots::{finds, holds, must_trim, places_of, rot, write_blocks};

const N1: NodeId = NodeId(1);
const N2: NodeId = NodeId(2);

/// A volume with 600 blocks of data.
async fn begin(scene: &Scene) -> (Site, ScriptHost) {
    let (site, host) = (Site::of(scene).await, scene.host());
    host.attach(N1).await;
    write_blocks(&host, 0..600).await;
    (site, host)
}

async fn head(scene: &Scene) -> Vec<u8> {
    image(scene, N1, &format!("{}@ro", volume_name(0))).await
}

async fn grow(scene: &Scene, bytes: u64) {
    let grow = async move |node: Node| node.control().resize_volume(&volume_name(0), bytes).await;
    scene.ask(N1, grow).await.unwrap();
}

fn check_every(site: &Site, seconds: u64) {
    site.settings
        .set(Settings { check: Some(Duration::from_secs(seconds)), ..site.settings.get() });
}

async fn two_backups(scene: Scene) {
    let (site, host) = begin(&scene).await;
    let first = head(&scene).await;
    let asked = site.ask(N2).await.unwrap().unwrap();
    write_blocks(&host, 100..110).await;
    assert_eq!(ended(&scene, asked).await.progress.copied, 600);
    must_trim(&host, 300..320).await;
    grow(&scene, 8 << 20).await;
    let (second, before) = (head(&scene).await, site.blocks_read.get());
    site.back_up(&scene).await;
    assert!(site.check(&scene).await == [(1, first), (2, second)].into());
    assert_eq!(site.blocks_read.get() - before, 10);
    scene.until("no snapshot stays", || state(&scene).snapshots().count() == 0).await;

    let before = site.bucket.requests.get();
    scene.world.sleep_ms(25_000).await;
    assert_eq!(site.bucket.requests.get(), before, "an idle worker asks nothing of the store");
    site.back_up(&scene).await;
    // Seven of the requests put the label and the key again.
    assert!(site.bucket.requests.get() - before <= 19, "{}", site.bucket.requests.get() - before);
}

#[test]
fn a_backup_has_what_the_volume_held_at_its_cut_and_copies_only_changes() {
    holds(two_backups);
    finds(PlantedBug::TrimsUnlisted, "backup 2 differs from its snapshot", two_backups);
}

#[test]
fn the_check_finds_a_change_that_was_left_out_and_copies_everything() {
    play(0, only_copy(), Some(PlantedBug::TrimsUnlisted), async |scene| {
        let (site, host) = begin(&scene).await;
        check_every(&site, 1);
        site.back_up(&scene).await;
        must_trim(&host, 300..320).await;
        scene.world.sleep_ms(1_000).await;
        let made = site.back_up(&scene).await;
        assert!(
            made.progress.note.contains("differed from the volume at byte 1228800"),
            "{made:?}"
        );
        assert_eq!(site.states().await, [(1, State::Doubted), (3, State::Stored)]);
        assert!(site.check(&scene).await[&3] == head(&scene).await);
        assert_eq!(state(&scene).volumes().next().unwrap().series()[0].found.damaged, 1);
        let refused = ended(&scene, site.restore("1", "old", false).await).await;
        assert!(refused.problem.contains("may differ"), "{refused:?}");
    });
}

#[test]
fn the_check_finds_a_rotten_pack_and_the_backup_is_whole() {
    play(0, only_copy(), None, async |scene| {
        let (site, _host) = begin(&scene).await;
        check_every(&site, 100);
        site.back_up(&scene).await;
        let name = site.bucket.names("/packs/").pop().unwrap();
        let mut bytes = site.bucket.objects.borrow()[&name].to_vec();
        *bytes.last_mut().unwrap() ^= 1;
        site.bucket.objects.borrow_mut().insert(name, bytes.into());
        // It is the last in turn.
        scene.world.sleep_ms(40_000).await;
        assert_eq!(site.back_up(&scene).await.progress.copied, 0);
        scene.world.sleep_ms(61_000).await;
        assert_eq!(site.back_up(&scene).await.progress.copied, 600 % 64);
        assert_eq!(
            site.states().await,
            [(1, State::Suspect), (2, State::Suspect), (3, State::Stored)]
        );
        assert!(site.check(&scene).await[&3] == head(&scene).await);

        let failed = ended(&scene, site.restore("1", "one", false).await).await;
        assert!(outcome(&failed) == Outcome::Failed && failed.problem.contains("--skip-damaged"));
        assert!(state(&scene).volume_by_name("one").is_none());
        let skipped = ended(&scene, site.restore("1", "one", true).await).await;
        assert_eq!((outcome(&skipped), skipped.progress.lost), (Outcome::Damaged, 8));
    });
}

#[test]
fn what_a_restore_has_found_is_not_built_on() {
    play(0, only_copy(), None, async |scene| {
        let (site, _host) = begin(&scene).await;
        site.back_up(&scene).await;
        let name = site.bucket.names("/packs/").pop().unwrap();
        let zeroes = vec![0; site.bucket.objects.borrow()[&name].len()];
        site.bucket.objects.borrow_mut().insert(name, zeroes.into());
        assert_eq!(
            outcome(&ended(&scene, site.restore("1", "one", false).await).await),
            Outcome::Failed
        );
        site.back_up(&scene).await;
        assert_eq!(site.states().await, [(1, State::Suspect), (2, State::Stored)]);
        assert!(site.check(&scene).await[&2] == head(&scene).await);
    });
}

#[test]
fn a_block_that_no_replica_can_read_makes_a_backup_incomplete_until_it_is_written() {
    play(0, only_copy(), None, async |scene| {
        let (site, host) = begin(&scene).await;
        rot(&scene, &places_of(&scene, 7), &[N1]).await;
        for _ in 0..2 {
            let made = ended(&scene, site.ask(N1).await.unwrap().unwrap()).await;
            assert_eq!((outcome(&made), made.progress.lost), (Outcome::Damaged, 1), "{made:?}");
        }
        assert_eq!(state(&scene).volumes().next().unwrap().series()[0].found.good_ms, None);
        host.attach(N1).await;
        write_blocks(&host, 7..8).await;
        site.back_up(&scene).await;
        assert!(site.check(&scene).await[&3] == head(&scene).await);
    });
}

#[test]
fn another_worker_goes_on_where_one_has_died_or_is_paused() {
    let ends: [fn(&Site); 2] = [|it| it.worker(0).crash(Crash::Kill), |it| it.worker(0).stop()];
    for end in ends {
        play(0, only_copy(), None, async |scene| {
            let (site, _host) = begin(&scene).await;
            site.bucket.put_ms.set(20_000);
            let asked = site.ask(N1).await.unwrap().unwrap();
            until(&scene, "it copies", || !site.bucket.names("/packs/").is_empty()).await;
            while site.catalog().await.2.unfinished.expect("it has not ended").position < 128 {
                scene.world.sleep_ms(500).await;
            }
            end(&site);
            let before = site.blocks_read.get();
            site.bucket.put_ms.set(5);
            site.start(1);
            let made = ended(&scene, asked).await;
            assert_eq!(made.holder.unwrap().worker, "worker-1");
            assert!(site.blocks_read.get() - before < 500, "it has begun anew");
            site.start(0);
            scene.world.sleep_ms(30_000).await;
            assert!(site.check(&scene).await == [(1, head(&scene).await)].into());
        });
    }
}

#[test]
fn a_backup_whose_end_was_not_heard_is_reported_once_or_built_on() {
    play(0, only_copy(), None, async |scene| {
        let (site, host) = begin(&scene).await;
        site.back_up(&scene).await;
        let first = scene.snapshot().await;
        for cancels in [false, true] {
            write_blocks(&host, 10..20).await;
            site.drops_ends.set(true);
            let asked = site.ask(N1).await.unwrap().unwrap();
            scene.world.sleep_ms(3_000).await;
            site.worker(0).crash(Crash::Kill);
            site.drops_ends.set(false);
            if cancels {
                scene
                    .ask(N1, async move |it: Node| backups::jobs::cancel(it.control(), asked).await)
                    .await
                    .unwrap();
            }
            site.start(0);
            assert_eq!(
                ended(&scene, asked).await.end.unwrap().backup.map(|it| it.number),
                (!cancels).then_some(2)
            );
        }
        site.back_up(&scene).await;
        let all = site.check(&scene).await;
        assert!(all.len() == 4 && all[&4] == head(&scene).await);

        let (id, source) = (site.request_id(), CloneSource::Snapshot(first.name.clone()));
        let older = scene.ask(N1, async move |it: Node| {
            backups::back_up(it.control(), id, &source, "", false).await
        });
        let refused = ended(&scene, older.await.unwrap().number).await;
        assert!(refused.problem.contains("older than the volume's last backup"), "{refused:?}");
    });
}

#[test]
fn a_worker_that_may_only_read_restores_and_leaves_backups_to_others() {
    play(0, only_copy(), None, async |scene| {
        let (site, _host) = begin(&scene).await;
        site.back_up(&scene).await;
        site.worker(0).crash(Crash::Kill);
        site.settings.set(Settings { is_read_only: true, ..site.settings.get() });
        site.start(1);
        let asked = site.ask(N1).await.unwrap().unwrap();
        assert_eq!(
            outcome(&ended(&scene, site.restore("1", "again", false).await).await),
            Outcome::Done
        );
        assert_eq!(job(&scene, asked).begun_ms, None);
    });
}

#[test]
fn a_job_waits_for_its_store_and_says_so() {
    play(0, only_copy(), None, async |scene| {
        let (site, _host) = begin(&scene).await;
        site.bucket.failures.set(1_000_000);
        let asked = site.ask(N1).await.unwrap().unwrap();
        until(&scene, "it says why", || job(&scene, asked).problem.contains("the store is away"))
            .await;
        site.bucket.failures.set(0);
        let made = ended(&scene, asked).await;
        assert_eq!((outcome(&made), &*made.problem), (Outcome::Done, ""));
    });
}

#[test]
fn a_backup_after_a_recovery_has_none_of_the_lost_writes() {
    holds(async |scene: Scene| {
        let (survivor, lost) = (N1, [N2, NodeId(3)]);
        let (site, host) = (Site::of(&scene).await, writer(&scene, N2).await);
        write_blocks(&host, 0..600).await;
        site.back_up(&scene).await;
        scene.level().await;
        scene.world.sleep_ms(1_000).await;
        scene.machine(survivor).crash(Crash::Kill);
        write_blocks(&host, 10..50).await;
        assert_eq!(
            outcome(&ended(&scene, site.ask(N2).await.unwrap().unwrap()).await),
            Outcome::Done
        );
        lost.iter().for_each(|&id| scene.machine(id).crash(Crash::Kill));
        scene.recover(survivor, &lost).await.unwrap();
        scene.start_node(survivor);
        scene.until("it serves", || scene.is_ready(survivor)).await;
        // The volume has changed nothing since the backup that it knows of.
        assert!((40..=64).contains(&site.back_up(&scene).await.progress.copied));
        let all = site.check(&scene).await;
        assert!(all[&3] == all[&1] && all[&3] != all[&2]);
    });
}
