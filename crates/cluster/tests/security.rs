//! Revocations, what a late or repeated command may not undo, and their stored form.

use ballast_cluster::limits::REVOCATIONS_MAX;
use ballast_cluster::notices::Event;
use ballast_cluster::security::{Distrust, Revocation, RuleChange, Traffic};
use ballast_cluster::{ClusterState, Code, Command};

use crate::common::refused;
use crate::common::snapshots::with_rewrites;
use crate::golden::{compare_both, hex};

pub fn revoke(identity: &str, at_ms: u64) -> Command {
    let revocation = Revocation { at_ms, readmitted_from: None };
    Command::Security(RuleChange::Revoke { identity: identity.into(), revocation })
}

pub fn readmit(identity: &str, revoked_at_ms: u64, from: u64) -> Command {
    Command::Security(RuleChange::Readmit { identity: identity.into(), revoked_at_ms, from })
}

#[test]
fn a_late_command_undoes_no_later_one() {
    let mut state = with_rewrites(3);
    let mut bars_after = |command| {
        state.apply(command);
        state.security().bars("host/a")
    };
    assert!(bars_after(revoke("host/a", 5)));
    assert!(!bars_after(readmit("host/a", 5, 1)));
    assert!(!bars_after(revoke("host/a", 5)));
    assert!(bars_after(revoke("host/a", 9)));
    assert!(bars_after(readmit("host/a", 5, 1)));
}

#[test]
fn a_readmitted_key_is_the_only_one_and_a_dropped_ca_stays_dropped() {
    let mut state = with_rewrites(3);
    let only = |revoked_at_ms| {
        let (identity, key) = ("host/a".into(), "new".into());
        Command::from(RuleChange::ReadmitKey { identity, revoked_at_ms, key })
    };
    let revocation = Revocation { at_ms: 12, readmitted_from: Some(1) };
    let void = RuleChange::Revoke { identity: "host/a".into(), revocation }.into();
    for (command, admits) in [
        (revoke("host/a", 5), false),
        (only(5), true),
        (revoke("host/a", 5), true),
        (revoke("host/a", 9), false),
        (only(5), false),
        (only(9), true),
        (void, false),
    ] {
        state.apply(command);
        assert_eq!(state.security().admits("host/a", "new", 0), admits);
        assert!(!state.security().admits("host/a", "stolen", u64::MAX));
    }
    for degree in [Distrust::Dropped, Distrust::Retired] {
        state.apply(RuleChange::Distrust { ca: "old".into(), degree }.into());
        assert!(state.security().distrusts("old", Distrust::Dropped));
    }
}

#[test]
fn revocations_are_bounded_and_can_be_forgotten() {
    let mut state = with_rewrites(3);
    (0..REVOCATIONS_MAX)
        .for_each(|it| _ = state.apply(revoke(&format!("host/{it:0253}"), u64::MAX)));
    assert!(state.encode().len() <= state.length_at_most());
    assert_eq!(ClusterState::decode(&state.encode()).unwrap(), state);
    assert_eq!(refused(state.apply(revoke("host/a", 1))).code, Code::ResourceExhausted);
    state.apply(readmit(&format!("host/{:0253}", 0), u64::MAX, 0));
    state.apply(revoke("host/a", 1));
    assert!(state.security().bars("host/a"));
}

#[test]
fn security_v11() {
    let mut state = with_rewrites(3);
    let required = Traffic::ALL.map(RuleChange::Require).into_iter();
    let rules = required.chain([RuleChange::Allow(Traffic::Admin)]);
    let mut commands = Vec::from_iter(rules.map(Command::Security));
    commands.extend([revoke("host/a", 5), revoke("host/b", 6), readmit("host/b", 6, 7)]);
    assert!(commands.iter().all(|command| command.min_reader() == 11));
    commands.iter().for_each(|command| _ = state.apply(command.clone()));
    compare_both(include_str!("golden/security-v11.txt"), commands, state);
}

#[test]
fn an_events_hash_is_the_one_that_the_proto_describes() {
    let hash = Event { at_ms: 9, by: "n1".into(), text: "up".into() }.hash(1, &[0; 32]);
    assert_eq!(hex(&hash), "a5cb87442d861852946f3e72c7d41f774228591abd65fd8d4ad868f9efda0cac");
}
