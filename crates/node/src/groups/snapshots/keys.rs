//! Has a volume's leader log the keys that the cluster group asks for: the first data key, a new
//! one, or all of them under a newer wrapping key. Also reports which key a replica needs, and
//! one that a recovered cluster has forgotten.

use std::collections::{BTreeMap, BTreeSet};

use ballast_block::{Feature, GroupId};
use ballast_cluster::health::{KeptKeyV1, ReplicaKeyV1};
use ballast_cluster::keys::{Encryption, KeyCommand, Restore};
use ballast_cluster::{Command, Volume};
use ballast_raft_store::replica::Replica;
use ballast_volume::state::VolumeState;
use ballast_volume::state::keys::Keys;
use ballast_volume::volume_group::VolumeGroup;

use crate::groups::Groups;
use crate::peers::redirect::Redirect;

/// What the cluster asks for, if the volume's log lacks that data key.
pub(super) fn awaited<'a>(volume: &'a Volume, applied: &VolumeState) -> Option<&'a Encryption> {
    volume.encryption.as_deref().filter(|encryption| encryption.asked > applied.keys().asked())
}

/// The command that tells the cluster of a data key which its record of the volume lacks.
pub(super) fn forgotten(
    groups: &Groups,
    volume: &Volume,
    applied: &VolumeState,
) -> Option<Command> {
    let (key, asked) = (applied.keys().wrapper()?, applied.keys().asked());
    let is_unknown = volume.encryption.as_ref().is_none_or(|encryption| encryption.asked < asked);
    (is_unknown && groups.cluster.state().level().has(Feature::RestoredKeys))
        .then_some(Command::Key(KeyCommand::Restore(Restore { volume: volume.id, key, asked })))
}

/// On the leader, which has passed the read gate. `volume` is a copy of the cluster's record.
pub(super) async fn commit(
    groups: &Groups,
    member: &VolumeGroup,
    volume: &Volume,
) -> Result<(), Redirect> {
    let new = awaited(volume, &member.state());
    let used = member.state().keys().wrapper();
    let name = new.map(|new| &new.key).or(used.as_ref().map(|used| &used.name));
    let wanted = name.and_then(|name| Some(groups.cluster.state().keys().get(name)?.id.clone()));
    // This copy of the cluster's state may be older than what another leader has acted on, and the
    // version that it names may have been destroyed since.
    let wrapper = match (wanted, used) {
        (Some(wanted), Some(used))
            if wanted.name == used.name && wanted.version <= used.version =>
        {
            new.map(|_| used)
        }
        (wanted, _) => wanted,
    };
    match wrapper {
        Some(wrapper) => Ok(member.set_keys(&wrapper, new.map(|new| new.asked)).await?),
        None => Ok(()),
    }
}

/// Whether a new volume has the data key that it needs to be ready. Its leader logs that.
pub(in crate::groups) async fn has_first(groups: &Groups, group_id: GroupId) -> bool {
    let known = groups.cluster.state().volume_of_group(group_id).cloned();
    let Some((member, volume)) = groups.volume_group(group_id).zip(known) else { return false };
    let has_key = || awaited(&volume, &member.state()).is_none();
    if !has_key() && member.leads() && member.group().wake_and_pass_gate().await.is_ok() {
        // The next round tries again.
        let _ = commit(groups, &member, &volume).await;
    }
    has_key()
}

/// The wrapping keys that a pool's replicas need apart from their own: a rewrap reaches neither a
/// kept excerpt, nor a base in a replica that waits for its removal.
pub(in crate::groups) fn kept(stored: &[Replica]) -> Vec<KeptKeyV1> {
    let holders =
        stored.iter().filter_map(Replica::base_holder).map(|holder| (holder.id(), holder));
    let of_bases = BTreeMap::from_iter(holders)
        .into_values()
        .map(|holder| (holder.group_id(), holder.excerpt()));
    let of_excerpts = stored.iter().flat_map(|replica| {
        replica.kept_excerpts().into_iter().map(|excerpt| (replica.group_id(), excerpt.bytes))
    });
    let all = of_bases.chain(of_excerpts);
    let keys = all.filter_map(|(id, bytes)| Some((id.0, Keys::in_state(&bytes)?.wrapper()?)));
    let keys = BTreeSet::from_iter(keys).into_iter();
    keys.map(|(group_id, key)| KeptKeyV1 { group_id, key: key.into() }).collect()
}

/// `None` for a replica without data keys.
pub(in crate::groups) fn report(groups: &Groups, member: &VolumeGroup) -> Option<ReplicaKeyV1> {
    let state = member.state();
    let (keys, key) = (state.keys(), state.keys().wrapper()?);
    let is_missing = groups.config.keys.find(&key).is_none();
    Some(ReplicaKeyV1 {
        key: key.into(),
        is_missing,
        is_locked: is_missing && member.is_locked(),
        asked: keys.asked(),
        has_old_blocks: keys.has_old_blocks() && !state.snapshots().has_ended(),
        is_full: keys.count() >= ballast_volume::limits::DATA_KEYS_MAX,
        plain_until: state.plain_until().map(|sequence| sequence.0),
    })
}
