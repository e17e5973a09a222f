//! What a backup copies, and what deleting frees, in scripted cases.

use ballast_block::{ClusterId, VolumeId};
use ballast_repository::limits::{COMMIT_EVERY_MS, DAY_MS, HIDDEN_MS};
use ballast_repository::{
    Changes, Error, Finished, Origin, Owner, Piece, Source, Terms, Writer, back_up,
};

use crate::volume::{SMALL, Snapshot, Volume, catalog, change, writer};
use crate::world::{World, now};

#[test]
fn a_backup_copies_only_what_has_changed_and_an_unchanged_one_reads_no_pack() {
    let (world, repository) = World::with_repository(1);
    let mut volume = Volume::full(800);
    assert_eq!(volume.back_up(&world, &repository).0.read, 800);
    volume.write(5..7);
    volume.trim(20..23);
    volume.resize(900);
    let (snapshot, _) = volume.back_up(&world, &repository);
    assert_eq!((snapshot.read, snapshot.lost(&repository)), (2, vec![]));

    world.requests.set(0);
    let (snapshot, backup) = volume.back_up(&world, &repository);
    // Seven of the requests put the label and the key again.
    assert_eq!((snapshot.read, backup.uploaded, world.requests.get()), (0, 0, 15));
}

#[test]
fn after_a_lost_report_what_that_backup_changed_is_copied_too() {
    let (world, repository) = World::with_repository(1);
    let mut volume = Volume::full(80);
    volume.back_up(&world, &repository);
    // The volume is recovered to before the backup that follows.
    let mut recovered = volume.clone();
    volume.write(3..4);
    volume.trim(9..10);
    volume.back_up(&world, &repository);
    let (snapshot, _) = recovered.back_up(&world, &repository);
    assert_eq!((snapshot.read, snapshot.lost(&repository)), (2, vec![]));
}

#[test]
fn an_unreadable_block_is_tried_again_until_it_is_read() {
    let (world, repository) = World::with_repository(1);
    let mut volume = Volume::full(20);
    volume.unreadable.insert(4);
    for _ in 0..2 {
        let (snapshot, backup) = volume.back_up(&world, &repository);
        assert_eq!((backup.unreadable, snapshot.lost(&repository)), (1, vec![4]));
    }
    volume.unreadable.clear();
    let (snapshot, backup) = volume.back_up(&world, &repository);
    assert_eq!((snapshot.read, backup.unreadable, snapshot.lost(&repository)), (1, 0, vec![]));
}

#[test]
fn a_pack_stays_while_it_has_the_last_copy_of_a_block() {
    let (world, repository) = World::with_repository(1);
    let mut volume = Volume::full(8);
    volume.back_up(&world, &repository);
    volume.write(0..6);
    volume.back_up(&world, &repository);
    volume.unreadable.insert(7);
    let (snapshot, backup) = volume.back_up(&world, &repository);
    assert_eq!((snapshot.read, backup.unreadable, snapshot.lost(&repository)), (1, 0, vec![]));
    volume.unreadable.clear();
    world.pass(DAY_MS);
    let (snapshot, backup) = volume.back_up(&world, &repository);
    assert_eq!(snapshot.lost(&repository), []);
    assert_eq!(catalog(&repository).packs[0].dropped, Some(backup.number));
}

#[test]
fn few_packs_span_one_block() {
    let (world, repository) = World::with_repository(1);
    let mut volume = Volume::full(400);
    for round in 0..40 {
        volume.write(round * 4..round * 4 + 1);
        volume.write(399 - round * 4..400 - round * 4);
        let (snapshot, backup) = volume.back_up(&world, &repository);
        let catalog = catalog(&repository);
        let spanning = catalog.packs_of(backup.number).filter(|pack| pack.span().contains(&200));
        assert!(spanning.count() <= SMALL.depth, "round {round}");
        assert_eq!(snapshot.lost(&repository), []);
    }
}

/// Takes a minute for each piece, and fails from a block on.
struct Dying<'a>(&'a World, Snapshot, u64);

impl Source for Dying<'_> {
    async fn changes(&mut self, from: u64) -> Result<Changes, Error> {
        self.1.changes(from).await
    }

    async fn read(&mut self, blocks: std::ops::Range<u64>) -> Result<Piece, Error> {
        self.0.pass(COMMIT_EVERY_MS);
        match blocks.start < self.2 {
            true => self.1.read(blocks).await,
            false => Err(Error::Source("it is gone".to_owned())),
        }
    }
}

#[test]
fn only_the_same_job_goes_on_where_it_was_killed() {
    for (is_same_job, read) in [(true, 15), (false, 100)] {
        let (world, repository) = World::with_repository(1);
        let mut volume = Volume::full(100);
        let mut snapshot = volume.snapshot(&world, SMALL);
        let mut killed = writer(&repository, Terms::default()).unwrap();
        let mut source = Dying(&world, snapshot.clone(), 85);
        assert!(now(back_up(&mut killed, &snapshot.request, &mut source)).is_err());
        assert_eq!(catalog(&repository).backups, []);
        assert_eq!(world.names("/catalogs/").len(), 3, "its claim and its last two");
        if !is_same_job {
            volume.write(0..1);
            snapshot = volume.snapshot(&world, SMALL);
        }
        now(snapshot.back_up(&repository, Terms::default())).unwrap();
        assert_eq!((snapshot.read, snapshot.lost(&repository)), (read, vec![]));
    }
}

#[test]
fn a_backup_of_few_changes_keeps_its_progress_too() {
    let (world, repository) = World::with_repository(1);
    let mut volume = Volume::full(100);
    volume.back_up(&world, &repository);
    [10, 50, 90].into_iter().for_each(|block| volume.write(block..block + 1));
    let mut snapshot = volume.snapshot(&world, SMALL);
    let mut killed = writer(&repository, Terms::default()).unwrap();
    let mut source = Dying(&world, snapshot.clone(), 85);
    assert!(now(back_up(&mut killed, &snapshot.request, &mut source)).is_err());
    now(snapshot.back_up(&repository, Terms::default())).unwrap();
    assert_eq!((snapshot.read, snapshot.lost(&repository)), (1, vec![]));
}

#[test]
fn packs_that_a_smaller_size_cuts_off_are_dropped() {
    let (world, repository) = World::with_repository(1);
    let mut volume = Volume::full(8);
    for size in [80, 8, 80, 8] {
        volume.resize(size);
        volume.write(8..size);
        volume.back_up(&world, &repository);
    }
    assert_eq!(catalog(&repository).packs_of(4).count(), 1);
}

#[test]
fn a_deleted_backup_can_come_back_for_a_day_and_then_frees_only_its_own_packs() {
    let (world, repository) = World::with_repository(1);
    let mut volume = Volume::full(16);
    let (first, _) = volume.back_up(&world, &repository);
    volume.write(0..8);
    let (second, _) = volume.back_up(&world, &repository);
    change(&repository, |writer| (1..=2).for_each(|number| writer.delete(number, false).unwrap()));
    world.pass(HIDDEN_MS - 1);
    change(&repository, |writer| writer.undelete(2).unwrap());
    assert_eq!((first.lost(&repository), world.names("/packs/").len()), (vec![], 3));

    world.pass(1);
    change(&repository, |_| ());
    assert_eq!(catalog(&repository).backups.len(), 1);
    assert_eq!((second.lost(&repository), world.names("/packs/").len()), (vec![], 2));
    change(&repository, |writer| writer.delete(2, true).unwrap());
    assert_eq!(world.names("/packs/"), [""; 0]);
    assert_eq!(volume.back_up(&world, &repository).1.number, 3);
}

#[test]
fn the_newest_backup_is_freed_at_once_or_when_the_series_is_abandoned() {
    for is_at_once in [true, false] {
        let (world, repository) = World::with_repository(1);
        let mut volume = Volume::full(16);
        let (first, _) = volume.back_up(&world, &repository);
        let packs = world.names("/packs/");
        volume.write(0..8);
        let (_, second) = volume.back_up(&world, &repository);
        let finish = |change: &dyn Fn(&mut Writer)| {
            let mut writer = writer(&repository, Terms::default()).unwrap();
            change(&mut writer);
            let Finished { freed_bytes, deferred, .. } = now(writer.finish()).unwrap();
            (freed_bytes, deferred.bytes, deferred.after_ms, deferred.base_bytes)
        };
        assert_eq!(
            finish(&|writer| writer.delete(2, false).unwrap()),
            (0, 0, None, second.uploaded)
        );
        let freed = if is_at_once {
            finish(&|writer| writer.delete(2, true).unwrap())
        } else {
            let due = Some((HIDDEN_MS, HIDDEN_MS));
            assert_eq!(finish(&Writer::abandon), (0, second.uploaded, due, 0));
            world.pass(HIDDEN_MS);
            finish(&Writer::abandon)
        };
        assert_eq!(freed, (second.uploaded, 0, None, 0));
        assert_eq!((world.names("/packs/"), first.lost(&repository)), (packs, vec![]));
        let (third, backup) = volume.back_up(&world, &repository);
        assert_eq!((backup.number, third.read, third.lost(&repository)), (3, 16, vec![]));
        assert_eq!(first.lost(&repository), []);
    }
}

#[test]
fn a_backup_does_not_keep_overwritten_data_for_the_holes_beside_it() {
    let (world, repository) = World::with_repository(1);
    let mut volume = Volume::default();
    volume.resize(40);
    volume.write(10..15);
    volume.back_up(&world, &repository);
    let first = world.names("/packs/");
    volume.write(10..15);
    let (second, _) = volume.back_up(&world, &repository);
    change(&repository, |writer| writer.delete(1, true).unwrap());
    assert!(world.names("/packs/").iter().all(|name| !first.contains(name)));
    assert_eq!(second.lost(&repository), []);
}

#[test]
fn a_catalog_knows_how_much_a_restore_or_an_update_writes() {
    let (world, repository) = World::with_repository(1);
    let mut volume = Volume::full(40);
    volume.resize(400);
    volume.back_up(&world, &repository);
    volume.trim(0..30);
    volume.write(50..53);
    volume.back_up(&world, &repository);
    let catalog = catalog(&repository);
    let blocks =
        |(nth, since)| catalog.bytes_to_write(&catalog.backups[nth], since).unwrap() / 4096;
    assert_eq!([(0, None), (1, None), (1, Some(1))].map(blocks), [40, 13, 3]);
}

#[test]
fn a_schedule_of_the_same_name_owns_no_backup_of_another_cluster() {
    let (world, repository) = World::with_repository(1);
    let [one, other] = [1, 2].map(|byte| ClusterId::from_bytes([byte; 16]));
    let back_up_twice = |cluster| {
        let owner = Owner::Volume(cluster, VolumeId::from_bytes([2; 16]));
        for _ in 0..2 {
            let mut snapshot = Volume::full(4).snapshot(&world, SMALL);
            snapshot.request.origin =
                Some(Origin { schedule: "often".into(), ..Origin::default() });
            let terms = Terms { owner, takes_over: true, ..Terms::default() };
            now(snapshot.back_up(&repository, terms)).unwrap();
        }
        let origins = catalog(&repository).backups.into_iter().filter_map(|backup| backup.origin);
        Vec::from_iter(origins.map(|origin| origin.schedule))
    };
    back_up_twice(one);
    assert_eq!(back_up_twice(other), [&format!("often@{one}"), "", "often", "often"]);
    assert_eq!(back_up_twice(one), ["often", "", &format!("often@{other}"), "", "often", "often"]);
}

#[test]
fn a_former_owner_does_not_disturb_the_new_one() {
    let (world, repository) = World::with_repository(1);
    Volume::full(4).back_up(&world, &repository);
    let owner = Owner::Volume(ClusterId::from_bytes([1; 16]), VolumeId::from_bytes([2; 16]));
    let terms = Terms { owner, ..Terms::default() };
    assert_eq!(writer(&repository, terms).err(), Some(Error::OtherOwner(Owner::Images)));
    now(writer(&repository, Terms { takes_over: true, ..terms }).unwrap().finish()).unwrap();

    let new = writer(&repository, terms).unwrap();
    assert_eq!(writer(&repository, Terms::default()).err(), Some(Error::OtherOwner(owner)));
    assert!(now(new.finish()).is_ok());
}
