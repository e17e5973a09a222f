//! A host's lease of its replay copy ends with its lease of the source.

use ballast_block::Level;
use ballast_cluster::leases::LeaseCommand;
use ballast_cluster::replay::copy_name;
use ballast_cluster::snapshots::SnapshotCommand;
use ballast_cluster::{CloneVolume, ClusterState, Command, LeaseMode, RollbackVolume, Source};

use crate::common::snapshots::{
    checked, clone_of, form, ready_snapshot, refusal_of, rise, rollback, take, volume,
    with_rewrites,
};
use crate::common::{acquire, created, forced, release, volume_id};

fn lease(id: u8, host: &str) -> Command {
    Command::Lease(LeaseCommand::Acquire(acquire(id, host, LeaseMode::Readers)))
}

/// Hosts a and b read volume 1. Volume 2 is the replay copy of a, 3 is its copy of that, and 4 is
/// the copy of b. Host c has a lease of volume 2 from an administrator.
fn with_copies(level: Level) -> ClusterState {
    let mut state = with_rewrites(3);
    rise(&mut state, level);
    for (id, source, host) in [(2, 1, "a"), (3, 2, "a"), (4, 1, "b")] {
        created(checked(&mut state, lease(source, host)));
        let (name, from) = (copy_name(volume_id(source), host), Source::Volume(volume_id(source)));
        let random = ballast_block::SnapshotId::from_bytes([id; 16]);
        let clone = CloneVolume { name, random, ..clone_of(from, id) };
        created(checked(&mut state, Command::Snapshot(SnapshotCommand::CloneVolume(clone))));
        take(&mut state, source, 5);
        form(&mut state, id);
        created(checked(&mut state, lease(id, host)));
    }
    created(checked(&mut state, lease(2, "c")));
    assert_eq!(holders(&state), ["ac", "a", "b"]);
    state
}

fn holders(state: &ClusterState) -> [String; 3] {
    [2, 3, 4].map(|id| volume(state, id).leases.into_iter().map(|it| it.host).collect())
}

#[test]
fn a_host_loses_its_copies_with_its_lease_and_can_not_lease_them_again() {
    let mut state = with_copies(Level(7));
    let revision = volume(&state, 2).lease_revision;
    checked(&mut state, release(1, "a", 0));
    assert_eq!(holders(&state), ["c", "", "b"]);
    assert_eq!(volume(&state, 2).lease_revision, revision + 1, "the copy's group fences it");
    for id in [2, 3] {
        assert!(refusal_of(&mut state, lease(id, "a")).contains("lease of the source has ended"));
    }
}

#[test]
fn a_forced_lease_or_rollback_ends_the_copies_of_all_readers() {
    let mut state = with_copies(Level(7));
    let snapshot = ready_snapshot(&mut state, 1, "s", 6);
    let writer = forced(acquire(1, "w", LeaseMode::SingleNodeWriter), "it writes");
    let back = RollbackVolume { force: true, ..rollback(1, snapshot, 0) };
    for command in [
        Command::Lease(LeaseCommand::Acquire(writer)),
        Command::Snapshot(SnapshotCommand::RollbackVolume(back)),
    ] {
        let mut state = state.clone();
        created(checked(&mut state, command));
        assert_eq!(holders(&state), ["c", "", ""]);
    }
}

#[test]
fn leases_that_outlived_their_source_at_level_6_end_with_the_rise() {
    let mut state = with_copies(Level(6));
    checked(&mut state, release(1, "a", 0));
    assert_eq!(holders(&state), ["ac", "a", "b"], "as the last release decides");
    rise(&mut state, Level(7));
    assert_eq!(holders(&state), ["c", "", "b"]);
}
