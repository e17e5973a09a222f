//! A store that hangs, archives and loses objects, pools that fill, and space that deleted backups
//! give back.

use ballast_api::{rpc, v1 as api};
use ballast_cluster::backups::protocol::Purpose;
use ballast_cluster::backups::{Edit, Outcome, orphans};
use ballast_control::{Node, backups};
use ballast_repository::State;
use ballast_sim::admin::{CloneSource, volume_near};
use ballast_sim::ballast::{Sizes, volume_name};
use ballast_sim::machine::Crash;
use ballast_sim::scene::{Scene, play};

use super::schedules::at_hour;
use super::site::{REPOSITORY, Site, ended, job, outcome, until};
use super::{N1, begin, check_every, head};
use crate::changes::image;
use crate::last_copy::only_copy;
use crate::nodes::state;
use crate::snapshots::write_blocks;

/// The message of the status's reason with that code.
async fn degraded(scene: &Scene, code: &str) -> Option<String> {
    let status = scene.serve::<rpc::GetStatus>(N1, Default::default()).await.unwrap();
    let reason = status.reasons.into_iter().find(|reason| reason.code == code)?;
    assert_eq!(reason.severity(), api::ClusterHealth::Degraded);
    Some(reason.message)
}

/// Returns the job's note.
async fn delete(scene: &Scene, site: &Site, which: String, edit: Edit) -> String {
    let (id, named) = (site.request_id(), format!("{REPOSITORY}/{which}"));
    let ask = async move |node: Node| backups::edit(node.control(), id, &named, edit, true).await;
    let done = ended(scene, scene.ask(N1, ask).await.unwrap().number).await;
    assert_eq!(outcome(&done), Outcome::Done, "{done:?}");
    done.progress.note
}

async fn delete_volume(scene: &Scene) {
    let remove = async |node: Node| node.control().delete_volume(&volume_name(0)).await;
    assert_eq!(scene.ask(N1, remove).await, Ok(true));
    scene.until("its record is gone", || state(scene).volumes().count() == 0).await;
}

/// Moves the clocks, and gives the checks that are due then their time.
async fn later(scene: &Scene, site: &Site, hour: u64) {
    at_hour(scene, site, hour).await;
    scene.world.sleep_ms(90_000).await;
}

#[test]
fn a_store_that_hangs_degrades_the_status_and_delays_its_job() {
    play(0, only_copy(), None, async |scene| {
        let (site, _host) = begin(&scene).await;
        site.bucket.hangs.set(true);
        let asked = site.ask(N1).await.unwrap().unwrap();
        scene.world.sleep_ms(20_000).await;
        assert_eq!(degraded(&scene, "job-failing").await, None);
        scene.world.sleep_ms(20_000).await;
        assert!(degraded(&scene, "job-failing").await.unwrap().contains("the store hangs"));
        site.bucket.hangs.set(false);
        assert_eq!(outcome(&ended(&scene, asked).await), Outcome::Done);
        assert_eq!(degraded(&scene, "job-failing").await, None);
        assert!(site.check(&scene).await[&1] == head(&scene).await);
    });
}

#[test]
fn a_backup_copies_what_is_archived_and_the_status_names_the_remedy() {
    play(0, only_copy(), None, async |scene| {
        let (site, host) = begin(&scene).await;
        site.back_up(&scene).await;
        let first = head(&scene).await;
        site.bucket.archived.borrow_mut().insert(site.bucket.names("/packs/").remove(0));
        write_blocks(&host, 100..101).await;
        assert_eq!(site.back_up(&scene).await.progress.copied, 65);
        assert_eq!(site.states().await, [(1, State::Archived), (2, State::Stored)]);
        assert!(site.check(&scene).await[&2] == head(&scene).await);
        assert!(degraded(&scene, "backup-damaged").await.unwrap().contains("are archived"));
        let restore = site.restore("1", "one", false).await;
        until(&scene, "it waits", || job(&scene, restore).problem.contains("is archived")).await;
        site.bucket.archived.take();
        assert_eq!(outcome(&ended(&scene, restore).await), Outcome::Done);
        assert!(image(&scene, N1, "one").await == first);
    });
}

#[test]
fn a_pack_whose_reads_keep_failing_delays_new_backups_by_ten_minutes() {
    play(0, only_copy(), None, async |scene| {
        let (site, _host) = begin(&scene).await;
        check_every(&site, 1);
        site.back_up(&scene).await;
        site.bucket.failing.borrow_mut().insert(site.bucket.names("/packs/").remove(0));
        scene.world.sleep_ms(2_000).await;
        let asked = site.ask(N1).await.unwrap().unwrap();
        scene.world.sleep_ms(500_000).await;
        assert!(degraded(&scene, "job-failing").await.is_some());
        assert_eq!(ended(&scene, asked).await.progress.copied, 64);
        assert_eq!(site.states().await, [(1, State::Suspect), (2, State::Stored)]);
        assert!(site.check(&scene).await[&2] == head(&scene).await);
    });
}

#[test]
fn a_name_never_means_an_older_series_because_the_newer_cannot_be_read() {
    play(0, only_copy(), None, async |scene| {
        let (site, _host) = begin(&scene).await;
        site.back_up(&scene).await;
        let (id, source) = (site.request_id(), CloneSource::Volume(volume_name(0)));
        let anew =
            async move |node: Node| backups::back_up(node.control(), id, &source, "", true).await;
        let newer = ended(&scene, scene.ask(N1, anew).await.unwrap().number).await.series;
        site.bucket.archived.borrow_mut().extend(site.bucket.names(&format!("{newer}/catalogs")));
        let find = async |node: Node| {
            let named = format!("{REPOSITORY}/{}@latest", volume_name(0));
            backups::look_up(node.control(), &named, Purpose::Restore, None).await
        };
        assert!(scene.ask(N1, find).await.unwrap_err().to_string().contains("is archived"));
    });
}

#[test]
fn the_daily_check_reports_what_the_store_has_lost() {
    for (deletes_volume, lost, words) in [
        (false, "/packs/", "packs are missing from the store (10)"),
        (false, "/catalogs/", "no catalog of these backups is readable"),
        (true, "series/", "are missing from the store"),
    ] {
        play(0, only_copy(), None, async |scene| {
            let (site, _host) = begin(&scene).await;
            at_hour(&scene, &site, 0).await;
            let series = site.back_up(&scene).await.series;
            if deletes_volume {
                delete_volume(&scene).await;
            }
            site.bucket.objects.borrow_mut().retain(|name, _| !name.contains(lost));
            for hour in [26, 52] {
                later(&scene, &site, hour).await;
                let message = degraded(&scene, "backup-damaged").await.unwrap();
                assert!(message.contains(words), "{message}");
            }
            if deletes_volume {
                delete(&scene, &site, format!("{series}@all"), Edit::Delete).await;
                assert_eq!(degraded(&scene, "backup-damaged").await, None);
            }
        });
    }
}

#[test]
fn the_deleted_backups_of_a_deleted_volume_are_freed_after_a_day() {
    play(0, only_copy(), None, async |scene| {
        let (site, host) = begin(&scene).await;
        at_hour(&scene, &site, 0).await;
        let series = site.back_up(&scene).await.series;
        let first = site.bucket.names("/packs/");
        write_blocks(&host, 0..600).await;
        site.back_up(&scene).await;
        delete_volume(&scene).await;
        let note = delete(&scene, &site, format!("{series}@2"), Edit::Delete).await;
        assert!(note.contains("Freed 0 B. Another ") && note.ends_with("after 24 h."), "{note}");
        // A job in between does not put the time off.
        at_hour(&scene, &site, 20).await;
        delete(&scene, &site, format!("{series}@1"), Edit::Delete).await;
        later(&scene, &site, 26).await;
        assert_eq!(site.bucket.names("/packs/"), first);
        later(&scene, &site, 46).await;
        assert_eq!(site.bucket.names("/packs/"), [""; 0]);
        assert_eq!(orphans::checked(&state(&scene)).count(), 0);
    });
}

#[test]
fn the_packs_of_a_first_backup_that_was_cancelled_are_freed() {
    for deletes_volume in [false, true] {
        play(0, only_copy(), None, async |scene| {
            let (site, _host) = begin(&scene).await;
            at_hour(&scene, &site, 0).await;
            site.bucket.put_ms.set(20_000);
            let asked = site.ask(N1).await.unwrap().unwrap();
            until(&scene, "it copies", || site.bucket.names("/packs/").len() > 5).await;
            site.worker(0).crash(Crash::Kill);
            let cancel = async move |node: Node| backups::jobs::cancel(node.control(), asked).await;
            scene.ask(N1, cancel).await.unwrap();
            // The last put takes effect after its sender's death.
            scene.world.sleep_ms(20_000).await;
            site.bucket.put_ms.set(5);
            site.start(0);
            if deletes_volume {
                delete_volume(&scene).await;
            }
            later(&scene, &site, 26).await;
            assert_eq!(site.bucket.names("/packs/"), [""; 0]);
        });
    }
}

#[test]
fn after_the_newest_backup_is_deleted_at_once_the_next_copies_everything() {
    play(0, only_copy(), None, async |scene| {
        let (site, host) = begin(&scene).await;
        site.back_up(&scene).await;
        let first = site.bucket.names("/packs/");
        write_blocks(&host, 0..300).await;
        site.back_up(&scene).await;
        let which = || format!("{}@2", volume_name(0));
        let note = delete(&scene, &site, which(), Edit::Delete).await;
        assert!(note.contains("stay until the next backup"), "{note}");
        delete(&scene, &site, which(), Edit::DeleteAtOnce).await;
        assert_eq!(site.bucket.names("/packs/"), first);
        assert_eq!(site.back_up(&scene).await.progress.copied, 600);
        assert_eq!(ended(&scene, site.restore("3", "again", false).await).await.problem, "");
        assert!(image(&scene, N1, "again").await == head(&scene).await);
    });
}

#[test]
fn a_restore_takes_no_room_that_running_volumes_need() {
    const BLOCKS: u64 = 8_192;
    let sizes = Sizes { pool_bytes: 192 << 20, volume_blocks: 4 * BLOCKS, ..only_copy() };
    play(0, sizes, None, async |scene| {
        let (site, host) = (Site::of(&scene).await, scene.host());
        host.attach(N1).await;
        write_blocks(&host, 0..BLOCKS).await;
        site.back_up(&scene).await;
        let used = || {
            let space = state(&scene).pools().next().unwrap().space;
            space.used_bytes * 100 / space.capacity_bytes
        };
        site.bucket.get_ms.set(200);
        let restore = site.restore("1", "again", false).await;
        site.worker(0).stop();
        let mut written = BLOCKS;
        while used() < 88 {
            write_blocks(&host, written..written + 256).await;
            written += 256;
            scene.world.sleep_ms(1_500).await;
        }
        site.start(0);
        until(&scene, "it waits", || job(&scene, restore).problem.contains("over 88%")).await;
        assert!(used() < 93 && degraded(&scene, "job-failing").await.is_some());
        write_blocks(&host, written..written + 256).await;

        let request = api::RestoreBackupRequest {
            request_id: site.request_id().to_string(),
            backup: format!("{REPOSITORY}/{}@1", volume_name(0)),
            volume: Some(volume_near("third", 0, 1, &[])),
            ..Default::default()
        };
        let another =
            async move |node: Node| backups::restores::restore(node.control(), &request).await;
        let refusal = scene.ask(N1, another).await.unwrap_err().to_string();
        assert!(refusal.contains("the backup has 32 MiB of data"), "{refusal}");
    });
}
