//! Wrapping keys in the state, and which volumes are to be encrypted.

use ballast_block::KeyId;
use ballast_cluster::keys::erasures::{Erased, pools_with_plain_data};
use ballast_cluster::keys::{KeyCommand, Rekey, Restore};
use ballast_cluster::snapshots::SnapshotCommand;
use ballast_cluster::volumes::VolumeCommand;
use ballast_cluster::{CloneVolume, ClusterCommand, ClusterState, Command, CreateVolume, Source};

use crate::common::snapshots::{
    checked, clone_of, form, ready_clone, ready_snapshot, refusal_of, rise, take, volume,
    with_rewrites,
};
use crate::common::{create, volume_id};
use crate::golden::compare_both;

pub fn key(name: &str, version: u32) -> KeyId {
    KeyId { name: name.to_owned(), version, fingerprint: u64::from(version) << 40 }
}

pub fn with_key(key: &str, create: Command) -> Command {
    let Command::Volume(VolumeCommand::Create(it)) = create else {
        panic!("not a creation: {create}")
    };
    Command::Volume(VolumeCommand::Create(CreateVolume { key: Some(key.to_owned()), ..it }))
}

pub fn rekey(id: u8, key: &str, seen: Option<u64>) -> Command {
    let (volume, key) = (volume_id(id), key.to_owned());
    Command::Key(KeyCommand::Rekey(Rekey { volume, key, seen, adds_bytes: 0 }))
}

/// Volume 1 is plain.
fn with_keys() -> ClusterState {
    let mut state = with_rewrites(3);
    for name in ["a", "b"] {
        checked(&mut state, Command::Key(KeyCommand::Use(key(name, 1))));
    }
    state
}

fn key_of(state: &ClusterState, id: u8) -> Option<String> {
    volume(state, id).encryption.map(|it| it.key)
}

#[test]
fn only_a_higher_version_is_taken_into_use_and_needs_its_own_copy() {
    let mut state = with_keys();
    let mut apply = |command| {
        checked(&mut state, Command::Key(command));
        (state.keys()["a"].id.clone(), state.keys()["a"].is_saved)
    };
    let namesake = KeyId { fingerprint: 9, ..key("a", 1) };
    assert_eq!(apply(KeyCommand::Use(namesake.clone())), (key("a", 1), false));
    assert_eq!(apply(KeyCommand::Confirm(namesake)), (key("a", 1), false));
    assert_eq!(apply(KeyCommand::Confirm(key("a", 1))), (key("a", 1), true));
    assert_eq!(apply(KeyCommand::Use(key("a", 2))), (key("a", 2), false));
    assert_eq!(apply(KeyCommand::Use(key("a", 1))), (key("a", 2), false));
}

#[test]
fn a_volume_that_is_to_be_encrypted_is_never_made_plain() {
    let mut state = with_keys();
    assert!(refusal_of(&mut state, with_key("c", create("x", 2, 3))).contains("key new c"));
    checked(&mut state, create("plain", 2, 3));
    let refusal = refusal_of(&mut state, with_key("a", create("plain", 3, 3)));
    assert!(refusal.contains("is not encrypted"), "{refusal}");
    let source = Source::Snapshot(ready_snapshot(&mut state, 1, "base", 7));
    let clone = CloneVolume { key: Some("a".to_owned()), ..clone_of(source, 4) };
    assert!(
        refusal_of(&mut state, Command::Snapshot(SnapshotCommand::CloneVolume(clone)))
            .contains("volume rekey")
    );
}

#[test]
fn a_clone_has_the_key_of_its_source_unless_it_names_one() {
    let mut state = with_keys();
    checked(&mut state, with_key("a", create("secret", 2, 3)));
    form(&mut state, 2);
    let source = Source::Snapshot(ready_snapshot(&mut state, 2, "base", 7));
    checked(&mut state, Command::Snapshot(SnapshotCommand::CloneVolume(clone_of(source, 3))));
    let other = CloneVolume { key: Some("b".to_owned()), ..clone_of(source, 4) };
    checked(&mut state, Command::Snapshot(SnapshotCommand::CloneVolume(other)));
    assert_eq!([3, 4].map(|id| key_of(&state, id).unwrap()), ["a", "b"]);
}

#[test]
fn a_repeated_rekey_asks_for_one_key_and_flattens_a_clone() {
    let mut state = with_keys();
    let base = ready_snapshot(&mut state, 1, "base", 7);
    ready_clone(&mut state, base, 2);
    checked(&mut state, rekey(2, "a", None));
    let asked = volume(&state, 2);
    assert!(asked.rewrites.flatten.is_some() && !asked.encryption.as_ref().unwrap().from_birth);
    checked(&mut state, rekey(2, "b", None));
    assert_eq!(volume(&state, 2), asked);
    checked(&mut state, rekey(2, "b", Some(asked.encryption.unwrap().asked)));
    assert_eq!(key_of(&state, 2).unwrap(), "b");
}

#[test]
fn keys_v11() {
    let mut state = with_rewrites(3);
    let source = Source::Snapshot(ready_snapshot(&mut state, 1, "base", 7));
    let commands = vec![
        Command::Key(KeyCommand::Use(key("a", 2))),
        Command::Key(KeyCommand::Confirm(key("a", 2))),
        with_key("a", create("secret", 2, 3)),
        Command::Key(KeyCommand::Rewrap(vec![volume_id(1), volume_id(2)])),
        rekey(1, "a", None),
        Command::Snapshot(SnapshotCommand::CloneVolume(CloneVolume {
            key: Some("a".to_owned()),
            ..clone_of(source, 4)
        })),
    ];
    assert!(commands.iter().all(|command| command.min_reader() == 11));
    commands.iter().for_each(|command| _ = checked(&mut state, command.clone()));
    compare_both(include_str!("golden/keys-v11.txt"), commands, state);
}

#[test]
fn after_a_recovery_clones_wait_for_the_key_that_the_leader_reports() {
    let mut state = with_keys();
    rise(&mut state, ballast_block::Level(7));
    checked(
        &mut state,
        Command::Cluster(ClusterCommand::Recover { generation: 2, lost: [].into() }),
    );
    let clone =
        Command::Snapshot(SnapshotCommand::CloneVolume(clone_of(Source::Volume(volume_id(1)), 2)));
    assert!(refusal_of(&mut state, clone.clone()).contains("since a recovery"));
    let mut plain = state.clone();
    take(&mut plain, 1, 5);
    checked(&mut plain, clone.clone());
    assert_eq!(key_of(&plain, 2), None);

    let restore = |key, asked| {
        Command::Key(KeyCommand::Restore(Restore { volume: volume_id(1), key, asked }))
    };
    let commands = vec![restore(key("lost", 3), 40), restore(key("a", 1), 39)];
    for command in &commands {
        checked(&mut state, command.clone());
    }
    compare_both(include_str!("golden/restored-keys-v12.txt"), commands, state.clone());
    checked(&mut state, clone);
    assert_eq!(key_of(&state, 2).as_deref(), Some("lost"));
}

#[test]
fn the_pools_of_a_volume_that_an_older_release_has_rekeyed_erase_from_level_7() {
    let mut state = with_keys();
    let named = |state: &ClusterState| {
        Vec::from_iter(pools_with_plain_data(state, volume_id(1)).map(|it| it.id))
    };
    assert_eq!(named(&state), []);
    checked(&mut state, rekey(1, "a", None));
    let pools = named(&state);
    assert_eq!((pools.len(), state.erasures().volumes().len()), (3, 0));
    rise(&mut state, ballast_block::Level(7));
    let revision = state.revision();
    let erased = |pool, revision| {
        Command::Key(KeyCommand::Erased(Erased { pool, revision, volumes: vec![volume_id(1)] }))
    };
    // The first erasure began before it was asked for.
    let commands = vec![erased(pools[0], 1), erased(pools[1], revision)];
    for command in &commands {
        checked(&mut state, command.clone());
    }
    assert_eq!(named(&state), [pools[0], pools[2]]);
    compare_both(include_str!("golden/erasures-v12.txt"), commands, state.clone());
    for pool in pools {
        checked(&mut state, erased(pool, revision));
    }
    assert_eq!(state.erasures().volumes().len(), 0);
    let asked = volume(&state, 1).encryption.map(|it| it.asked);
    checked(&mut state, rekey(1, "a", asked));
    assert_eq!(named(&state), [], "a later rekey replaces no plain block");
}
