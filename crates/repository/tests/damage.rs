//! Damaged objects: all are found, none gives a wrong block, and the next backup is whole.

use std::assert_matches;
use std::collections::BTreeSet;

use ballast_repository::limits::DAY_MS;
use ballast_repository::{Error, Repository, Terms, verify};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use crate::volume::{SERIES, SMALL, Snapshot, Volume, catalog, change, writer};
use crate::world::{World, key, now};

/// Checks that exactly this object is reported, and that restores lack what the report says.
fn check(world: &std::rc::Rc<World>, name: &str, snapshots: &[Snapshot]) {
    let repository = world.open(key(1)).unwrap();
    let newest = now(repository.newest_catalog(SERIES)).unwrap();
    assert_eq!(newest.lost(), None, "{name}");
    let report = now(verify(&repository, SERIES, &newest, None)).unwrap();
    let found = [now(repository.check()).unwrap(), report.damage].concat();
    assert_eq!(found.iter().map(|damage| &damage.name).collect::<Vec<_>>(), [name]);
    for (snapshot, backup) in snapshots.iter().zip(&newest.catalog.backups) {
        let lost = snapshot.compare(&repository, &newest.catalog, backup).len() as u64;
        assert_eq!(lost, report.lost.get(&backup.number).copied().unwrap_or(0), "{name}");
        let has_it =
            newest.catalog.packs_of(backup.number).any(|pack| SERIES.pack(pack.id) == name);
        assert!(lost == 0 || has_it, "{name} has harmed backup {}", backup.number);
    }
    assert_eq!(newest.catalog.backups.len(), snapshots.len());
}

#[test]
fn any_flipped_byte_and_any_wrong_length_is_found_and_harms_no_other_backup() {
    let (world, repository) = World::with_repository(1);
    let mut volume = Volume::full(10);
    let first = volume.back_up(&world, &repository).0;
    volume.write(2..4);
    volume.trim(6..9);
    let snapshots = [first, volume.back_up(&world, &repository).0];
    let whole = world.objects.borrow().clone();
    for (name, bytes) in &whole {
        let damaged = |change: &dyn Fn(&mut Vec<u8>)| {
            world.change(name, change);
            check(&world, name, &snapshots);
            world.objects.replace(whole.clone());
        };
        for at in 0..bytes.len() {
            damaged(&|bytes| bytes[at] ^= 1 << (at % 8));
            damaged(&|bytes| bytes.truncate(at));
        }
        damaged(&|bytes| bytes.push(0));
        // Older catalogs come and go.
        if !name.contains("/catalogs/") || Some(name) == world.names("/catalogs/").last() {
            world.remove(name);
            check(&world, name, &snapshots);
            world.objects.replace(whole.clone());
        }
    }
}

#[test]
fn a_bad_sector_costs_only_its_frame() {
    let (world, repository) = World::with_repository(1);
    let snapshots = [Volume::full(8).back_up(&world, &repository).0];
    let objects = world.objects.borrow().clone();
    for (name, bytes) in objects {
        world.bad_byte.replace(Some((name.clone(), bytes.len() as u64 - 1)));
        check(&world, &name, &snapshots);
        let lost = if name.contains("/packs/") { vec![6, 7] } else { vec![] };
        assert_eq!(snapshots[0].lost(&repository), lost);
    }
}

#[test]
fn packs_tell_that_the_newest_catalogs_are_missing() {
    let (world, repository) = World::with_repository(1);
    let mut volume = Volume::full(20);
    volume.back_up(&world, &repository);
    let older = world.names("/catalogs/");
    for block in 0..3 {
        volume.write(block..block + 1);
        volume.back_up(&world, &repository);
    }
    world
        .objects
        .borrow_mut()
        .retain(|name, _| !name.contains("/catalogs/") || older.contains(name));
    assert!(now(repository.newest_catalog(SERIES)).unwrap().lost().is_some());
    let committed = now(repository.committed_by_packs(SERIES)).unwrap();
    let terms = Terms { committed, ..Terms::default() };
    assert!(matches!(writer(&repository, terms), Err(Error::CatalogLost(_))));
    now(writer(&repository, Terms { discards_lost: true, ..terms }).unwrap().finish()).unwrap();
    assert_eq!(now(repository.newest_catalog(SERIES)).unwrap().lost(), None);
}

#[test]
fn a_backup_whose_last_catalogs_are_missing_is_not_taken_for_unfinished() {
    let (world, repository) = World::with_repository(1);
    Volume::full(20).back_up(&world, &repository);
    world.names("/catalogs/").iter().rev().take(2).for_each(|name| world.remove(name));
    let newest = now(repository.newest_catalog(SERIES)).unwrap();
    assert!(newest.catalog.unfinished.is_some() && newest.lost().is_some());
}

#[test]
fn an_object_in_the_place_of_another_is_damage() {
    let (world, repository) = World::with_repository(1);
    let snapshots = [Volume::full(16).back_up(&world, &repository).0];
    let whole = world.objects.borrow().clone();
    for folder in ["/packs/", "/catalogs/"] {
        let names = world.names(folder);
        world.change(&names[1], |bytes| *bytes = whole[&names[0]].to_vec());
        check(&world, &names[1], &snapshots);
        world.objects.replace(whole.clone());
    }
}

fn mark_damage(repository: &Repository) {
    let newest = now(repository.newest_catalog(SERIES)).unwrap();
    let report = now(verify(repository, SERIES, &newest, None)).unwrap();
    change(repository, |writer| writer.mark_damaged(&report.packs));
}

#[test]
fn the_backup_after_any_damage_is_whole() {
    for seed in 0..40 {
        let (world, repository) = World::with_repository(seed);
        let (mut random, mut volume) = (SmallRng::seed_from_u64(seed), Volume::full(40));
        for round in 0..12 {
            volume.change_at_random(&mut random);
            volume.unreadable.clear();
            let (snapshot, _) = volume.back_up(&world, &repository);
            assert_eq!(snapshot.lost(&repository), [], "seed {seed}, round {round}");
            let packs = world.names("/packs/");
            let (name, place) =
                (&packs[random.random_range(0..packs.len())], random.random::<u16>());
            match random.random_range(0..6) {
                0 => world.remove(name),
                1 => world
                    .change(name, |bytes| bytes.truncate(usize::from(place) % bytes.len().max(1))),
                2 | 3 => {
                    world.change(name, |bytes| {
                        let at = usize::from(place) % bytes.len().max(1);
                        bytes.iter_mut().skip(at).take(1).for_each(|byte| *byte ^= 0x10);
                    });
                    mark_damage(&repository);
                }
                _ => continue,
            }
            // A pack that is missing or cut short is found by the daily list alone.
            world.pass(DAY_MS);
        }
    }
}

#[test]
fn a_pack_that_is_away_for_one_backup_has_no_other_dropped() {
    let (world, repository) = World::with_repository(1);
    let mut volume = Volume::full(40);
    volume.back_up(&world, &repository);
    [0, 31].into_iter().for_each(|block| volume.trim(block..block + 1));
    volume.back_up(&world, &repository);
    let name = world.names("/packs/").pop().unwrap();
    let pack = world.objects.borrow_mut().remove(&name).unwrap();
    volume.write(36..40);
    let (snapshot, _) = volume.back_up(&world, &repository);
    world.objects.borrow_mut().insert(name, pack);
    assert_eq!(snapshot.lost(&repository), []);
}

#[test]
fn a_store_that_fails_is_not_taken_for_damage() {
    let (world, repository) = World::with_repository(1);
    let mut volume = Volume::full(30);
    let (first, _) = volume.back_up(&world, &repository);
    volume.write(0..14);
    volume.back_up(&world, &repository);
    let before = world.objects.borrow().clone();
    for requests in 0.. {
        world.objects.replace(before.clone());
        world.pass(DAY_MS);
        let mut snapshot = volume.snapshot(&world, SMALL);
        world.fails_after.set(requests);
        let result = now(snapshot.back_up(&repository, Terms::default()));
        world.fails_after.set(u64::MAX);
        assert_eq!(first.lost(&repository), []);
        assert!(catalog(&repository).packs.iter().all(|pack| !pack.is_damaged));
        match result {
            Ok(_) => {
                return assert_eq!((requests > 10, snapshot.lost(&repository)), (true, vec![]));
            }
            Err(error) => assert_matches!(error, Error::Store(_)),
        }
    }
}

#[test]
fn writers_stop_at_a_lost_catalog_until_it_is_given_up() {
    let (world, repository) = World::with_repository(1);
    let mut volume = Volume::full(20);
    let (first, _) = volume.back_up(&world, &repository);
    change(&repository, |writer| writer.delete(1, false).unwrap());
    change(&repository, |writer| writer.undelete(1).unwrap());
    let record = volume.last;
    world.pass(DAY_MS);
    volume.write(0..2);
    volume.back_up(&world, &repository);
    let lost: BTreeSet<String> = world.names("/catalogs/").into_iter().rev().take(4).collect();
    for name in &lost {
        world.change(name, |bytes| bytes[50] ^= 1);
    }
    let before = world.objects.borrow().clone();
    assert!(now(repository.newest_catalog(SERIES)).unwrap().lost().is_some());
    assert_eq!(first.lost(&repository), []);
    assert!(matches!(writer(&repository, Terms::default()), Err(Error::CatalogLost(_))));
    assert_eq!(*world.objects.borrow(), before);

    let terms = Terms { discards_lost: true, ..Terms::default() };
    now(writer(&repository, terms).unwrap().finish()).unwrap();
    assert!(world.names("/catalogs/").iter().all(|name| !lost.contains(name)));
    assert_eq!(first.lost(&repository), [], "it can be brought back again");
    // The lost catalog's writer may be about to delete packs of the first backup.
    volume.last = record;
    let (snapshot, _) = volume.back_up(&world, &repository);
    assert_eq!((snapshot.read, snapshot.lost(&repository)), (20, vec![]));
    assert_eq!(volume.back_up(&world, &repository).0.read, 0);
}

#[test]
fn writers_stop_if_the_store_is_put_back_in_time() {
    let (world, repository) = World::with_repository(1);
    let mut volume = Volume::full(20);
    volume.back_up(&world, &repository);
    let earlier = world.objects.borrow().clone();
    let reported = volume.back_up(&world, &repository).1.finished_by;
    world.objects.replace(earlier);
    let terms = Terms { committed: Some(reported), ..Terms::default() };
    assert!(matches!(writer(&repository, terms), Err(Error::CatalogLost(_))));
    now(writer(&repository, Terms { discards_lost: true, ..terms }).unwrap().finish()).unwrap();
    assert!(writer(&repository, terms).is_ok());
}

#[test]
fn nothing_is_committed_to_a_store_that_was_emptied_meanwhile() {
    let (world, repository) = World::with_repository(1);
    Volume::full(20).back_up(&world, &repository);
    let writer = writer(&repository, Terms::default()).unwrap();
    world.objects.borrow_mut().clear();
    assert_matches!(now(writer.finish()), Err(Error::Forgetful(_)));
}
