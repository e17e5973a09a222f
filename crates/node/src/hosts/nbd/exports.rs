//! Volumes as NBD exports: decides which a caller may see and open, and attaches a client to the
//! volume or snapshot that it opens.
//!
//! Never touches a socket: `crates/node/src/hosts/nbd/mod.rs` owns the connection.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use ballast_block::{Epoch, GroupId, ShardId};
use ballast_cluster::security::Traffic;
use ballast_cluster::{ClusterState, ReplicaState, Snapshot, SnapshotPhase, Volume, VolumePhase};
use ballast_env::clock::timeout;
use ballast_env::planted::PlantedBug;
use ballast_nbd::{
    Access, Denied, ExportInfo, ExportName, ListExportsError, OpenExport, OpenExportError, Purpose,
};
use ballast_secure::AUDIT;

use super::sessions;
use super::sessions::SessionMember;
use crate::config::{LeasePolicy, NodeConfig};
use crate::groups::COPY_LAG_MAX;
use crate::hosts::Hosts;
use crate::hosts::client::{AttachError, VolumeClient};
use crate::limits::NBD_HANDSHAKE_SECONDS_MAX;
use crate::security::{Caller, Denial};
use crate::shards::HandOverError;

/// How long opening an NBD export waits for the volume's leader before it fails with a message, in
/// seconds. With Raft's default timing that is five times as long as an election or a start of all
/// nodes; with slower timing the wait is [`NBD_OPEN_ELECTIONS`] elections. A client that does not
/// retry must survive a failover, and one with other servers must get its refusal soon.
const NBD_OPEN_SECONDS_MAX: u64 = 10;
/// The same wait, in elections of the longest configured duration: two fail and one succeeds.
const NBD_OPEN_ELECTIONS: u32 = 3;

pub(crate) struct Exports<'a> {
    pub(crate) hosts: &'a Rc<Hosts>,
    /// The client's address, for the log.
    pub(crate) from: &'a str,
    pub(crate) caller: &'a Caller,
}

pub(crate) struct Opened {
    pub(crate) info: ExportInfo,
    pub(crate) attached: Attached,
}

pub(crate) enum Attached {
    /// Not at all: the client is in its handshake, or has only asked for a description.
    No,
    /// By an attachment of its own.
    Alone(Rc<VolumeClient>),
    /// By the attachment that all connections of its client share.
    Shared(Rc<VolumeClient>, SessionMember),
}

impl Attached {
    pub(crate) fn client(&self) -> Option<&Rc<VolumeClient>> {
        match self {
            Self::No => None,
            Self::Alone(client) | Self::Shared(client, _) => Some(client),
        }
    }
}

impl Exports<'_> {
    pub(crate) fn list(&self) -> Result<Vec<String>, ListExportsError> {
        let Hosts { env, config, .. } = &**self.hosts;
        let checked = config.security.check(Traffic::Hosts, self.caller, env.wall_ms());
        checked.map_err(|denial| self.deny(denial))?;
        self.volume_names()
    }

    fn volume_names(&self) -> Result<Vec<String>, ListExportsError> {
        if *self.hosts.stopping.borrow() {
            return Err(ListExportsError::ShuttingDown);
        }
        let state = self.hosts.cluster.state();
        let ready = state.volumes().filter(|volume| {
            volume.phase_for_users() == VolumePhase::Ready && !volume.is_deleted()
        });
        let host = self.caller.host();
        let is_own = |volume: &&Volume| {
            host.is_none_or(|host| volume.leases.iter().any(|lease| lease.host == host))
        };
        Ok(ready.filter(is_own).map(|volume| volume.name.clone()).collect())
    }

    /// The other shard of this node that should serve an export.
    pub(crate) fn better_shard(&self, open: &OpenExport) -> Option<ShardId> {
        let Some(wanted) = &open.name.snapshot else {
            return self.hosts.better_shard(&self.volume_of(open).ok()?);
        };
        let state = self.hosts.cluster.state();
        let volume = state.find_snapshot(wanted).map(|(volume, _)| volume);
        // This node may not have heard of the snapshot yet.
        self.hosts.better_shard(volume.or_else(|| state.find_volume(open.name.volume.as_ref()?))?)
    }

    fn volume_of(&self, open: &OpenExport) -> Result<Volume, OpenExportError> {
        if *self.hosts.stopping.borrow() {
            return Err(OpenExportError::ShuttingDown);
        }
        let only = || {
            let mut names = self.volume_names().map_err(|_| OpenExportError::ShuttingDown)?;
            match names.len() {
                1 => Ok(names.remove(0)),
                volumes => Err(OpenExportError::NotTheOnlyVolume { volumes }),
            }
        };
        let name = open.name.volume.clone().map_or_else(only, Ok)?;
        let state = self.hosts.cluster.state();
        if state.nodes().next().is_none() {
            let why = "the node has not joined its cluster yet".to_owned();
            return Err(OpenExportError::NotServedHere { why });
        }
        state.volume_by_name(&name).cloned().ok_or(OpenExportError::Unknown)
    }

    /// Whether the caller may use this export. A host has those of its own leases. Waits briefly
    /// for a lease that was just granted.
    ///
    /// A lease's epoch never passes to another host, so an old copy of the cluster's state admits
    /// no wrong one. Whether the lease is still in force is for the volume's log to say.
    async fn check_export(&self, name: &ExportName) -> Result<(), OpenExportError> {
        let Self { hosts, caller, .. } = *self;
        let check = |state: &ClusterState| {
            let volume = name.volume.as_ref().filter(|_| name.snapshot.is_none());
            let lease =
                volume.and_then(|volume| state.volume_by_name(volume)?.lease_of_epoch(name.lease?));
            hosts.config.security.check_export(caller, lease, hosts.env.wall_ms())
        };
        let mut checked = check(&hosts.cluster.state());
        if let Some(epoch) = name.lease
            && matches!(checked, Err(Denial::Expired(..) | Denial::Early(..)))
        {
            // A mapped device must try again while this node has not heard of its lease.
            let has_heard = |state: &ClusterState| state.revision() >= epoch.get();
            if !hosts.cluster.until(&hosts.env, COPY_LAG_MAX, has_heard).await {
                return Err(not_heard(epoch));
            }
            checked = check(&hosts.cluster.state());
        }
        checked.map_err(|denial| self.deny(denial))?;
        let Some(host) = caller.host() else { return Ok(()) };
        if let Some(epoch) = name.lease {
            let is_known = |state: &ClusterState| {
                matches!(
                    holder(state, name, epoch),
                    Ok(_) | Err(OpenExportError::LeaseNotInForce(_))
                )
            };
            hosts.cluster.until(&hosts.env, COPY_LAG_MAX, is_known).await;
            if holder(&hosts.cluster.state(), name, epoch)? == host
                || hosts.env.is_planted(PlantedBug::AnyHostsLease)
            {
                return Ok(());
            }
        }
        Err(self.deny(Denial::NotLeased(host.to_owned())).into())
    }

    /// Logs and counts a refusal.
    fn deny(&self, denial: Denial) -> Denied {
        self.hosts.config.security.note_refusal(Traffic::Hosts, self.from, self.caller, &denial);
        Denied { why: denial.to_string(), needs_tls: matches!(denial, Denial::TlsNeeded(_)) }
    }

    /// Opens an export, or refuses it when the volume has had no leader for too long.
    pub(crate) async fn open_in_time(
        &self,
        open: &OpenExport,
        handed_over: bool,
    ) -> Result<Opened, OpenExportError> {
        self.check_export(&open.name).await?;
        if let Some(wanted) = &open.name.snapshot {
            return self.open_snapshot(open, wanted).await;
        }
        let opening = async {
            if handed_over {
                // The shard that handed the client over may have a newer cluster state.
                let is_known = |_: &ClusterState| self.volume_of(open).is_ok();
                self.hosts.cluster.until(&self.hosts.env, COPY_LAG_MAX, is_known).await;
            }
            self.open(open).await
        };
        let opened = timeout(&self.hosts.env, open_max(&self.hosts.config), opening).await;
        opened.unwrap_or_else(|| Err(self.no_leader(open)))
    }

    /// Opens a snapshot. Before refusing it waits briefly: the snapshot or its lease may have been
    /// made through another node a moment ago.
    async fn open_snapshot(
        &self,
        open: &OpenExport,
        wanted: &str,
    ) -> Result<Opened, OpenExportError> {
        let (hosts, policy) = (self.hosts, self.hosts.config.leases);
        let may_open = |state: &ClusterState| admit_snapshot(state, open, wanted, policy).is_ok();
        hosts.cluster.until(&hosts.env, COPY_LAG_MAX, may_open).await;
        if *hosts.stopping.borrow() {
            return Err(OpenExportError::ShuttingDown);
        }
        let state = hosts.cluster.state();
        let (volume, snapshot) = admit_snapshot(&state, open, wanted, policy)?;
        let description = snapshot.id.to_string();
        let info = ExportInfo { description, ..export_info(volume, snapshot.size_bytes, open) };
        if open.purpose == Purpose::Describe {
            return Ok(Opened { info, attached: Attached::No });
        }
        self.check_shard(volume)?;
        let client = VolumeClient::of_snapshot(hosts.clone(), volume, snapshot, open.name.lease);
        let (from, volume, snapshot) = (self.from, &volume.name, &snapshot.name);
        let caller = self.caller.to_string();
        tracing::info!(target: AUDIT, from, volume, snapshot, caller, "NBD client attached");
        Ok(Opened { info, attached: Attached::Alone(Rc::new(client)) })
    }

    /// Refuses a volume of another shard: the connection could not be handed over.
    fn check_shard(&self, volume: &Volume) -> Result<(), OpenExportError> {
        let Some(shard) = self.hosts.awaited_shard(volume) else { return Ok(()) };
        let error = self.hosts.links.channels.reserve(shard).err();
        let error = error.unwrap_or(HandOverError::ShardBusy(shard));
        Err(OpenExportError::NotServedHere { why: error.to_string() })
    }

    /// The error for a volume without a leader. It lists the replicas' nodes that this node can't
    /// reach.
    fn no_leader(&self, open: &OpenExport) -> OpenExportError {
        let volume = match self.volume_of(open) {
            Ok(volume) => volume,
            Err(error) => return error,
        };
        if volume.rewrites.rolling_back().is_some() {
            return OpenExportError::RollingBack;
        }
        let hosts = &self.hosts;
        let state = hosts.cluster.state();
        let replicas = state.replicas_of(volume.part.group_id);
        let ready = replicas.filter(|replica| replica.state == ReplicaState::Ready);
        let away = ready.filter(|replica| !hosts.links.is_up(state.place_of(replica)));
        let name = |id| state.node(id).map_or_else(|| id.to_string(), |node| node.name.clone());
        let unreachable = away.map(|replica| name(replica.node)).collect::<Vec<_>>().join(", ");
        let (from, volume) = (&self.from, volume.name);
        tracing::warn!(from, volume, unreachable, "NBD client refused: the volume has no leader");
        OpenExportError::NoQuorum { unreachable }
    }

    async fn open(&self, open: &OpenExport) -> Result<Opened, OpenExportError> {
        let volume = self.volume_of(open)?;
        let read_only = open.name.access == Access::ReadOnly;
        if open.purpose == Purpose::Describe {
            // Nothing is attached: the size is what the cluster knows.
            let info = export_info(&volume, volume.size_bytes, open);
            return Ok(Opened { info, attached: Attached::No });
        }
        self.check_shard(&volume)?;
        // Another node may have called it ready, or promoted it, a moment ago.
        let is_promoted =
            |state: &ClusterState| state.volume(volume.id).and_then(Volume::standby).is_none();
        if !self.hosts.cluster.until(&self.hosts.env, COPY_LAG_MAX, is_promoted).await {
            return Err(OpenExportError::Standby);
        }
        let is_filled = |volume: &Volume| !volume.part.changes.widening && !volume.is_restoring();
        let is_copied = |state: &ClusterState| state.volume(volume.id).is_none_or(is_filled);
        if !self.hosts.cluster.until(&self.hosts.env, COPY_LAG_MAX, is_copied).await {
            return Err(OpenExportError::BeingCopied);
        }
        let epoch = open.name.lease;
        if epoch.is_none() && self.hosts.config.leases == LeasePolicy::Required {
            return Err(OpenExportError::LeaseNeeded);
        }
        let attach = || VolumeClient::open(self.hosts.clone(), &volume.name, read_only, epoch);
        let join = |conn| sessions::join(self.hosts, (volume.part.group_id, epoch), conn);
        let member = open.name.conn.map(join);
        let client = match &member {
            None => attach().await.map(|client| Some(Rc::new(client))),
            Some(member) => member.attached(attach).await,
        };
        let client = client.map_err(|error| refusal(error, &volume, read_only))?;
        let client = client.ok_or_else(|| OpenExportError::NotServedHere {
            why: "another connection of this session has ended".to_owned(),
        })?;
        let (from, caller) = (self.from, self.caller.to_string());
        tracing::info!(target: AUDIT, from, volume = volume.name, read_only, caller, "NBD client attached");
        let info = export_info(&volume, client.size, open);
        let state = self.hosts.cluster.state();
        let known = |group_id| state.volume_of_group(group_id).map(|volume| volume.size_bytes);
        self.hosts.nbd_sizes.tell(volume.part.group_id, info.size, known);
        client.throttle.as_ref().inspect(|throttle| throttle.note_size_told(info.size));
        let attached = match member {
            Some(member) => Attached::Shared(client, member),
            None => Attached::Alone(client),
        };
        Ok(Opened { info, attached })
    }
}

fn refusal(error: AttachError, volume: &Volume, read_only: bool) -> OpenExportError {
    match error {
        AttachError::VolumeUnknown(_) => OpenExportError::Unknown,
        AttachError::Held(node) => {
            OpenExportError::AlreadyAttached { holder: format!("a client of {node}") }
        }
        AttachError::NotLeased(epoch) if !read_only && volume.is_read_only_lease(epoch) => {
            OpenExportError::LeaseReadOnly(epoch)
        }
        AttachError::NotLeased(epoch) => OpenExportError::LeaseNotInForce(epoch),
        AttachError::Leased => OpenExportError::LeasedElsewhere { holder: holders(volume) },
    }
}

/// How long a client waits until its export is open.
fn open_max(config: &NodeConfig) -> Duration {
    let elections = config.raft.election_max * NBD_OPEN_ELECTIONS;
    let most = Duration::from_secs(NBD_HANDSHAKE_SECONDS_MAX - 1);
    Duration::from_secs(NBD_OPEN_SECONDS_MAX).max(elections).min(most)
}

fn holders(volume: &Volume) -> String {
    let hosts: Vec<&str> = volume.leases.iter().map(|lease| &lease.host[..]).collect();
    if hosts.is_empty() { "another host".to_owned() } else { hosts.join(", ") }
}

fn export_info(volume: &Volume, size: u64, open: &OpenExport) -> ExportInfo {
    let read_only = open.name.access == Access::ReadOnly;
    let multi_connection = read_only || open.name.conn.is_some();
    // Names and epochs can repeat across clusters. The id lets a client check that it has the right
    // volume.
    let (name, description) = (volume.name.clone(), volume.id.to_string());
    ExportInfo { name, description, size, read_only, multi_connection }
}

/// The snapshot `wanted` of the volume in `name`.
///
/// The snapshot is looked up first: a deleted volume keeps its snapshots, while another volume may
/// have its name.
fn find_snapshot<'a>(
    state: &'a ClusterState,
    name: &ExportName,
    wanted: &str,
) -> Result<(&'a Volume, &'a Snapshot), OpenExportError> {
    let unknown = || OpenExportError::SnapshotUnknown(wanted.to_owned());
    let (volume, snapshot) = state.find_snapshot(wanted).ok_or_else(unknown)?;
    let is_other = |named: &String| *named != volume.name && *named != volume.id.to_string();
    if name.volume.as_ref().is_some_and(is_other) {
        let (snapshot, volume) = (wanted.to_owned(), volume.name.clone());
        return Err(OpenExportError::SnapshotForeign { snapshot, volume });
    }
    match snapshot.phase {
        SnapshotPhase::Ready => Ok((volume, snapshot)),
        SnapshotPhase::Cutting => Err(OpenExportError::SnapshotNotReady(wanted.to_owned())),
        SnapshotPhase::Deleting | SnapshotPhase::Lost => Err(unknown()),
    }
}

/// The snapshot `wanted` with its volume, if the client may open it.
fn admit_snapshot<'a>(
    state: &'a ClusterState,
    open: &OpenExport,
    wanted: &str,
    policy: LeasePolicy,
) -> Result<(&'a Volume, &'a Snapshot), OpenExportError> {
    let (volume, snapshot) = find_snapshot(state, &open.name, wanted)?;
    let is_allowed = match open.name.lease {
        _ if open.purpose == Purpose::Describe => true,
        Some(epoch) => snapshot.lease_of_epoch(epoch).is_some(),
        None => policy != LeasePolicy::Required,
    };
    if !is_allowed {
        return Err(OpenExportError::SnapshotNotLeased(wanted.to_owned()));
    }
    Ok((volume, snapshot))
}

/// The host of an export's lease.
fn holder<'a>(
    state: &'a ClusterState,
    name: &ExportName,
    epoch: Epoch,
) -> Result<&'a str, OpenExportError> {
    if let Some(wanted) = &name.snapshot {
        let lease =
            state.find_snapshot(wanted).and_then(|(_, snapshot)| snapshot.lease_of_epoch(epoch));
        return Ok(&lease.ok_or_else(|| OpenExportError::SnapshotNotLeased(wanted.clone()))?.host);
    }
    let volume = name.volume.as_ref().and_then(|name| state.volume_by_name(name));
    let volume = volume.ok_or(OpenExportError::Unknown)?;
    match volume.lease_of_epoch(epoch) {
        Some(lease) => Ok(&lease.host),
        None if Some(epoch) <= volume.last_epoch => Err(OpenExportError::LeaseNotInForce(epoch)),
        None => Err(not_heard(epoch)),
    }
}

fn not_heard(epoch: Epoch) -> OpenExportError {
    let why = format!(
        "lease {epoch} is not known on this node: check the epoch with `ballastctl lease list`. If \
         the epoch is correct, this node is behind"
    );
    OpenExportError::NotServedHere { why }
}

/// The sizes reported to clients that are ahead of this node's cluster state. Almost always empty.
///
/// A volume's group may commit a new size before this node's cluster state shows it. A client that
/// receives the new size assumes it on all its connections to this node, so their sessions must
/// accept it too. The volume's group alone decides whether a write is inside the volume.
#[derive(Default)]
pub(crate) struct SizesTold(RefCell<BTreeMap<GroupId, u64>>);

impl SizesTold {
    /// Records that a client was sent `size`, in bytes. `known` returns a volume's size in the
    /// cluster state. Drops the entries that the state has caught up with, and those of deleted
    /// volumes.
    fn tell(&self, group_id: GroupId, size: u64, known: impl Fn(GroupId) -> Option<u64>) {
        let mut told = self.0.borrow_mut();
        let is_news = |group_id, size| known(group_id).is_some_and(|known| known < size);
        told.retain(|&group_id, size| is_news(group_id, *size));
        if is_news(group_id, size) {
            let largest = told.entry(group_id).or_insert(size);
            *largest = size.max(*largest);
        }
    }

    /// The largest size recorded for a volume; 0 if none.
    pub(crate) fn of(&self, group_id: GroupId) -> u64 {
        self.0.borrow().get(&group_id).copied().unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reported_size_is_kept_until_the_cluster_state_catches_up() {
        let (grown, other) = (GroupId(1), GroupId(2));
        let told = SizesTold::default();
        let known = |group_id| (group_id == grown).then_some(10);
        told.tell(grown, 10, known);
        assert_eq!(told.of(grown), 0, "that is known");
        told.tell(grown, 30, known);
        told.tell(grown, 20, known);
        assert_eq!((told.of(grown), told.of(other)), (30, 0));
        told.tell(other, 50, known);
        assert_eq!((told.of(grown), told.of(other)), (30, 0), "there is no such volume");
        told.tell(grown, 20, |_| Some(30));
        assert_eq!(told.of(grown), 0, "caught up");
        assert!(told.0.borrow().is_empty());
    }
}
