//! When the locks of a backup's objects are renewed, and what that costs.

use ballast_repository::limits::DAY_MS;
use ballast_repository::{LockTime, State};
use rand::SeedableRng;
use rand::rngs::SmallRng;

use crate::volume::{SERIES, Volume, catalog};
use crate::world::{World, key, now};

#[test]
fn every_backup_is_locked_for_its_time_and_few_make_a_request_for_that() {
    let (world, repository) = World::with_repository(1);
    let (mut random, mut volume, mut renewals) = (SmallRng::seed_from_u64(1), Volume::full(60), 0);
    for day in 0..200 {
        // It is off at first and for a while, and shorter for a while.
        let days = match day {
            0..3 | 105..107 => None,
            152..155 => Some(3),
            _ => Some(30),
        };
        world.lock.set(days.map(|days| LockTime { days }));
        if day == 50 {
            now(repository.add_key(&key(2))).unwrap();
        }
        world.pass(DAY_MS);
        volume.write(0..1);
        volume.change_at_random(&mut random);
        let before = world.renewals.get();
        let (_, backup) = volume.back_up(&world, &repository);
        renewals += u32::from(world.renewals.get() > before);
        let mut needed = [world.names("repository"), world.names("keys/")].concat();
        needed
            .extend(catalog(&repository).packs_of(backup.number).map(|pack| SERIES.pack(pack.id)));
        for (name, days) in needed.iter().flat_map(|name| Some(name).zip(days)) {
            let until_ms = world.locked.borrow().get(name).copied();
            assert!(until_ms >= Some(backup.time_ms + u64::from(days) * DAY_MS), "{day}: {name}");
        }
    }
    assert!(renewals <= 200 / 10 + 3, "{renewals} backups have renewed locks");
}

#[test]
fn a_pack_whose_first_version_is_gone_is_copied_again() {
    let (world, repository) = World::with_repository(1);
    let mut volume = Volume::full(20);
    volume.back_up(&world, &repository);
    world.lock.set(Some(LockTime { days: 30 }));
    let packs = world.names("packs/");
    world.remove(&packs[0]);
    world.change(&packs[1], |bytes| bytes.push(0));
    let state = || catalog(&repository).states().next_back().unwrap().1;
    volume.back_up(&world, &repository);
    assert_eq!(state(), State::Suspect);
    let before = world.renewals.get();
    let (snapshot, _) = volume.back_up(&world, &repository);
    assert_eq!((state(), snapshot.lost(&repository)), (State::Stored, vec![]));
    assert!(world.renewals.get() > before, "a renewal that lacked a pack does not count");
}
