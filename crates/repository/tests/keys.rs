//! Making and opening a repository, and its keys.

use std::assert_matches;

use ballast_repository::{Error, Fingerprint, Repository, Terms};

use crate::volume::{SERIES, Volume, writer};
use crate::world::{World, key, now};

#[test]
fn only_an_empty_store_becomes_a_repository() {
    assert_eq!(World::new(1).open(key(1)).err(), Some(Error::NoRepository));
    let (world, _) = World::with_repository(1);
    let before = world.objects.borrow().clone();
    let again = now(Repository::create(world.store(None), world.clone(), key(2)));
    assert!(matches!(again, Err(Error::Exists)));
    assert_eq!(*world.objects.borrow(), before);
    world.remove("repository");
    assert_matches!(now(Repository::check_empty(&*world.store(None))), Err(Error::NotEmpty(_)));
}

#[test]
fn a_key_opens_the_backups_from_when_it_is_added_until_it_is_removed() {
    let (world, first) = World::with_repository(1);
    let (snapshot, _) = Volume::full(5).back_up(&world, &first);
    let [one, two] = [1, 2].map(|byte| Fingerprint::of(&key(byte)));
    let refusal = Error::WrongKey { given: two, known: one.to_string() };
    assert_eq!(world.open(key(2)).err(), Some(refusal));

    now(first.add_key(&key(2))).unwrap();
    let second = world.open(key(2)).unwrap();
    assert_eq!(now(second.remove_key(two)), Err(Error::KeyInUse(two)));
    now(second.remove_key(one)).unwrap();
    assert!(matches!(world.open(key(1)), Err(Error::WrongKey { .. })));
    assert_eq!(snapshot.lost(&world.open(key(2)).unwrap()), []);

    // The first one's holder removes the second at the same time.
    assert_eq!(now(first.remove_key(two)), Err(Error::KeysCrossed(one)));
    assert_eq!(snapshot.lost(&world.open(key(1)).unwrap()), []);
}

#[test]
fn damaged_keys_are_told_from_wrong_ones_and_are_mended() {
    let (world, repository) = World::with_repository(1);
    now(repository.add_key(&key(2))).unwrap();
    for name in world.names(&Fingerprint::of(&key(2)).to_string()).iter().take(1) {
        world.change(name, |bytes| bytes[60] ^= 1);
    }
    world.remove("repository");
    assert_eq!(now(repository.check()).unwrap().len(), 2);
    now(world.open(key(2)).unwrap().put_basics()).unwrap();
    assert_eq!(now(repository.check()).unwrap(), []);

    for name in world.names("keys/") {
        world.change(&name, |bytes| bytes[60] ^= 1);
    }
    assert!(matches!(world.open(key(1)), Err(Error::Damaged(_))));
    world.names("keys/").iter().for_each(|name| world.remove(name));
    assert_eq!(world.open(key(1)).err(), Some(Error::NoKeys));
}

#[test]
fn the_keys_of_another_repository_open_nothing() {
    let ((world, ours), (other, theirs)) = (World::with_repository(1), World::with_repository(2));
    for name in other.names("keys/") {
        world.change(&name, |bytes| *bytes = other.objects.borrow()[&name].to_vec());
    }
    assert_eq!(
        world.open(key(1)).err(),
        Some(Error::MixedUp { keys: theirs.id(), label: ours.id() })
    );

    // Without the label nothing tells, but no repair deletes what it can't read.
    Volume::full(5).back_up(&world, &ours);
    world.remove("repository");
    let terms = Terms { discards_lost: true, ..Terms::default() };
    assert_eq!(writer(&world.open(key(1)).unwrap(), terms).err(), Some(Error::NoCatalog(SERIES)));
}
