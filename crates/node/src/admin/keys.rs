//! Takes wrapping keys into use, and asks volumes for a rewrap or a rekey. Call these on shard 0,
//! which hears from every node.
//!
//! Never sees a key of another node, only its fingerprint.

use std::collections::BTreeMap;
use std::time::Duration;

use ballast_block::key::DEFAULT_KEY;
use ballast_block::{KeyId, NodeId, ShardId, VolumeId};
use ballast_cluster::health::Observation;
use ballast_cluster::keys::{self, KeyCommand, KeyError, KeyV1, Rekey};
use ballast_cluster::limits::SNAPSHOT_POOL_PERCENT_MAX;
use ballast_cluster::{ClusterState, Command, Error, Replica, Volume};

use super::{Admin, AdminError};
use crate::groups::Cover;

/// Longest wait for leaders to log their keys. What is asked for stays so afterwards.
const LOGGED_MAX: Duration = Duration::from_secs(5);

const REKEY_REMEDY: &str = "its snapshots and its source keep their blocks, so those are stored \
    twice; let other rekeys end, or delete snapshots or other volumes there";

/// The keys of each node that answers.
type Held = BTreeMap<NodeId, Vec<KeyId>>;

/// Takes the highest version of a key into use that all answering nodes have, and returns it.
///
/// # Errors
/// [`AdminError`]; [`AdminError::KeyMissing`] if a node lacks the version in use.
pub async fn adopt(admin: &Admin, name: &str) -> Result<KeyId, AdminError> {
    keys::check_name(name)?;
    let reports = admin.reports_on(Cover::NODE).await.into_iter();
    let held: Held = reports
        .filter(|(place, _)| place.shard == ShardId(0))
        .map(|(place, report)| (place.node, report.keys.iter().map(KeyV1::id).collect()))
        .collect();
    let used = admin.cluster_state().keys().get(name).map(|key| key.id.clone());
    let key = choose(name, used.as_ref(), &held)?;
    if Some(&key) != used.as_ref() {
        admin.decide(Command::Key(KeyCommand::Use(key.clone()))).await?;
    }
    Ok(key)
}

fn choose(name: &str, used: Option<&KeyId>, held: &Held) -> Result<KeyId, AdminError> {
    let lacking = |key: &KeyId| -> Vec<NodeId> {
        let has =
            |keys: &[KeyId]| keys.iter().any(|candidate| candidate.fingerprint == key.fingerprint);
        held.iter().filter(|(_, keys)| !has(keys)).map(|(node, _)| *node).collect()
    };
    let is_newer =
        |key: &&KeyId| key.name == name && used.is_none_or(|old| key.version > old.version);
    let newer = || held.values().flatten().filter(is_newer);
    if let Some(key) = newer().filter(|key| lacking(key).is_empty()).max() {
        return Ok(key.clone());
    }
    let key = used.or_else(|| newer().min_by_key(|key| lacking(key).len()));
    let key = key.ok_or_else(|| Error::from(KeyError::UnknownKey(name.to_owned())))?.clone();
    match lacking(&key) {
        nodes if nodes.is_empty() => Ok(key),
        nodes => Err(AdminError::KeyMissing { key, nodes }),
    }
}

/// The key in use whose file has this fingerprint. Adopts a key that has no version in use yet.
pub async fn copied(admin: &Admin, file_fingerprint: u64) -> Result<KeyId, AdminError> {
    let mut own = admin.config.keys.keys().into_iter();
    let copied = own.rfind(|key| key.file_fingerprint() == file_fingerprint);
    admin.hear_all().await?;
    let all = Vec::from_iter(admin.cluster_state().keys().values().map(|key| key.id.clone()));
    let Some(copied) = copied.map(|key| key.id().clone()) else {
        let node = admin.config.node;
        return Err(match all.into_iter().find(|key| key.fingerprint == file_fingerprint) {
            Some(key) => AdminError::KeyMissing { key, nodes: vec![node] },
            None => AdminError::NoSuchKeyFile(node),
        });
    };
    let same = all.iter().find(|key| key.fingerprint == copied.fingerprint);
    let used = match same.or(all.iter().find(|key| key.name == copied.name)) {
        Some(used) => used.clone(),
        None => adopt(admin, &copied.name).await?,
    };
    match used.fingerprint == copied.fingerprint {
        true => Ok(used),
        false => Err(AdminError::KeyNotInUse { copied, used }),
    }
}

/// Notes that a copy of that key is kept.
pub async fn confirm(admin: &Admin, key: KeyId) -> Result<(), AdminError> {
    admin.decide(Command::Key(KeyCommand::Confirm(key))).await.map(drop)
}

/// Has these volumes wrap their data keys with the version in use, and waits briefly for that.
pub async fn rewrap(admin: &Admin, volumes: Vec<VolumeId>) -> Result<(), AdminError> {
    let until_idle = async || {
        // An older copy of the state would show every volume as idle.
        admin.hear_all().await?;
        let are_idle = |state: &ClusterState| volumes.iter().all(|id| has_reported(state, *id));
        admin.cluster.until(&admin.env, LOGGED_MAX, are_idle).await;
        Ok::<_, AdminError>(())
    };
    // The command skips a volume that is busy with snapshots, whose leader may be past its keys.
    until_idle().await?;
    admin.decide(Command::Key(KeyCommand::Rewrap(volumes.clone()))).await?;
    until_idle().await
}

fn has_reported(state: &ClusterState, id: VolumeId) -> bool {
    state.volume(id).is_none_or(|volume| volume.part.snapshots_reported == volume.snapshot_revision)
}

/// Begins to write a volume anew under a new data key, which `key` wraps, or else its present key.
/// A clone is flattened too.
pub async fn rekey(admin: &Admin, volume: &str, key: Option<&str>) -> Result<Volume, AdminError> {
    let _turn = admin.rekey_turn.lock().await;
    admin.hear_all().await?;
    let known = admin.find_volume(volume)?;
    let seen = admin.observe(Cover::All).await;
    let unheard = || AdminError::NotRead(known.name.clone(), "check its nodes".to_owned());
    let report = seen.measured_by(&known).ok_or_else(unheard)?;
    let used = report.key.as_ref().map(|key| key.key.id().name);
    let asked = known.encryption.as_ref().map(|encryption| &*encryption.key);
    let key = key.or(asked).or(used.as_deref()).unwrap_or(DEFAULT_KEY).to_owned();
    if report.key.as_ref().is_some_and(|key| key.is_full) {
        return Err(AdminError::TooManyDataKeys(known.name));
    }
    // The old blocks can't be read without their key.
    let lacks = |replica: &&Replica| {
        seen.report(replica)
            .and_then(|report| report.key.as_ref())
            .is_some_and(|key| key.is_missing)
    };
    let nodes = Vec::from_iter(
        seen.state.members_of(known.group_id).filter(lacks).map(|replica| replica.node),
    );
    if let Some(said) = report.key.as_ref().filter(|_| !nodes.is_empty()) {
        return Err(AdminError::KeyMissing { key: said.key.id(), nodes });
    }
    adopt(admin, &key).await?;
    let base = known.held().filter(|_| known.can_be_flattened());
    let adds_bytes =
        base.and_then(|id| seen.state.snapshot(id)).map_or(0, |snapshot| snapshot.1.data_bytes);
    let bytes = adds_bytes + stored_twice(&seen, &known) + promised_beside(&seen, &known);
    let adds = (bytes, SNAPSHOT_POOL_PERCENT_MAX);
    known.check_room(&seen.state, adds, &admin.absent(), REKEY_REMEDY)?;
    let (volume, seen) = (known.id, known.encryption.as_ref().map(|encryption| encryption.asked));
    let command = Command::Key(KeyCommand::Rekey(Rekey { volume, key, seen, adds_bytes }));
    let asked = admin.propose_about_volume(&command).await?;
    admin.cluster.until(&admin.env, LOGGED_MAX, |state| has_reported(state, volume)).await;
    Ok(asked)
}

/// What a rekey adds to each pool of a volume because snapshots keep the old blocks.
fn stored_twice(seen: &Observation, volume: &Volume) -> u64 {
    let used = seen.measured_by(volume).and_then(|report| report.used_bytes);
    used.filter(|_| !volume.snapshots.is_empty()).unwrap_or(0)
}

/// The most that the running rekeys of other volumes add to one pool of `volume`.
fn promised_beside(seen: &Observation, volume: &Volume) -> u64 {
    let is_running = |other: &&Volume| {
        let said = seen.measured_by(other).and_then(|report| report.key.as_ref());
        let is_due = |asked| said.is_none_or(|said| said.has_old_blocks || said.asked < asked);
        other.id != volume.id
            && other.encryption.as_ref().is_some_and(|encryption| is_due(encryption.asked))
    };
    let pools =
        |volume: &Volume| seen.state.members_of(volume.part.group_id).map(|replica| replica.pool);
    let mut promised = BTreeMap::from_iter(pools(volume).map(|pool| (pool, 0)));
    for other in seen.state.volumes().filter(is_running) {
        let flattens = other.rewrites.flatten.as_ref().map_or(0, |flatten| flatten.adds_bytes);
        for pool in pools(other) {
            promised.entry(pool).and_modify(|sum| *sum += flattens + stored_twice(seen, other));
        }
    }
    promised.into_values().max().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(version: u32, fingerprint: u64) -> KeyId {
        KeyId { name: "k".to_owned(), version, fingerprint }
    }

    fn chosen(used: Option<KeyId>, held: [&[KeyId]; 2]) -> Result<KeyId, AdminError> {
        choose("k", used.as_ref(), &(1..).map(NodeId).zip(held.map(Vec::from)).collect())
    }

    #[test]
    fn a_version_is_used_once_every_node_has_the_same_bytes() {
        let (old, both) = ([key(1, 10)], [key(1, 10), key(2, 20)]);
        assert_eq!(chosen(None, [&both, &old]), Ok(key(1, 10)));
        assert_eq!(chosen(Some(key(1, 10)), [&both, &both]), Ok(key(2, 20)));
        let other = [key(1, 10), key(2, 21)];
        assert_eq!(chosen(Some(key(1, 10)), [&both, &other]), Ok(key(1, 10)));
    }

    #[test]
    fn neither_an_older_version_nor_a_namesake_takes_the_place_of_a_missing_one() {
        let missing = AdminError::KeyMissing { key: key(2, 20), nodes: vec![NodeId(1), NodeId(2)] };
        let others = [key(1, 10), key(2, 99)];
        assert_eq!(chosen(Some(key(2, 20)), [&others, &others]), Err(missing));
        assert!(chosen(None, [&[], &[]]).unwrap_err().to_string().contains("key new k"));
    }
}
