//! Tests of what the status says about a volume on three nodes, and of what it must not say.

use ballast_env::clock::Instant;
use std::time::Duration;

use ballast_api::v1 as api;
use ballast_block::{ClusterId, KeyId, Level, NodeId, PoolId, ShardId};
use ballast_cluster::health::{ExposureV1, KeptKeyV1, KeyInMemoryV1, ReplicaKeyV1, SecurityV1};
use ballast_cluster::replicas::{ReplicaCommand, Step};
use ballast_cluster::{
    ClusterCommand, ClusterState, Command, PoolStart, RegisterNode, Reply, Volume,
};
use ballast_env::network::Address;
use ballast_node::cluster_group::Members;
use ballast_node::config::Contact;
use ballast_node::groups::{NodeReportV1, RebuildV1, ReplicaReportV1, StallV1};

use crate::fixtures::{add_volume, cluster, status_report, with_snapshots};
use crate::pools::{to_replace, waits_for_election};
use crate::report::StatusReport;
use crate::status::progress::Progress;
use crate::status::{domains, keys, status};

const MIB: u64 = 1 << 20;

fn founders() -> Vec<Contact> {
    let founder = |id: u16| Contact {
        node: NodeId(id.into()),
        name: format!("n{id}"),
        peer_address: Address::Tcp(([127, 0, 0, 1], id).into()),
    };
    (1..=3).map(founder).collect()
}

fn three_nodes() -> ClusterState {
    cluster(3, 44 * MIB)
}

fn create_db(state: &mut ClusterState, replicas: u32) -> Volume {
    add_volume(state, "db", replicas, &[NodeId(1)])
}

/// A volume `db` that node 1 leads, with all replicas in sync.
fn well(replicas: u32) -> StatusReport {
    let mut state = three_nodes();
    let volume = create_db(&mut state, replicas);
    for &replica in &volume.part.replicas {
        state.apply(Command::Replica(ReplicaCommand::Ready { replica }));
    }
    state.apply(Command::Replica(ReplicaCommand::GroupFormed { group_id: volume.part.group_id }));
    let member = |node: NodeId, group_id, replica, voters: Vec<u64>| ReplicaReportV1 {
        group_id,
        replica,
        role_name: if node.0 == 1 { "leader" } else { "follower" }.to_owned(),
        last_index: 100,
        caught_up: voters.clone(),
        reports_caught_up: true,
        voters,
        used_bytes: Some(MIB),
        ..Default::default()
    };
    let report = |node: NodeId| {
        let voters = || volume.part.replicas.iter().map(|id| id.0).collect();
        let own = state.replicas_on(node).map(|it| member(node, it.group_id.0, it.id.0, voters()));
        let replicas = [member(node, 0, node.0.into(), vec![1, 2, 3])].into_iter().chain(own);
        let (replicas, links) = (replicas.collect(), vec![1, 2, 3]);
        (node, NodeReportV1 { replicas, links, pool_free: 40 * MIB, ..Default::default() })
    };
    let reports = [(ShardId(0), (1..=3).map(NodeId).map(report).collect())].into();
    let mut well = status_report(state);
    (well.members, well.nodes) = (Members::new(well.own, &founders()), 3);
    *well.reports_mut() = reports;
    assert_eq!(status(&well).reasons, []);
    well
}

fn node(report: &mut StatusReport, id: u32) -> &mut NodeReportV1 {
    report.reports_mut().get_mut(&ShardId(0)).unwrap().get_mut(&NodeId(id)).unwrap()
}

fn replica(report: &mut StatusReport, id: u32) -> &mut ReplicaReportV1 {
    &mut node(report, id).replicas[1]
}

/// Node 3's replica lacks entries. Returns its id.
fn fall_behind(report: &mut StatusReport) -> u64 {
    replica(report, 3).last_index = 5;
    let id = replica(report, 3).replica;
    replica(report, 1).caught_up.retain(|&it| it != id);
    id
}

/// All reasons and notes, a line each.
fn said(report: &StatusReport) -> String {
    let status = status(report);
    let all = status.reasons.iter().chain(&status.notes);
    all.map(|it| [&it.code, ": ", &it.message, "\n"].concat()).collect()
}

#[track_caller]
fn assert_says(report: &StatusReport, wanted: &[&str], unwanted: &[&str]) {
    let said = said(report);
    assert!(wanted.iter().all(|it| said.contains(it)), "not all of {wanted:?} in\n{said}");
    assert!(!unwanted.iter().any(|it| said.contains(it)), "one of {unwanted:?} in\n{said}");
}

#[test]
fn a_new_volume_is_named_once_most_of_its_nodes_are_down() {
    let mut state = three_nodes();
    create_db(&mut state, 3);
    let mut report = status_report(state);
    *report.reports_mut() = std::mem::take(well(3).reports_mut());
    report.reports_mut().get_mut(&ShardId(0)).unwrap().remove(&NodeId(3));
    assert_says(&report, &[], &["creation-waits"]);
    report.reports_mut().get_mut(&ShardId(0)).unwrap().remove(&NodeId(2));
    assert_says(&report, &["creation-waits: the creation of volume db is waiting for n2, n3"], &[]);
}

#[test]
fn a_stalled_rebuild_says_since_when_and_why_and_no_time_left() {
    let mut report = well(3);
    let id = fall_behind(&mut report);
    let (done_bytes, left_bytes, bytes_per_second) = (MIB, 15 * MIB, MIB);
    replica(&mut report, 1).rebuilds =
        vec![RebuildV1 { replica: id, done_bytes, left_bytes, bytes_per_second }];
    assert_says(&report, &["15 s left"], &["stalled"]);
    let last_error = "connection ended".to_owned();
    replica(&mut report, 1).stalls =
        vec![StallV1 { replica: id, seconds: 45, failures: 14, last_error }];
    let words = ["rebuild-stalled", "on n3: no progress for 45 s, 14 attempts", "connection ended"];
    assert_says(&report, &words, &["s left", "catching up"]);
    replica(&mut report, 1).rebuilds.clear();
    assert_says(&report, &words, &["catching up"]);
}

#[test]
fn a_replica_whose_log_stands_still_is_not_said_to_catch_up() {
    let (mut report, progress, begun) = (well(3), Progress::default(), Instant::default());
    fall_behind(&mut report);
    for (seconds, last_index, is_stalled) in [(0, 5, false), (20, 6, false), (40, 6, true)] {
        replica(&mut report, 3).last_index = last_index;
        report.standing_still =
            progress.standing_still(&report, begun.after(Duration::from_secs(seconds)));
        assert_eq!(said(&report).contains("no progress for 20 s"), is_stalled);
        assert_ne!(said(&report).contains("catching up"), is_stalled);
    }
}

#[test]
fn a_creation_without_progress_for_a_minute_is_reported_with_its_cause() {
    let (mut report, progress, begun) = (well(3), Progress::default(), Instant::default());
    report.state = three_nodes();
    let volume = create_db(&mut report.state, 3);
    let after = |report: &mut StatusReport, seconds| {
        report.stuck = progress.stuck(report, begun.after(Duration::from_secs(seconds)));
        status(report).reasons.into_iter().find(|it| it.code == "no-progress").map(|it| it.message)
    };
    assert_eq!([after(&mut report, 0), after(&mut report, 59)], [None, None]);
    report
        .state
        .apply(Command::Replica(ReplicaCommand::Ready { replica: volume.part.replicas[0] }));
    assert_eq!(after(&mut report, 70), None, "that was progress");
    let last = *report.state.replica(volume.part.replicas[2]).unwrap();
    node(&mut report, last.node.0).not_created.insert(last.id.0, "the pool is full".to_owned());
    let said = after(&mut report, 130).unwrap();
    assert!(said.contains("creation of volume db") && said.contains("the pool is full"), "{said}");
}

#[test]
fn a_pool_that_is_too_small_says_what_it_holds_and_needs() {
    let mut report = well(3);
    fall_behind(&mut report);
    (replica(&mut report, 3).cramped, node(&mut report, 3).pool_free) = (true, 0);
    assert_says(
        &report,
        &["rebuild-stalled", "no space", "pool-full"],
        &["catching up", "too-small"],
    );
    replica(&mut report, 1).used_bytes = Some(100 * MIB);
    assert_says(
        &report,
        &["the pool of n3 has a capacity of 44 MiB but its replicas need 100 MiB"],
        &["pool-full"],
    );
}

#[test]
fn a_move_to_a_full_pool_is_blocked_and_nobody_is_told_to_replace_that() {
    let mut report = well(1);
    let start = PoolStart { boot_counter: 1, incarnation: 1 };
    let starts = report.state.pools().map(|pool| (pool.id, start)).collect();
    report.state.apply(Command::Cluster(ClusterCommand::RaiseLevel { to: Level::NEWEST, starts }));
    let db = report.state.find_volume("db").unwrap().clone();
    let (add, drop) = (vec![PoolId::from_bytes([3; 16])], db.part.replicas.clone());
    let begin = db.change_command(Step::Begin {
        add,
        drop,
        bytes: 0,
        motive: Default::default(),
        skip_verify: false,
    });
    let Reply::Volume(db) = report.state.apply(begin) else { panic!("it is refused") };
    let (group_id, new) = (db.part.group_id.0, db.part.joining()[0].0);
    let joining = ReplicaReportV1 { group_id, replica: new, ..Default::default() };
    node(&mut report, 3).replicas.push(joining);
    let notes = |report: &StatusReport| format!("{:?}", status(report).notes);
    assert!(notes(&report).contains("replicas-changing"));
    replica(&mut report, 3).cramped = true;
    replica(&mut report, 1).used_bytes = Some(100 * MIB);
    assert!(
        ["change-blocked", "the pool of n3 is full"].iter().all(|it| notes(&report).contains(it))
    );
    assert_says(&report, &[], &["pool replace"]);
}

#[test]
fn a_volume_with_all_its_replicas_has_the_health_of_its_worst_condition() {
    use api::{ClusterHealth as Cluster, VolumeHealth as Health};
    let shown = |change: fn(&mut ReplicaReportV1)| {
        let mut report = well(3);
        change(&mut node(&mut report, 1).replicas[1]);
        let (volume, status) = (report.state.find_volume("db").unwrap(), status(&report));
        (
            StatusReport::volume(&report, volume).health(),
            status.health(),
            status.counts.unwrap().volumes_ok,
        )
    };
    assert_eq!(shown(|_| {}), (Health::Ok, Cluster::Ok, 1));
    assert_eq!(shown(|it| it.differing = 1), (Health::Degraded, Cluster::Degraded, 0));
    assert_eq!(shown(|it| it.unrepaired = 1), (Health::DataLoss, Cluster::Degraded, 0));
    assert_eq!(shown(|it| it.waits_ms = 60_000), (Health::Unavailable, Cluster::Unavailable, 0));
}

#[test]
fn an_open_node_takes_the_place_of_ok_and_of_nothing_worse() {
    use api::ClusterHealth as Health;
    let mut report = well(3);
    let mut shown = |requires, exposure: Option<(&[&str], bool)>, disk_stalls| {
        let exposure = exposure.map(|(reachable, allows_plain)| ExposureV1 {
            reachable: reachable.iter().map(|it| it.to_string()).collect(),
            allows_plain,
        });
        let second = node(&mut report, 2);
        second.security = Some(SecurityV1 { requires, exposure, ..Default::default() });
        second.disk_stalls = disk_stalls;
        let status = status(&report);
        (status.health(), status.open_on_purpose)
    };
    assert_eq!(shown(false, Some((&["hosts"], false)), false), (Health::Open, false));
    assert_eq!(shown(false, Some((&["peers"], true)), false), (Health::Open, true));
    assert_eq!(shown(false, None, false), (Health::Open, true), "release 0.2.0");
    assert_eq!(shown(false, Some((&[], false)), false).0, Health::Ok, "loopback");
    assert_eq!(shown(true, Some((&["hosts"], false)), false).0, Health::Ok);
    assert_eq!(shown(false, Some((&["hosts"], false)), true).0, Health::Degraded);
}

#[test]
fn a_record_from_before_a_move_is_shown_with_the_health_of_the_present_replicas() {
    let report = well(3);
    let mut older = report.state.find_volume("db").unwrap().clone();
    older.part.replicas[0].0 += 100;
    assert_eq!(StatusReport::volume(&report, &older).health(), api::VolumeHealth::Ok);
    assert_eq!(
        report.with_joining(&older).filter(|replica| report.replica(replica).in_sync).count(),
        3
    );
}

#[test]
fn a_damaged_map_has_its_own_reason_and_an_only_copy_is_not_said_to_catch_up() {
    for (replicas, on, words) in [(1, 1, "no other copy"), (3, 3, "fetched from another replica")] {
        let mut report = well(replicas);
        let damaged = replica(&mut report, on);
        (damaged.map_lost, damaged.suspect) = (true, true);
        assert_says(&report, &["map-damaged", words], &["catching up"]);
    }
}

#[test]
fn a_volume_whose_voters_were_replaced_needs_recovery_and_an_election_does_not() {
    let mut report = well(3);
    replica(&mut report, 1).role_name = "candidate".to_owned();
    assert_says(&report, &["an election is in progress"], &["ballastd recover"]);
    let survivor = replica(&mut report, 1);
    survivor.voters = vec![survivor.replica, 9001, 9002];
    for id in [2, 3] {
        let new = replica(&mut report, id);
        (new.role_name, new.last_index, new.voters) = ("learner".to_owned(), 0, Vec::new());
    }
    assert_says(&report, &["ballastd recover"], &["election is in progress"]);
}

#[test]
fn a_new_cluster_waits_for_its_first_node_and_needs_no_recovery() {
    let mut report = status_report(ClusterState::new(ClusterId::from_bytes([1; 16])));
    (report.own, report.members, report.nodes) =
        (NodeId(2), Members::new(NodeId(2), &founders()), 3);
    report
        .reports_mut()
        .insert(ShardId(0), [2, 3].map(|id| (NodeId(id), NodeReportV1::default())).into());
    assert_says(&report, &["a new cluster is created by n1"], &["recover", "level-behind"]);
}

#[test]
fn replacing_a_pool_waits_for_an_election_and_offers_force_only_for_a_real_lack() {
    let request = api::ReplacePoolRequest { node: "n1".to_owned(), ..Default::default() };
    let mut report = well(3);
    report.reports_mut().get_mut(&ShardId(0)).unwrap().remove(&NodeId(1));
    let refusal = |report: &_| to_replace(report, &request).err().unwrap().message;
    assert!(waits_for_election(&report, &request));
    assert!(refusal(&report).contains("unknown which") && !refusal(&report).contains("force"));
    replica(&mut report, 3).suspect = true;
    assert!(!waits_for_election(&report, &request) && refusal(&report).contains("--force"));
}

#[test]
fn a_low_level_a_pool_in_memory_and_a_grown_disk_are_notes() {
    let mut report = well(3);
    node(&mut report, 2).pool_in_memory = true;
    node(&mut report, 3).pool_unused = 1 << 30;
    node(&mut report, 1).pool_outgrown = true;
    assert_says(&report, &["of n1 exceeds the size to which its pool can grow"], &[]);
    assert_says(
        &report,
        &["is at feature level 1", "of n2 is stored in memory", "of n3 has grown by 1 GiB"],
        &[],
    );
    assert_eq!(status(&report).health(), api::ClusterHealth::Ok);
    assert_says(&status_report(with_snapshots(1, 0)), &[], &["level-behind"]);
}

#[test]
fn a_volume_whose_majority_needs_a_stalled_replica_is_unavailable() {
    let mut report = well(3);
    fall_behind(&mut report);
    report.reports_mut().get_mut(&ShardId(0)).unwrap().remove(&NodeId(2));
    assert_says(&report, &["volume-degraded"], &["volume-unavailable"]);
    replica(&mut report, 3).cramped = true;
    assert_says(&report, &["volume-unavailable", "I/O is blocked: start n2"], &["volume-degraded"]);
}

#[test]
fn a_node_without_a_quorum_does_not_ask_to_be_started() {
    let mut report = well(3);
    let own = report.own;
    let reports = report.reports_mut().get_mut(&ShardId(0)).unwrap();
    reports.retain(|node, _| *node == own);
    reports.get_mut(&own).unwrap().replicas.clear();
    let wanted = "is running, but the cluster has no quorum. Start the other nodes";
    assert_says(&report, &[wanted], &["I/O is blocked: start"]);
}

#[test]
fn writes_that_wait_for_a_pool_that_is_too_small_name_its_node() {
    let mut report = well(3);
    replica(&mut report, 1).waits_ms = 9_000;
    assert_says(&report, &["get an error): delete or trim"], &["stop n3"]);
    replica(&mut report, 3).cramped = true;
    replica(&mut report, 1).used_bytes = Some(100 * MIB);
    assert_says(&report, &["stop n3, whose pool is too small"], &["get an error): delete"]);
}

#[test]
fn the_least_size_of_a_replacement_holds_the_data_of_its_volumes() {
    let mut report = well(3);
    report.reports_mut().get_mut(&ShardId(0)).unwrap().remove(&NodeId(3));
    replica(&mut report, 1).used_bytes = Some(1000 * MIB);
    let request = api::ReplacePoolRequest { node: "n3".to_owned(), ..Default::default() };
    let least = to_replace(&report, &request).unwrap().1 / MIB;
    assert!((1200..2000).contains(&least), "{least} MiB");
}

#[test]
fn a_base_that_a_pool_keeps_for_a_stray_clone_is_shown_and_keeps_its_key_needed() {
    let mut report = well(3);
    let key = KeyId { name: "k".to_owned(), version: 1, fingerprint: 7 }.into();
    node(&mut report, 3).kept_keys = vec![KeptKeyV1 { group_id: 99, key }];
    node(&mut report, 3).stray_clones = [(12, "copy".to_owned())].into();
    assert_eq!(keys::list(&report).keys[0].some_volumes, ["the deleted source of a clone"]);
    let note = status(&report).notes.into_iter().find(|it| it.code == "stray-clone").unwrap();
    assert!(note.object == "n3" && note.message.contains("replica 12 of clone copy,"));
}

#[test]
fn a_replica_that_waits_for_a_page_of_its_map_is_named_with_the_way_out() {
    let mut report = well(3);
    let waiting = node(&mut report, 3);
    waiting.unloaded = vec![waiting.replicas.remove(1).group_id];
    assert_says(&report, &["volume db on n3 cannot start", "accept-loss --node n3"], &[]);
}

#[test]
fn a_recovered_volume_names_the_survivor_that_it_waits_for() {
    let mut report = well(3);
    for id in 1..=3 {
        let waiting = node(&mut report, id);
        waiting.awaited_survivors = [(waiting.replicas.remove(1).group_id, 3)].into();
    }
    assert_says(
        &report,
        &["db was recovered, and is waiting for n3", "replace --node n3 --force"],
        &[],
    );
}

#[test]
fn a_disk_that_stalls_is_named() {
    let mut report = well(3);
    node(&mut report, 2).disk_stalls = true;
    let reason = status(&report).reasons.into_iter().find(|it| it.code == "disk-stalled").unwrap();
    assert!(reason.message.contains("of n2 has not completed"), "{}", reason.message);
}

#[test]
fn a_diverged_replica_is_not_said_to_catch_up() {
    let mut report = well(3);
    let diverged = replica(&mut report, 3);
    (diverged.diverged, diverged.suspect) = (true, true);
    assert_says(&report, &["on n3 has diverged", "Export the replica"], &["catching up"]);
}

#[test]
fn a_volume_that_only_its_replicas_know_as_encrypted_is_named_and_keeps_old_keys_needed() {
    let mut report = well(3);
    let key = KeyId { name: "k".to_owned(), version: 2, fingerprint: 7 }.into();
    node(&mut report, 1).replicas[1].key = Some(ReplicaKeyV1 { key, ..Default::default() });
    assert!(status(&report).notes.iter().any(|it| it.code == "rekey-forgotten"));
    assert_eq!(keys::list(&report).unheard_nodes, ["n2", "n3"]);
}

fn wrapping_key() -> KeyId {
    KeyId { name: "default".to_owned(), version: 1, fingerprint: 7 }
}

/// The same as [`well`], with a key that all nodes have.
fn encrypted(replicas: u32) -> StatusReport {
    let mut report = well(replicas);
    for id in 1..=3 {
        let own = node(&mut report, id);
        own.keys = vec![wrapping_key().into()];
        if let Some(replica) = own.replicas.get_mut(1) {
            replica.key = Some(ReplicaKeyV1 { key: wrapping_key().into(), ..Default::default() });
        }
    }
    report
}

/// Takes the key from a node. Without a restart, its replica keeps the unwrapped data key.
fn take_key(report: &mut StatusReport, id: u32, restarts: bool) {
    let own = node(report, id);
    own.keys.clear();
    if let Some(key) = own.replicas.get_mut(1).and_then(|replica| replica.key.as_mut()) {
        (key.is_missing, key.is_locked) = (true, restarts);
    }
}

/// The nodes on whose replicas `db` can rely, and whether its key is lost.
fn reliance(report: &StatusReport) -> (Vec<u32>, bool) {
    let volume = report.state.volumes().next().unwrap();
    let reliable = report.counted(volume).filter(|replica| report.is_reliable(volume, replica));
    let mut nodes = Vec::from_iter(reliable.map(|replica| replica.node.0));
    nodes.sort_unstable();
    (nodes, report.is_key_lost(volume))
}

fn against_stop(report: &StatusReport, id: u32) -> Vec<String> {
    report.shortfalls(&[NodeId(id)].into()).iter().map(ToString::to_string).collect()
}

#[test]
fn a_volume_relies_only_on_replicas_that_are_in_sync_and_have_the_key() {
    let mut report = encrypted(3);
    assert_eq!(reliance(&report), (vec![1, 2, 3], false));
    take_key(&mut report, 2, true);
    assert_eq!(reliance(&report), (vec![1, 3], false));
    assert_eq!(against_stop(&report, 2), [""; 0]);
    assert_eq!(against_stop(&report, 3), ["volume db would have 1 of 3 replicas in sync"]);
    let keyless = ballast_block::ReplicaId(replica(&mut report, 2).replica);
    assert_eq!(Vec::from_iter(keys::replicas_without_key(&report)), [keyless]);
    fall_behind(&mut report);
    assert_eq!(reliance(&report), (vec![1], false));
}

#[test]
fn a_key_is_not_lost_while_a_replica_serves_with_the_unwrapped_data_key() {
    let mut report = encrypted(3);
    (1..=3).for_each(|id| take_key(&mut report, id, id != 1));
    assert_eq!(reliance(&report), (vec![], false));
    take_key(&mut report, 1, true);
    assert_eq!(reliance(&report), (vec![], true));
}

#[test]
fn the_key_of_an_only_replica_is_not_lost_while_another_node_has_it() {
    let mut report = encrypted(1);
    (1..=2).for_each(|id| take_key(&mut report, id, true));
    assert_eq!(reliance(&report), (vec![], false));
    take_key(&mut report, 3, true);
    assert_eq!(reliance(&report), (vec![], true));
}

#[test]
fn a_key_that_is_only_in_memory_degrades_the_status_and_forbids_the_stop_of_its_node() {
    let mut report = encrypted(3);
    let held = KeyInMemoryV1 { key: wrapping_key().into(), problem: "sealed".to_owned() };
    node(&mut report, 2).keys_only_in_memory.push(held);
    assert_eq!(status(&report).health(), api::ClusterHealth::Degraded);
    assert_says(&report, &["key-not-reloadable: node n2", "sealed"], &["key-unusable"]);
    assert_eq!(keys::list(&report).problems, ["n2: sealed"]);
    assert_eq!(reliance(&report), (vec![1, 2, 3], false));
    assert_eq!(against_stop(&report, 1), [""; 0]);
    let refusal = "node n2 could not load key default.1 again after a restart";
    assert_eq!(against_stop(&report, 2), [refusal]);
    assert_eq!(report.needs()[&NodeId(2)].1.to_string(), refusal);
    assert!(report.lost_majorities(&[NodeId(2)].into()).is_empty());
}

/// Gives each node a zone, or no label for an empty name.
fn in_zones(mut report: StatusReport, zones: [&str; 3]) -> StatusReport {
    for (id, zone) in (1..).zip(zones) {
        let known = report.state.node(NodeId(id)).unwrap().clone();
        let label = (!zone.is_empty()).then(|| ("zone".to_owned(), zone.to_owned()));
        let (name, peer_address) = (known.name, known.peer_address);
        let labels = label.into_iter().collect();
        let register = RegisterNode { node: NodeId(id), name, peer_address, labels };
        report.state.apply(Command::RegisterNode(register));
    }
    report
}

#[test]
fn a_majority_in_one_of_two_zones_is_a_note() {
    let report = in_zones(well(3), ["a", "a", "b"]);
    assert_eq!(status(&report).reasons, []);
    let wanted = "1 volume stops if zone a fails: add a node in a third zone (affects db)";
    assert_says(&report, &[wanted], &["zone b"]);
    let volume = report.state.volumes().next().unwrap();
    let warning = "volume db stops if zone a fails: add a node in a third zone";
    assert_eq!(domains::volume_warnings(&report.state, volume), [warning]);
}

#[test]
fn nothing_is_said_of_zones_without_two_named_ones_or_for_an_only_replica() {
    for zones in [["", "", ""], ["a", "a", "a"], ["", "", "a"], ["a", "a", ""], ["a", "b", "c"]] {
        assert_says(&in_zones(well(3), zones), &[], &["in-one-domain"]);
    }
    assert_says(&in_zones(well(1), ["a", "a", "b"]), &[], &["majority-in-one-domain"]);
}
