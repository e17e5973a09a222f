//! Which wrapping keys the nodes have and the replicas need, and what is wrong with that.

use std::collections::{BTreeMap, BTreeSet};

use ballast_api::v1 as api;
use ballast_block::show::show_size;
use ballast_block::{GroupId, KeyId, NodeId, ReplicaId};
use ballast_cluster::health::NodeReportV1;
use ballast_cluster::keys::KeyV1;
use ballast_cluster::volumes::handle;
use ballast_cluster::{Replica, Volume, VolumePhase};

use super::snapshots::rewrite_under_way;
use super::{degraded, note};
use crate::report::ancestry::api_rewrite;
use crate::report::{StatusReport, count, plain_data};

/// Volumes that are named as examples.
const EXAMPLES: usize = 3;

/// The replicas of volumes that stay, unless they are lost.
fn replicas(seen: &StatusReport) -> impl Iterator<Item = (&Volume, &Replica)> {
    let volumes = seen.state.volumes().filter(|volume| volume.phase != VolumePhase::Deleting);
    volumes.flat_map(|volume| {
        let members = seen.with_joining(volume);
        members.filter(|replica| !replica.is_lost()).map(move |replica| (volume, replica))
    })
}

pub(super) fn replicas_without_key(seen: &StatusReport) -> BTreeSet<ReplicaId> {
    let lacking = replicas(seen).filter(|(volume, replica)| seen.lacks_key(volume, replica));
    lacking.map(|(_, replica)| replica.id).collect()
}

/// The volumes that have a replica whose data keys an older version of `key` wraps, by group.
pub fn wrapped_before<'a>(seen: &'a StatusReport, key: &KeyId) -> Vec<&'a Volume> {
    let is_old = |replica: &Replica| {
        let used = seen.key_report(replica).map(|said| said.key.id());
        used.is_some_and(|used| used.name == key.name && used.version < key.version)
    };
    let old = replicas(seen).filter(|(_, replica)| is_old(replica));
    BTreeMap::from_iter(old.map(|(volume, _)| (volume.part.group_id, volume)))
        .into_values()
        .collect()
}

/// Whether only its replicas know that a volume is encrypted, as after a recovery.
fn is_forgotten(seen: &StatusReport, volume: &Volume) -> bool {
    let has_key = |replica| seen.key_report(replica).is_some();
    volume.encryption.is_none() && seen.with_joining(volume).any(has_key)
}

/// The answer to `ListKeys`.
pub fn list(seen: &StatusReport) -> api::ListKeysResponse {
    let held: Vec<(&String, Vec<KeyId>)> = answering(seen)
        .map(|(name, report)| (name, report.keys.iter().map(KeyV1::id).collect()))
        .collect();
    let in_use = seen.state.keys().values().map(|key| &key.id);
    let known = held.iter().flat_map(|(_, keys)| keys).chain(in_use);
    let mut needs: BTreeMap<KeyId, BTreeSet<String>> =
        known.map(|key| (key.clone(), BTreeSet::new())).collect();
    let mut unheard = Vec::new();
    for (volume, replica) in replicas(seen) {
        let said = seen.key_report(replica);
        if let Some(said) = said {
            needs.entry(said.key.id()).or_default().insert(handle(volume));
        }
        // A key that is asked for may yet be wrapped with any version.
        let asked = volume.key_asked().or_else(|| is_forgotten(seen, volume).then_some(0));
        if asked.is_some_and(|asked| said.is_none_or(|said| said.asked < asked)) {
            unheard.push(seen.name_of(replica.node).to_owned());
        }
    }
    let reports = seen.state.nodes().flat_map(|node| seen.reports_of(node.id));
    for kept in reports.flat_map(|report| &report.kept_keys) {
        let volume = seen.state.volume_of_group(GroupId(kept.group_id));
        let name = volume.map_or_else(|| "the deleted source of a clone".to_owned(), handle);
        needs.entry(kept.key.id()).or_default().insert(name);
    }
    let key = |id: &KeyId| {
        let is_same = |other: &KeyId| other.fingerprint == id.fingerprint;
        let lacking = held.iter().filter(|(_, keys)| !keys.iter().any(is_same));
        // A file may hold a needed key under another name.
        let all = needs.iter().filter(|(other, _)| is_same(other)).flat_map(|(_, volumes)| volumes);
        let volumes = BTreeSet::from_iter(all);
        let used = seen.state.keys().values().find(|key| is_same(&key.id));
        api::Key {
            name: id.name.clone(),
            version: id.version,
            fingerprint: id.fingerprint,
            in_use: used.is_some(),
            saved: used.is_some_and(|key| key.is_saved),
            missing_on: lacking.map(|(name, _)| (*name).clone()).collect(),
            volumes: count(volumes.len()),
            some_volumes: volumes.into_iter().take(EXAMPLES).cloned().collect(),
        }
    };
    let in_memory = answering(seen).flat_map(|(node, report)| {
        report.keys_only_in_memory.iter().map(move |held| (node, &held.problem))
    });
    let problems = problems(seen).chain(in_memory);
    api::ListKeysResponse {
        keys: needs.keys().map(key).collect(),
        unheard_replicas: count(unheard.len()),
        unheard_nodes: BTreeSet::from_iter(unheard).into_iter().collect(),
        problems: problems.map(|(node, problem)| format!("{node}: {problem}")).collect(),
    }
}

/// The name and the report of each node that answers.
fn answering(seen: &StatusReport) -> impl Iterator<Item = (&String, &NodeReportV1)> {
    seen.state.nodes().filter_map(|node| Some((&node.name, seen.node_report(node.id)?)))
}

/// The first few of `volumes`, for a message.
pub(super) fn examples(volumes: impl IntoIterator<Item = String>) -> String {
    let mut volumes = volumes.into_iter();
    let first = Vec::from_iter(volumes.by_ref().take(EXAMPLES)).join(", ");
    if volumes.next().is_some() { first + ", ..." } else { first }
}

fn problems(seen: &StatusReport) -> impl Iterator<Item = (&String, &String)> {
    answering(seen)
        .flat_map(|(name, report)| report.key_problems.iter().map(move |problem| (name, problem)))
}

fn not_reloadable(node: &str, report: &NodeReportV1) -> Option<api::HealthReason> {
    let problem = &report.keys_only_in_memory.first()?.problem;
    let keys = examples(report.keys_only_in_memory.iter().map(|held| held.key.id().to_string()));
    let message = format!(
        "node {node} could not load its keys again after a restart ({keys}): {problem}. Volumes \
         keep serving. Fix the cause before you restart the node"
    );
    Some(degraded("key-not-reloadable", node, message))
}

/// Adds a reason for each missing key, each node that has keys only in memory, and each rekey.
pub fn all(seen: &StatusReport, reasons: &mut Vec<api::HealthReason>) {
    let mut missing: BTreeMap<KeyId, (BTreeSet<NodeId>, BTreeSet<String>)> = BTreeMap::new();
    for (volume, replica) in replicas(seen) {
        if let Some(said) = seen.key_report(replica).filter(|said| said.is_missing) {
            let (nodes, volumes) = missing.entry(said.key.id()).or_default();
            nodes.insert(replica.node);
            volumes.insert(handle(volume));
        }
    }
    for (key, (nodes, volumes)) in missing {
        let nodes = Vec::from_iter(nodes.into_iter().map(|node| seen.name_of(node))).join(", ");
        let some = examples(volumes);
        let message = format!(
            "key {key} (fingerprint {:016x}) is missing on {nodes}, so replicas there cannot \
             serve ({some}): copy the key file into keys.dir there. No data is damaged. If no copy \
             of the key is left, restart no node, and copy the volumes that still serve",
            key.fingerprint
        );
        reasons.push(degraded("key-missing", &key.to_string(), message));
    }
    reasons.extend(answering(seen).filter_map(|(node, report)| not_reloadable(node, report)));
    let ready = seen
        .state
        .volumes()
        .filter(|volume| !volume.headless && volume.phase == VolumePhase::Ready);
    reasons.extend(ready.filter_map(|volume| rekey(seen, volume)));
}

fn rekey(seen: &StatusReport, volume: &Volume) -> Option<api::HealthReason> {
    seen.encryption(volume)?.rekeying.filter(|&is_rekeying| is_rekeying)?;
    let progress = seen.leader(volume.part.group_id).and_then(|(_, leader)| leader.rewrite);
    let (name, subject) = (&volume.name, format!("volume {} is being rekeyed", volume.name));
    let waits_for = |what| note("rekeying", name, format!("{subject}: waiting for {what}"));
    Some(match progress.map(api_rewrite) {
        _ if volume.rewrites.open().is_some() => waits_for("a rollback or flatten to finish"),
        None => waits_for("a leader that has the key"),
        Some(progress) => {
            rewrite_under_way("rekeying", name, &subject, progress, "overwrite the block")
        }
    })
}

pub fn notes(seen: &StatusReport) -> Vec<api::HealthReason> {
    let used = seen.state.volumes().filter_map(Volume::key);
    let used = BTreeSet::from_iter(used).into_iter().filter_map(|name| seen.state.keys().get(name));
    let unsaved = used.filter(|key| !key.is_saved).map(|key| {
        let message = format!(
            "no copy of key {} has been confirmed, and losing the key loses its volumes: store a \
             copy of the key file away from the nodes, then run `ballastctl key confirm COPY`",
            key.id
        );
        note("key-not-saved", &key.id.to_string(), message)
    });
    let unusable = problems(seen)
        .map(|(node, problem)| note("key-unusable", node, format!("node {node}: {problem}")));
    let forgotten =
        seen.state.volumes().filter(|volume| volume.is_live() && is_forgotten(seen, volume));
    let forgotten = forgotten.map(|Volume { name, .. }| {
        let message = format!(
            "a cluster recovery lost the record that volume {name} is encrypted, so new clones of \
             the volume would be unencrypted: raise the cluster to feature level 7, which \
             restores the record, or run `ballastctl volume rekey {name}`"
        );
        note("rekey-forgotten", name, message)
    });
    unsaved.chain(unusable).chain(forgotten).chain(plain_data_notes(seen)).collect()
}

/// One note for each pool that has plain data of encrypted volumes, and each reason.
fn plain_data_notes(seen: &StatusReport) -> impl Iterator<Item = api::HealthReason> {
    let encrypted =
        seen.state.volumes().filter(|volume| volume.encryption.is_some()).map(|volume| volume.id);
    let mut pools: BTreeMap<_, (u64, Vec<String>)> = BTreeMap::new();
    for id in BTreeSet::from_iter(encrypted.chain(seen.state.erasures().volumes())) {
        for pool in plain_data::of(seen, id).into_iter().flat_map(|plain| plain.pools) {
            let entry = pools.entry((pool.node_name, pool.pool_id, pool.waits_for));
            let (_, volumes) = entry.or_insert((pool.left_bytes, Vec::new()));
            volumes.push(seen.state.volume(id).map_or_else(|| id.to_string(), handle));
        }
    }
    pools.into_iter().map(|((node, pool, waits_for), (left_bytes, volumes))| {
        let some = examples(volumes);
        let state = match waits_for.is_empty() {
            true => format!("erasure is in progress, with {} left", show_size(left_bytes)),
            false => format!("not erased yet, because {waits_for}"),
        };
        let message = format!(
            "pool {pool} of {node} still holds unencrypted data from before the rekey of {some}: \
             {state}"
        );
        note("plain-data-remains", &pool, message)
    })
}
