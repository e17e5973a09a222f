//! Events and mutes stay within their limits.

use ballast_cluster::notices::{Event, Notice};
use ballast_cluster::{ClusterState, Command};

use crate::common::snapshots::with_rewrites;

#[test]
fn the_newest_events_and_the_longest_mutes_are_kept() {
    let (mut state, mut head) = (with_rewrites(3), Default::default());
    for at_ms in (1..=1100).chain([1100]) {
        let event = Event { at_ms, by: "€".repeat(500), text: "€".repeat(500) };
        state.apply(Command::Notice(Notice::Record(event)));
        if at_ms == 500 {
            head = state.notices().hash_until(500);
        }
        state.apply(Command::Notice(Notice::Mute { code: at_ms.to_string(), until_ms: at_ms }));
    }
    assert!(state.notices().events().map(|(number, _)| *number).eq(101..=1100));
    assert!((state.encode().len()..512 << 10).contains(&state.length_at_most()));
    let stored = ClusterState::decode(&state.encode()).unwrap();
    assert_eq!(stored.notices().hash_until(500), head, "a hash covers the dropped events too");
    let muted = |code, now_ms| state.notices().muted_until(code, now_ms);
    assert_eq!([muted("1036", 0), muted("1037", 0), muted("1037", 1037)], [None, Some(1037), None]);
}
