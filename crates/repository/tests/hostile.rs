//! A store that archives, refuses and expires objects by itself.

use std::assert_matches;

use ballast_repository::limits::DAY_MS;
use ballast_repository::{
    Claim, Error, Fingerprint, Problem, Repository, State, Terms, checks, verify,
};
use futures_util::FutureExt;

use crate::volume::{SERIES, Volume, catalog, change, writer};
use crate::world::{World, key, now};

fn states(repository: &Repository) -> Vec<State> {
    catalog(repository).states().map(|(_, state)| state).collect()
}

/// Does what `repair` does.
fn repair(repository: &Repository) {
    let newest = now(repository.newest_catalog(SERIES)).unwrap();
    let report = now(verify(repository, SERIES, &newest, None)).unwrap();
    let all = newest.catalog.packs.iter().map(|pack| pack.id);
    let whole = all.filter(|id| !report.packs.contains_key(id)).collect();
    change(repository, |writer| writer.mark_verified(&report, &whole));
}

#[test]
fn no_backup_builds_on_an_archived_pack_and_none_deletes_it() {
    let (world, repository) = World::with_repository(1);
    let mut volume = Volume::full(24);
    let (first, _) = volume.back_up(&world, &repository);
    world.withhold(&world.names("/packs/")[1], Problem::Archived);
    world.pass(DAY_MS);
    volume.write(0..1);
    let (second, _) = volume.back_up(&world, &repository);
    assert_eq!((second.read, second.lost(&repository)), (9, vec![]));
    assert_eq!(first.lost(&repository), Vec::from_iter(8..16));
    repair(&repository);
    assert_eq!(states(&repository), [State::Archived, State::Stored]);

    world.withheld.take();
    repair(&repository);
    assert_eq!((states(&repository), first.lost(&repository)), (vec![State::Stored; 2], vec![]));
}

#[test]
fn a_withheld_catalog_is_never_given_up() {
    let (world, repository) = World::with_repository(1);
    let mut volume = Volume::full(8);
    volume.back_up(&world, &repository);
    volume.write(0..8);
    let (second, _) = volume.back_up(&world, &repository);
    let newest = Vec::from_iter(world.names("/catalogs/").into_iter().rev().take(2));
    newest.iter().for_each(|name| world.withhold(name, Problem::Refused("denied".to_owned())));
    let discarding = Terms { discards_lost: true, ..Terms::default() };
    assert_matches!(writer(&repository, discarding).err(), Some(Error::CatalogWithheld(_)));

    world.withheld.borrow_mut().remove(&newest[1]);
    repair(&repository);
    assert!(world.names("/catalogs/").contains(&newest[0]));
    assert_eq!(second.lost(&repository), []);
}

#[test]
fn a_catalog_whose_reads_fail_is_replaced_only_by_its_twin() {
    let (world, repository) = World::with_repository(1);
    let mut volume = Volume::full(8);
    for _ in 0..2 {
        volume.back_up(&world, &repository);
    }
    let mut names = world.names("/catalogs/");
    world.failing.borrow_mut().extend(names.pop());
    assert_eq!(catalog(&repository).backups.len(), 2);
    world.failing.borrow_mut().extend(names.pop());
    assert_matches!(now(repository.newest_catalog(SERIES)), Err(Error::Store(_)));
}

#[test]
fn the_label_and_all_keys_expire_no_sooner_than_the_newest_backup() {
    let (world, repository) = World::with_repository(1);
    now(repository.add_key(&key(2))).unwrap();
    world.pass(DAY_MS);
    let (snapshot, _) = Volume::full(8).back_up(&world, &repository);
    world.expire(DAY_MS);
    for byte in [1, 2] {
        let repository = world.open(key(byte)).unwrap();
        assert_eq!(
            (now(repository.check()).unwrap(), snapshot.lost(&repository)),
            (vec![], vec![])
        );
    }
}

#[test]
fn a_writer_saves_the_master_key_if_all_keys_have_expired_meanwhile() {
    let (world, repository) = World::with_repository(1);
    world.pass(DAY_MS);
    world.expire(DAY_MS);
    let (snapshot, _) = Volume::full(8).back_up(&world, &repository);
    assert_eq!(snapshot.lost(&world.open(key(1)).unwrap()), []);
}

#[test]
fn a_key_stays_removed_at_whatever_request_a_writer_is() {
    for removed_at in 0.. {
        let (world, _) = World::with_repository(1);
        now(world.open(key(1)).unwrap().add_key(&key(2))).unwrap();
        let store = world.store(Some(0));
        let mut work = Box::pin(async {
            let repository = Repository::open(store, world.clone(), key(1)).await?;
            Claim::put(&repository, SERIES, Terms::default()).await?.open().await?.finish().await
        });
        let mut requests = 0;
        while (&mut work).now_or_never().map(Result::unwrap).is_none() {
            if requests == removed_at {
                now(world.open(key(2)).unwrap().remove_key(Fingerprint::of(&key(1)))).unwrap();
            }
            let request = world.waiting.borrow_mut().remove(0);
            (request.handle)(&mut world.objects.borrow_mut());
            requests += 1;
            // A writer whose key is removed before it has read the key does not begin.
            if requests == 2 && removed_at < 2 {
                break;
            }
        }
        if removed_at >= requests {
            return assert!(requests > 15, "the writer has put no key again");
        }
        assert_matches!(world.open(key(1)).err(), Some(Error::WrongKey { .. }), "{removed_at}");
    }
}

#[test]
fn the_next_writer_deletes_a_removed_key_that_is_back_but_not_one_that_was_added_again() {
    let (world, repository) = World::with_repository(1);
    let two = Fingerprint::of(&key(2));
    now(repository.add_key(&key(2))).unwrap();
    let before = world.objects.borrow().clone();
    now(repository.remove_key(two)).unwrap();
    // The puts of a writer that was killed arrive late.
    world.objects.borrow_mut().extend(before);
    change(&repository, |_| ());
    assert!(!now(repository.keys()).unwrap().contains(&two));

    now(repository.add_key(&key(2))).unwrap();
    world.pass(DAY_MS);
    change(&repository, |_| ());
    world.expire(DAY_MS);
    assert!(world.open(key(2)).is_ok());
}

#[test]
fn a_sample_finds_packs_that_are_listed_but_refused() {
    for (blocks, refused) in [(24, 1..2), (8_000, 100..120)] {
        let (world, repository) = World::with_repository(1);
        let mut volume = Volume::full(blocks);
        volume.back_up(&world, &repository);
        for name in &world.names("/packs/")[refused.clone()] {
            world.withhold(name, Problem::Refused("denied".to_owned()));
        }
        change(&repository, |writer| now(checks::probe_packs(writer)).unwrap());
        let (next, _) = volume.back_up(&world, &repository);
        assert_eq!((next.read, next.lost(&repository)), (8 * refused.len() as u64, vec![]));
    }
}
