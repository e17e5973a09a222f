//! Tests the oracle of snapshots and clones on constructed histories, both valid and invalid.

use std::assert_matches;

use ballast_block::BlockRange;
use ballast_sim::oracle::Outcome::{Done, Unknown};
use ballast_sim::oracle::Value::{self, Written, Zero};
use ballast_sim::oracle::stamp::stamp;
use ballast_sim::oracle::{Oracle, SnapshotNumber, Violation, WriteId};

const VOLUME: u64 = 1;

fn change(oracle: &Oracle, volume: u64, start: u64, count: u32, zeroes: bool) -> WriteId {
    let id = oracle.write_begins(volume, BlockRange::new(start, count), zeroes);
    oracle.write_ends(id, Done).unwrap();
    id
}

fn write(oracle: &Oracle, block: u64) -> Value {
    Written(change(oracle, VOLUME, block, 1, false))
}

fn snapshot(oracle: &Oracle, volume: u64) -> SnapshotNumber {
    oracle.snapshot_made(volume, oracle.snapshot_begins())
}

/// The violation that the snapshot's first blocks show, if any.
fn shows(oracle: &Oracle, snapshot: SnapshotNumber, values: &[Value]) -> Option<Violation> {
    let read = oracle.snapshot_read_with(snapshot, 0, values);
    match read.and_then(|()| oracle.check_all()).err()? {
        Violation::InSnapshot { violation, .. } => Some(*violation),
        other => panic!("it is not laid to the snapshot: {other}"),
    }
}

#[test]
fn a_snapshot_has_what_was_written_before_it_and_nothing_later() {
    let verdicts = [0, 1, 2].map(|shown| {
        let oracle = Oracle::default();
        let (old, current) = (write(&oracle, 0), write(&oracle, 0));
        let made = snapshot(&oracle, VOLUME);
        shows(&oracle, made, &[[old, current, write(&oracle, 0)][shown]])
    });
    let is_right =
        matches!(verdicts, [Some(Violation::Stale { .. }), None, Some(Violation::Ghost { .. })]);
    assert!(is_right, "{verdicts:?}");
}

/// Block 0 is written and block 1 trimmed, one after the other, while the snapshot is asked for.
#[test]
fn all_blocks_of_a_snapshot_are_of_one_moment() {
    for (has_first, has_second) in [(false, false), (true, false), (true, true), (false, true)] {
        let oracle = Oracle::default();
        let old = write(&oracle, 1);
        let began = oracle.snapshot_begins();
        let first = write(&oracle, 0);
        change(&oracle, VOLUME, 1, 1, true);
        let made = oracle.snapshot_made(VOLUME, began);
        let values = [if has_first { first } else { Zero }, if has_second { Zero } else { old }];
        let expected = Violation::NoMoment { volume: VOLUME, block: 1 };
        assert_eq!(shows(&oracle, made, &values), (has_second && !has_first).then_some(expected));
    }
}

#[test]
fn a_snapshot_has_all_of_a_write_or_nothing() {
    let oracle = Oracle::default();
    let open = oracle.write_begins(VOLUME, BlockRange::new(0, 2), false);
    let made = snapshot(&oracle, VOLUME);
    assert_matches!(shows(&oracle, made, &[Written(open), Zero]), Some(Violation::Torn { .. }));
}

#[test]
fn a_snapshot_never_changes() {
    let oracle = Oracle::default();
    let open = oracle.write_begins(VOLUME, BlockRange::new(0, 1), false);
    oracle.write_ends(open, Unknown).unwrap();
    let made = snapshot(&oracle, VOLUME);
    assert_eq!(shows(&oracle, made, &[Zero]), None);
    assert_matches!(shows(&oracle, made, &[Written(open)]), Some(Violation::Changed { .. }));
}

#[test]
fn a_clone_of_a_clone_begins_with_its_snapshot_and_goes_its_own_way() {
    let (oracle, first) = (Oracle::default(), BlockRange::new(0, 1));
    let read = |volume, bytes: &[u8]| oracle.read_ends(oracle.read_begins(volume, first), bytes);
    let inherited = stamp(VOLUME, 0, change(&oracle, VOLUME, 0, 1, false));
    for (source, clone) in [(VOLUME, 2), (2, 3), (3, 4)] {
        let made = snapshot(&oracle, source);
        oracle.snapshot_read(made, first, &inherited).unwrap();
        oracle.clone_begins(clone, made);
        read(clone, &inherited).unwrap();
    }
    let later = stamp(VOLUME, 0, change(&oracle, VOLUME, 0, 1, false));
    assert_matches!(read(2, &later), Err(Violation::Foreign { .. }));
    assert_matches!(read(3, &[0; 4096]), Err(Violation::Stale { old: None, .. }));
    change(&oracle, 4, 0, 1, true);
    assert_matches!(read(4, &inherited), Err(Violation::Stale { .. }));
}
