//! The uses of join tokens, and their bound.

use ballast_cluster::limits::TOKEN_USES_MAX;
use ballast_cluster::security::{Distrust, RuleChange};
use ballast_cluster::tokens::{TokenError, TokenUse, UseToken};
use ballast_cluster::{ClusterState, Command, Reply};

use crate::common::refused;
use crate::common::snapshots::with_rewrites;
use crate::golden::compare_both;
use crate::security::{readmit, revoke};

fn use_token(token: u64, identity: &str, key: &str) -> UseToken {
    let (identity, key, secret, from) =
        (identity.into(), key.into(), "s".into(), "10.0.0.9:1".into());
    let used = TokenUse { token, expires: 100 + token, identity, key, secret, at_ms: 7, from };
    UseToken { is_node: used.identity.starts_with("node/"), used, uses: 1, may_exist: false }
}

#[test]
fn a_token_whose_record_has_made_room_is_not_used_again() {
    let mut state = with_rewrites(3);
    for token in 0..=TOKEN_USES_MAX as u64 {
        assert_eq!(state.apply(use_token(token, "host/a", "k").into()), Reply::Done);
    }
    assert!(state.encode().len() <= state.length_at_most());
    assert_eq!(ClusterState::decode(&state.encode()).unwrap(), state);
    assert!(
        refused(state.apply(use_token(0, "host/a", "l").into())).is(TokenError::TOKEN_FORGOTTEN)
    );
    assert!(refused(state.apply(use_token(1, "host/a", "l").into())).is(TokenError::TOKEN_USED_UP));
    assert_eq!(state.apply(use_token(1, "host/a", "k").into()), Reply::Done);
}

#[test]
fn an_enrolment_readmits_only_a_node_that_is_not_in_the_cluster() {
    let mut state = with_rewrites(3);
    let present = format!("node/{}", state.nodes().next().unwrap().name);
    let taken = refused(state.apply(use_token(1, &present, "k").into()));
    assert!(taken.is(TokenError::ENROLLED_NAME_TAKEN));
    for (token, identity, is_admitted) in
        [(1, &*present, false), (2, "host/a", false), (3, "node/gone", true)]
    {
        state.apply(revoke(identity, 5));
        let command = UseToken { may_exist: true, ..use_token(token, identity, "new") };
        assert_eq!(state.apply(command.into()), Reply::Done);
        assert_eq!(state.security().admits(identity, "new", 0), is_admitted, "{identity}");
        assert!(!state.security().admits(identity, "old", u64::MAX));
    }
}

#[test]
fn an_enrolment_never_cuts_off_the_node_that_runs_under_its_name() {
    for by_key in [true, false] {
        let mut state = with_rewrites(3);
        let identity = format!("node/{}", state.nodes().next().unwrap().name);
        state.apply(revoke(&identity, 5));
        let key = RuleChange::ReadmitKey {
            identity: identity.clone(),
            revoked_at_ms: 5,
            key: "own".into(),
        };
        state.apply(if by_key { key.into() } else { readmit(&identity, 5, 1) });
        state.apply(UseToken { may_exist: true, ..use_token(1, &identity, "new") }.into());
        assert!(["own", "new"].iter().all(|key| state.security().admits(&identity, key, 1)));
    }
}

#[test]
fn fingerprints_v12() {
    let mut state = with_rewrites(3);
    let (identity, key) = ("host/a".to_owned(), "k".to_owned());
    let mut commands = Vec::from_iter(
        [Distrust::LeftBehind, Distrust::Exposed, Distrust::Retired, Distrust::Dropped].map(
            |degree| Command::from(RuleChange::Distrust { ca: format!("{degree:?}"), degree }),
        ),
    );
    commands.push(RuleChange::ReadmitKey { identity, revoked_at_ms: 5, key }.into());
    commands.push(UseToken { may_exist: true, ..use_token(1, "node/x", "k") }.into());
    assert!(commands.iter().all(|command| command.min_reader() == 12));
    ["host/a", "node/x"].iter().for_each(|identity| _ = state.apply(revoke(identity, 5)));
    commands.iter().for_each(|command| _ = state.apply(command.clone()));
    compare_both(include_str!("golden/fingerprints-v12.txt"), commands, state);
}
