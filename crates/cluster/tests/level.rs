//! The feature level: when it rises, what is in the way, and what it keeps out.

use std::collections::BTreeMap;

use crate::common::{booted, booted_with, cluster_of, pool_id, refused, register, report};
use ballast_block::{Level, NodeId, PoolId};
use ballast_cluster::{
    ClusterState, Command, Founding, InTheWay, NodeBooted, NodeLevel, PoolStart, PoolState,
    Refusal, Reply,
};

const NEXT: Level = Level(2);

/// The newest starts that the state has.
fn starts(state: &ClusterState) -> BTreeMap<PoolId, PoolStart> {
    let start = |pool: &ballast_cluster::Pool| {
        let (boot_counter, incarnation) = (pool.boot_counter, pool.incarnation);
        (pool.id, PoolStart { boot_counter, incarnation })
    };
    state.pools().map(start).collect()
}

/// The reports of healthy nodes that run this version.
fn well(state: &ClusterState) -> BTreeMap<NodeId, Option<NodeLevel>> {
    let all = starts(state);
    let said = |node| {
        let own = |id: &PoolId| state.pool(*id).is_some_and(|pool| pool.node == node);
        let starts = all.iter().filter(|(id, _)| own(id)).map(|(&id, &start)| (id, start));
        NodeLevel {
            known: NEXT,
            level_max: NEXT,
            running_ms: 0,
            starts: starts.collect(),
            is_new: false,
        }
    };
    state.nodes().map(|node| (node.id, Some(said(node.id)))).collect()
}

#[test]
fn raising_the_level_needs_the_latest_start_of_every_pool() {
    let mut state = cluster_of(3);
    let before = starts(&state);
    // Node 2 has restarted, perhaps with the old version.
    assert_eq!(state.apply(booted(2, 2, 77, 1 << 30)), Reply::Done);
    let raise = |starts| Command::RaiseLevel { to: NEXT, starts };
    let refusal = refused(state.apply(raise(before.clone())));
    assert_eq!(refusal, Refusal::StartedAnew { node: NodeId(2), pool: pool_id(2), to: NEXT });
    let mut missing = starts(&state);
    missing.remove(&pool_id(3));
    refused(state.apply(raise(missing)));
    assert_eq!(state.level(), Level::FIRST);
    let revision = state.revision();
    assert_eq!(state.apply(raise(starts(&state))), Reply::Done);
    assert_eq!((state.level(), state.revision()), (NEXT, revision + 1));
    // A late request succeeds and changes nothing.
    assert_eq!(state.apply(raise(before)), Reply::Done);
    assert_eq!((state.level(), state.revision()), (NEXT, revision + 1));
}

#[test]
fn a_lost_pool_holds_nothing_back() {
    let mut state = cluster_of(3);
    let mut known = starts(&state);
    known.remove(&pool_id(1));
    assert_eq!(state.apply(report(1, PoolState::Lost, 1 << 30, 0)), Reply::Done);
    assert_eq!(state.apply(Command::RaiseLevel { to: NEXT, starts: known }), Reply::Done);
}

#[test]
fn nodes_in_the_way_are_named() {
    let state = cluster_of(3);
    assert_eq!(state.next_level(&well(&state)), (NEXT, Vec::new()));
    let with = |change: fn(&mut NodeLevel)| {
        let mut said = well(&state);
        change(said.get_mut(&NodeId(2)).unwrap().as_mut().unwrap());
        state.next_level(&said)
    };
    let node = NodeId(2);
    let old = with(|said| *said = NodeLevel::of_old_program());
    assert_eq!(old, (NEXT, vec![InTheWay::OldProgram(node, Level::FIRST)]));
    let held = with(|said| said.level_max = Level::FIRST);
    assert_eq!(held, (NEXT, vec![InTheWay::Configured(node, Level::FIRST)]));
    let away = with(|said| said.starts.clear());
    assert_eq!(away, (NEXT, vec![InTheWay::PoolAway(node, pool_id(2))]));
    let mut said = well(&state);
    said.insert(node, None);
    assert_eq!(state.next_level(&said), (NEXT, vec![InTheWay::Silent(node)]));
}

#[test]
fn a_new_pool_below_the_clusters_level_is_refused() {
    let mut state = cluster_of(2);
    assert_eq!(state.apply(register(3)), Reply::Done);
    assert_eq!(state.apply(Command::RaiseLevel { to: NEXT, starts: starts(&state) }), Reply::Done);
    let Command::NodeBooted(below) = booted_with(3, 3, 1, 1, 1 << 30) else { unreachable!() };
    let refusal = refused(state.apply(Command::NodeBooted(below.clone())));
    assert!(refusal.to_string().contains("install the program"), "{refusal}");
    let risen = NodeBooted { level: NEXT, ..below };
    assert_eq!(state.apply(Command::NodeBooted(risen)), Reply::Done);
}

/// The first level allows exactly what versions without levels can read.
#[test]
fn the_first_level_matches_versions_without_levels() {
    assert_eq!(Level::FIRST.reader_version(), 6);
    let state = cluster_of(1);
    let raise = Command::RaiseLevel { to: NEXT, starts: BTreeMap::new() };
    assert_eq!(state.check_level(&raise), Ok(()));
    assert_eq!(state.check_level(&booted(1, 2, 2, 1 << 30)), Ok(()));
}

#[test]
fn a_cluster_is_new_only_while_no_pool_has_served_before() {
    let new = |state: &ClusterState| {
        let mut said = well(state);
        said.values_mut().flatten().for_each(|node| node.is_new = true);
        said
    };
    let mut state = cluster_of(3);
    assert_eq!(state.founding(&new(&state)), Founding::Complete);
    let with_third = |change: fn(&mut Option<NodeLevel>)| {
        let mut said = new(&state);
        change(said.get_mut(&NodeId(3)).expect("it has reported"));
        state.founding(&said)
    };
    assert_eq!(with_third(|it| *it = None), Founding::Incomplete);
    assert_eq!(with_third(|it| *it = Some(NodeLevel::of_old_program())), Founding::Over);
    assert_eq!(with_third(|it| it.as_mut().unwrap().is_new = false), Founding::Over);
    let unannounced = |it: &mut Option<NodeLevel>| {
        let start = PoolStart { boot_counter: 1, incarnation: 3 };
        it.as_mut().unwrap().starts.insert(pool_id(33), start);
    };
    assert_eq!(with_third(unannounced), Founding::Incomplete);
    state.apply(Command::ReplacePool { node: NodeId(1), pool: pool_id(1), guarded: true });
    assert_eq!(state.founding(&new(&state)), Founding::Over, "all pools may be replacements");
}
