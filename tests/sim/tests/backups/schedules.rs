//! Schedules while leaders change and clocks jump.

use ballast_block::Level;
use ballast_cluster::backups::protocol::Purpose;
use ballast_cluster::backups::{Edit, Outcome, Schedule, Work, orphans, schedules};
use ballast_control::Node;
use ballast_control::backups;
use ballast_env::planted::PlantedBug;
use ballast_repository::{SeriesId, Shape, State};
use ballast_sim::ballast::{Sizes, volume_name};
use ballast_sim::machine::Crash;
use ballast_sim::scene::{Scene, play};
use ballast_worker::Settings;

use super::site::{REPOSITORY, Site, ended, outcome, until};
use super::{N1, begin, check_every};
use crate::last_copy::only_copy;
use crate::nodes::state;
use crate::snapshots::{finds, holds, places_of, rot, write_blocks};

const HOUR_MS: u64 = 3_600_000;

/// A whole hour.
const START_MS: u64 = 500_000 * HOUR_MS;

/// Sets all clocks to a minute after so many hours.
pub async fn at_hour(scene: &Scene, site: &Site, hour: u64) {
    let start_ms = START_MS + hour * HOUR_MS + 60_000 - scene.world.now_ms();
    scene.nodes().into_iter().for_each(|id| scene.machine(id).set_wall_start(start_ms));
    site.bucket.wall_start_ms.set(start_ms);
    scene.world.sleep_ms(4_000).await;
}

async fn hourly(scene: &Scene, site: &Site, schedule: Schedule) {
    at_hour(scene, site, 0).await;
    let (name, cron, zone) = ("hourly".to_owned(), "0 * * * *".to_owned(), "UTC".to_owned());
    let schedule = Schedule { name, cron, zone, ..schedule };
    let set = async move |it: Node| {
        backups::schedules::set(it.control(), schedule, &[volume_name(0)], &[]).await
    };
    scene.ask(N1, set).await.unwrap();
}

fn of_backups(keep: &str) -> Schedule {
    Schedule {
        repository: Some(REPOSITORY.to_owned()),
        keep: keep.parse().unwrap(),
        ..Schedule::default()
    }
}

/// The hours of the snapshots that users see.
fn hours(scene: &Scene) -> Vec<u64> {
    let state = state(scene);
    let all = state.volumes().next().unwrap().snapshots.oldest_first();
    all.iter()
        .filter(|it| it.is_listed())
        .map(|it| (it.created_at_ms - START_MS) / HOUR_MS)
        .collect()
}

async fn clocks_jump(scene: Scene) {
    let (site, _host) = begin(&scene).await;
    site.worker(0).crash(Crash::Kill);
    hourly(&scene, &site, Schedule { keep: "last=3".parse().unwrap(), ..Schedule::default() })
        .await;
    at_hour(&scene, &site, 1).await;
    for id in scene.nodes() {
        scene.machine(id).crash(Crash::PowerLoss);
        scene.world.sleep_ms(4_000).await;
        scene.heal();
        scene.until("it serves", || scene.is_ready(id)).await;
    }
    for hour in [0, 1] {
        at_hour(&scene, &site, hour).await;
    }
    assert_eq!(hours(&scene), [1], "a time has fired twice");
    at_hour(&scene, &site, 5).await;
    assert_eq!(hours(&scene), [1, 5], "missed times are made up once");
    // A clock that was wrong by a year must not stop it for a year.
    for hour in [9_000, 6, 7, 8] {
        at_hour(&scene, &site, hour).await;
    }
    assert_eq!(hours(&scene), [9_000, 7, 8]);
}

#[test]
fn a_time_fires_once_whoever_leads_and_whatever_the_clocks_say() {
    holds(clocks_jump);
    finds(PlantedBug::MissedTimesAllFire, "made up once", clocks_jump);
}

#[test]
fn retention_counts_only_good_backups_and_frees_the_rest_a_day_later() {
    play(0, only_copy(), None, async |scene| {
        let (site, host) = begin(&scene).await;
        site.back_up(&scene).await;
        hourly(&scene, &site, of_backups("last=2")).await;
        for hour in 1..=3 {
            at_hour(&scene, &site, hour).await;
        }
        let kept = async || {
            let all = site.states().await.into_iter();
            Vec::from_iter(all.filter(|it| it.1 != State::Deleted).map(|it| it.0))
        };
        assert_eq!(kept().await, [1, 3, 4], "a user's own stays");

        write_blocks(&host, 700..701).await;
        rot(&scene, &places_of(&scene, 700), &[N1]).await;
        for hour in 4..=7 {
            at_hour(&scene, &site, hour).await;
        }
        assert_eq!(kept().await, [1, 3, 4, 5, 6, 7, 8], "failures count");
        assert_eq!(schedules::overdue(&state(&scene), START_MS + 7 * HOUR_MS).len(), 1);

        host.attach(N1).await;
        write_blocks(&host, 700..701).await;
        for hour in 8..=9 {
            at_hour(&scene, &site, hour).await;
        }
        assert_eq!(kept().await, [1, 9, 10]);
        assert!(schedules::overdue(&state(&scene), START_MS + 10 * HOUR_MS).is_empty());

        // Without a schedule the series is idle, and gets a job of its own.
        scene
            .ask(N1, async |it: Node| backups::schedules::delete(it.control(), "hourly").await)
            .await
            .unwrap();
        at_hour(&scene, &site, 40).await;
        let is_check = |it: &ballast_cluster::backups::Job| {
            matches!(it.work, Work::Check(_)) && it.end.is_some()
        };
        until(&scene, "it is checked", || state(&scene).backups().jobs().any(is_check)).await;
        assert_eq!(site.states().await, [1, 9, 10].map(|it| (it, State::Stored)));
    });
}

#[test]
fn a_damaged_pack_costs_no_backup_that_the_schedule_would_keep() {
    play(0, only_copy(), None, async |scene| {
        let (site, _host) = begin(&scene).await;
        hourly(&scene, &site, of_backups("daily=7")).await;
        for hour in [24, 48] {
            at_hour(&scene, &site, hour).await;
        }
        let name = site.bucket.names("/packs/").pop().unwrap();
        site.bucket.objects.borrow_mut().remove(&name);
        for hour in [49, 73, 74] {
            at_hour(&scene, &site, hour).await;
        }
        let states =
            [(1, State::Suspect), (3, State::Stored), (4, State::Deleted), (5, State::Stored)];
        assert_eq!(site.states().await, states);
        let restored = ended(&scene, site.restore("3", "again", false).await).await;
        assert_eq!(outcome(&restored), Outcome::Done);
    });
}

#[test]
fn a_large_series_is_searched_only_for_packs_that_an_expiring_backup_does_without() {
    play(0, only_copy(), None, async |scene| {
        let (site, host) = begin(&scene).await;
        write_blocks(&host, 600..1_010).await;
        let shape = Shape { pack_blocks: 1, frame_blocks: 1, depth: 8 };
        site.settings.set(Settings { shape, ..site.settings.get() });
        hourly(&scene, &site, of_backups("last=2")).await;
        let run = async |hour| {
            let before = site.bucket.requests.get();
            at_hour(&scene, &site, hour).await;
            until(&scene, "it ends", || state(&scene).backups().open().count() == 0).await;
            site.bucket.requests.get() - before
        };
        run(1).await;
        run(2).await;
        let shared = site.bucket.names("/packs/").remove(0);
        let bytes = site.bucket.objects.borrow_mut().remove(&shared).unwrap();
        assert!(run(3).await <= 19, "seven of them put the label and the key again");
        assert_eq!(site.states().await[2], (3, State::Stored), "all packs were listed");
        site.bucket.objects.borrow_mut().insert(shared, bytes);

        // One pack is asked for by its name; for more, all are listed.
        for (hour, blocks) in [(4, 7..8), (10, 20..25)] {
            write_blocks(&host, blocks).await;
            run(hour).await;
            let added = site.bucket.names("/packs/").pop().unwrap();
            site.bucket.objects.borrow_mut().remove(&added);
            run(hour + 1).await;
            let states = site.states().await;
            let newest = Vec::from_iter(states.iter().rev().take(3).map(|it| it.1));
            assert_eq!(newest, [State::Stored, State::Suspect, State::Stored]);
            run(hour + 2).await;
            run(hour + 3).await;
        }
    });
}

#[test]
fn without_a_worker_a_backup_is_overdue_and_holds_no_snapshot() {
    play(0, only_copy(), None, async |scene| {
        let (site, _host) = begin(&scene).await;
        hourly(&scene, &site, of_backups("daily=7")).await;
        site.worker(0).crash(Crash::Kill);
        for (hour, overdue) in [(1, 0), (2, 0), (3, 1)] {
            at_hour(&scene, &site, hour).await;
            assert_eq!(
                schedules::overdue(&state(&scene), START_MS + hour * HOUR_MS).len(),
                overdue
            );
        }
        assert_eq!(
            (state(&scene).backups().open().count(), state(&scene).snapshots().count()),
            (1, 0)
        );
        let (asked_ms, list) = (scene.world.now_ms(), async |it: Node| {
            backups::look_up(it.control(), "", Purpose::List, None).await
        });
        assert!(scene.ask(N1, list).await.unwrap_err().to_string().contains("no backup worker"));
        assert!(scene.world.now_ms() - asked_ms <= 5_100);
        // Its cut is older than that of the schedule's job, so it goes first.
        site.ask(N1).await.unwrap().unwrap();
        site.start(0);
        until(&scene, "both end", || state(&scene).backups().open().count() == 0).await;
        assert!(state(&scene).backups().jobs().all(|it| outcome(it) == Outcome::Done));
        assert!(schedules::overdue(&state(&scene), START_MS + 3 * HOUR_MS).is_empty());
    });
}

#[test]
fn a_restore_test_finds_a_backup_that_differs() {
    for planted in [None, Some(PlantedBug::TrimsUnlisted)] {
        play(0, only_copy(), planted, async |scene| {
            let (site, host) = begin(&scene).await;
            hourly(&scene, &site, Schedule { test_seconds: Some(5_000), ..of_backups("last=9") })
                .await;
            let mut tests = Vec::new();
            for hour in 1..=3 {
                at_hour(&scene, &site, hour).await;
                let is_tidy =
                    || state(&scene).volumes().count() + state(&scene).snapshots().count() == 1;
                scene.until("the scratch volume goes", is_tidy).await;
                tests.push(
                    state(&scene).volumes().next().unwrap().series()[0].test.clone().unwrap(),
                );
                until(&scene, "all jobs end", || state(&scene).backups().open().count() == 0).await;
                crate::snapshots::must_trim(&host, 20..30).await;
            }
            assert!(tests[0].problem.is_empty() && tests[0] == tests[1] && tests[1] != tests[2]);
            assert_eq!(
                tests[2].problem.contains("differs from the snapshot"),
                planted.is_some(),
                "{tests:?}"
            );
            at_hour(&scene, &site, 4).await;
            let older = if planted.is_some() { State::Doubted } else { State::Stored };
            assert_eq!(
                site.states().await,
                [(1, older), (2, older), (3, older), (4, State::Stored)]
            );
            site.check(&scene).await;
        });
    }
}

#[test]
fn retention_counts_no_backup_of_a_group_that_lacks_one() {
    let sizes = ballast_sim::ballast::Sizes { volumes: 2, ..crate::snapshots::sizes() };
    play(0, sizes, None, async |scene| {
        let (site, _host) = begin(&scene).await;
        let together = Some(Default::default());
        hourly(&scene, &site, Schedule { together, is_for_all: true, ..of_backups("last=2") })
            .await;
        let kept = async || {
            let all = site.states().await.into_iter();
            Vec::from_iter(all.filter(|it| it.1 != State::Deleted).map(|it| it.0))
        };
        for hour in 1..=2 {
            at_hour(&scene, &site, hour).await;
        }
        let watched = site.catalog().await.1;
        for hour in 3..=5 {
            site.worker(0).crash(Crash::Kill);
            at_hour(&scene, &site, hour).await;
            let open = Vec::from_iter(state(&scene).backups().open().cloned());
            let other = open.iter().find(|it| it.series.uuid() != watched.0).unwrap().number;
            let cancel = async move |it: Node| backups::jobs::cancel(it.control(), other).await;
            scene.ask(N1, cancel).await.unwrap();
            site.start(0);
            until(&scene, "one is made", || state(&scene).backups().open().count() == 0).await;
        }
        assert_eq!(kept().await, [1, 2, 4, 5], "a whole group was displaced");
        for hour in 6..=8 {
            at_hour(&scene, &site, hour).await;
        }
        assert_eq!(kept().await, [6, 7, 8]);
    });
}

async fn delete(scene: &Scene, site: &Site, named: String) {
    let id = site.request_id();
    let edit = async move |it: Node| {
        backups::edit(it.control(), id, &named, Edit::DeleteAtOnce, false).await
    };
    let job = scene.ask(N1, edit).await.unwrap();
    assert_eq!(outcome(&ended(scene, job.number).await), Outcome::Done);
}

#[test]
fn a_group_that_has_lost_a_backup_displaces_no_whole_one() {
    play(0, Sizes { volumes: 2, ..only_copy() }, None, async |scene| {
        let site = Site::of(&scene).await;
        let schedule = Schedule { together: Some(Default::default()), ..of_backups("last=2") };
        hourly(&scene, &site, Schedule { is_for_all: true, ..schedule }).await;
        let run = async |hour| {
            at_hour(&scene, &site, hour).await;
            scene.until("it is backed up", || state(&scene).backups().open().count() == 0).await;
        };
        let kept = async |volume| {
            let series = SeriesId(state(&scene).volume_by_name(&volume_name(volume)).unwrap().id.0);
            let catalog = site.catalog().await.0.newest_catalog(series).await.unwrap().catalog;
            Vec::from_iter(
                catalog.states().filter(|it| it.1 == State::Stored).map(|it| it.0.number),
            )
        };
        for hour in 1..=3 {
            run(hour).await;
        }
        for number in [2, 3] {
            delete(&scene, &site, format!("{REPOSITORY}/{}@{number}", volume_name(1))).await;
        }
        run(4).await;
        assert_eq!([kept(0).await, kept(1).await], [vec![1, 3, 4], vec![1, 4]]);
        for hour in 5..=6 {
            run(hour).await;
        }
        assert_eq!([kept(0).await, kept(1).await], [[4, 5, 6]; 2]);

        // Without the other volume's catalog, nobody can tell which groups are whole.
        let other = state(&scene).volume_by_name(&volume_name(1)).unwrap().id;
        site.bucket.archived.borrow_mut().extend(site.bucket.names(&format!("{other}/catalogs")));
        at_hour(&scene, &site, 7).await;
        scene.until("one is backed up", || state(&scene).backups().open().count() == 1).await;
        assert_eq!(kept(0).await, [4, 5, 6, 7]);
    });
}

#[test]
fn the_backups_of_a_volume_that_was_deleted_below_level_7_are_found_and_checked() {
    play(0, Sizes { level_max: Level(6), ..only_copy() }, None, async |scene| {
        let (site, _host) = begin(&scene).await;
        check_every(&site, 1);
        at_hour(&scene, &site, 0).await;
        let series = site.back_up(&scene).await.series;
        let remove = async |it: Node| it.control().delete_volume(&volume_name(0)).await;
        assert_eq!(scene.ask(N1, remove).await, Ok(true));
        scene.until("its record is gone", || state(&scene).volumes().count() == 0).await;
        let name = site.bucket.names("/packs/").pop().unwrap();
        let mut bytes = site.bucket.objects.borrow()[&name].to_vec();
        *bytes.last_mut().unwrap() ^= 1;
        site.bucket.objects.borrow_mut().insert(name, bytes.into());
        let checked = || {
            let state = state(&scene);
            Vec::from_iter(orphans::checked(&state).map(|it| (it.2.id, it.2.found.damaged)))
        };
        scene.world.sleep_ms(70_000).await;
        assert_eq!(checked(), []);
        scene.ballast.set_level_max(Level::NEWEST);
        for id in scene.nodes() {
            scene.machine(id).crash(Crash::Kill);
            scene.start_node(id);
        }
        scene.until("all serve", || scene.nodes().iter().all(|it| scene.is_ready(*it))).await;
        let raise = async |it: Node| it.admin().raise_level(&Default::default()).await;
        scene.ask(N1, raise).await.unwrap();
        scene.until_within(200_000, "the damage is found", || checked() == [(series, 1)]).await;
    });
}

#[test]
fn the_backups_of_a_deleted_volume_are_checked_until_the_last_is_deleted() {
    play(0, only_copy(), None, async |scene| {
        let (site, _host) = begin(&scene).await;
        check_every(&site, 1);
        at_hour(&scene, &site, 0).await;
        let series = site.back_up(&scene).await.series.uuid();
        let remove = async |it: Node| it.control().delete_volume(&volume_name(0)).await;
        assert_eq!(scene.ask(N1, remove).await, Ok(true));
        scene.until("its record is gone", || state(&scene).volumes().count() == 0).await;
        let name = site.bucket.names("/packs/").pop().unwrap();
        let mut bytes = site.bucket.objects.borrow()[&name].to_vec();
        *bytes.last_mut().unwrap() ^= 1;
        site.bucket.objects.borrow_mut().insert(name, bytes.into());
        let damaged_after = async |hour| {
            at_hour(&scene, &site, hour).await;
            scene.world.sleep_ms(90_000).await;
            Vec::from_iter(orphans::of_no_live_volume(&state(&scene)).map(|it| it.2.found.damaged))
        };
        assert_eq!(damaged_after(26).await, [1]);
        assert_eq!(site.states().await, [(1, State::Suspect)]);
        delete(&scene, &site, format!("{REPOSITORY}/{series}@all")).await;
        assert_eq!(damaged_after(52).await, [0_u32; 0]);
    });
}
