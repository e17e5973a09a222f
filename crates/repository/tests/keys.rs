//! Making and opening a repository, and its keys.

use ballast_repository::{Error, Fingerprint, Repository};

use crate::volume::Volume;
use crate::world::{World, key, now};

#[test]
fn only_an_empty_store_becomes_a_repository() {
    assert_eq!(World::new(1).open(key(1)).err(), Some(Error::NoRepository));
    let (world, _) = World::with_repository(1);
    let before = world.objects.borrow().clone();
    let again = now(Repository::create(world.store(None), world.clone(), key(2)));
    assert!(matches!(again, Err(Error::NotEmpty(_))));
    assert_eq!(*world.objects.borrow(), before);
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
    now(first.remove_key(two)).unwrap();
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
fn a_newer_format_is_refused() {
    let (world, _) = World::with_repository(1);
    world.change("repository", |bytes| *bytes = b"Ballast backup repository\nformat 2 2\n".into());
    assert_eq!(world.open(key(1)).err(), Some(Error::NewerFormat(2)));
}
