//! The replicas of volumes that a pool holds, and their list.

use ballast_block::{GroupId, SnapshotId};
use ballast_cluster::{ClusterState, Command};
use ballast_raft_store::replica::Replica;
use ballast_raft_store::salvage::SalvagedPool;
use ballast_raft_store::types::{LogId, term_of};
use ballast_volume::offline::{OfflineVolume, replay_log, unapplied_commands};
use serde_json::{Value, json};

/// A volume's replica on the pool.
pub struct Copy {
    pub replica: Replica,
    /// The volume's state, or why it could not be loaded.
    pub volume: Result<OfflineVolume, String>,
    /// Its snapshots, oldest first.
    pub snapshots: Vec<Kept>,
}

pub struct Kept {
    pub id: SnapshotId,
    /// `None` if the pool's copy of the cluster's state does not have it.
    pub name: Option<String>,
    /// Its size in bytes.
    pub size: u64,
}

impl Copy {
    pub fn name(&self) -> &str {
        self.volume.as_ref().map_or("?", |volume| &volume.name)
    }

    pub fn id(&self) -> String {
        self.replica.descriptor().volume.to_string()
    }

    /// Whether only its snapshots are left.
    pub fn is_deleted(&self) -> bool {
        self.volume.as_ref().is_ok_and(|volume| volume.snapshots.has_ended())
    }

    /// The snapshot of that name or id; `None` for the volume itself.
    pub fn select_snapshot(&self, snapshot: Option<&str>) -> Result<Option<&Kept>, String> {
        let is = |kept: &&Kept| {
            kept.name.as_deref() == snapshot || Some(&*kept.id.to_string()) == snapshot
        };
        let problem = match snapshot {
            None if !self.is_deleted() => return Ok(None),
            None => "was deleted; give --snapshot with one of its snapshots".to_owned(),
            Some(wanted) => match self.snapshots.iter().find(is) {
                Some(kept) => return Ok(Some(kept)),
                None => format!("has no snapshot {wanted:?} here"),
            },
        };
        Err(format!("volume {:?} {problem}\n{}", self.name(), list([self], "table")))
    }

    pub fn is(&self, wanted: &str) -> bool {
        let replica = self.replica.id();
        self.name() == wanted
            || self.id() == wanted
            || [replica.to_string(), replica.0.to_string()].iter().any(|id| id == wanted)
    }
}

/// Applies the logs of all volumes, because a clone reads through to a snapshot of another one.
pub async fn copies_of(pool: &SalvagedPool) -> Vec<Copy> {
    let (cluster, volumes): (Vec<_>, Vec<_>) =
        pool.replicas().into_iter().partition(|replica| replica.group_id() == GroupId::CLUSTER);
    let cluster = match cluster.last() {
        Some(member) => cluster_state(pool, member).await,
        None => None,
    };
    let name = |id| {
        let (_, snapshot) = cluster.as_ref()?.snapshot(id)?;
        snapshot.is_listed().then(|| snapshot.name.clone())
    };
    let mut copies = Vec::new();
    for replica in volumes {
        let volume = replay_log(&replica).await.map_err(|error| error.to_string());
        let mut cuts: Vec<_> = volume.iter().flat_map(|volume| volume.snapshots.iter()).collect();
        cuts.retain(|(id, _)| replica.has_snapshot(*id));
        cuts.sort_by_key(|(_, cut)| cut.sequence);
        let kept = cuts.into_iter().map(|(id, cut)| Kept { id, name: name(id), size: cut.size });
        let snapshots = kept.collect();
        copies.push(Copy { replica, volume, snapshots });
    }
    copies
}

/// The cluster's state at the end of this copy of its log: only it has the names of snapshots.
/// `None` if that copy is damaged, because a name may have gone to another snapshot since.
async fn cluster_state(pool: &SalvagedPool, member: &Replica) -> Option<ClusterState> {
    let mut state = match member.applied_state() {
        saved if saved.is_empty() => ClusterState::new(pool.info().cluster),
        saved => ClusterState::decode(&saved).ok()?,
    };
    for command in unapplied_commands(member).await? {
        state.apply(Command::decode(&command).ok()?);
    }
    Some(state)
}

/// The volumes of a pool.
pub fn list<'a>(copies: impl IntoIterator<Item = &'a Copy>, output: &str) -> String {
    let copies = copies.into_iter();
    if output == "json" {
        let one = |copy: &Copy| {
            let volume = copy.volume.as_ref();
            json!({
                "volume": copy.name(), "id": copy.id(), "replica": copy.replica.id().to_string(),
                "size": volume.ok().map(|volume| volume.size), "problem": volume.err(),
                "deleted": copy.is_deleted(),
                "snapshots": copy.snapshots.iter().map(
                    |snapshot| json!({"id": snapshot.id.to_string(), "name": snapshot.name, "size": snapshot.size})
                ).collect::<Vec<_>>(),
                "last_entry": volume.ok().and_then(|volume| volume.last).map(entry_json),
            })
        };
        return format!("{:#}\n", Value::from(copies.map(one).collect::<Vec<_>>()));
    }
    let row = |name: &str, id: &str, replica: &str, size: &str, last: &str| {
        format!("{name:20} {id:36} {replica:13} {size:>15} {last}\n")
    };
    let mut text = row("VOLUME", "ID", "REPLICA", "BYTES", "LAST ENTRY");
    for copy in copies {
        let (size, last) = match &copy.volume {
            Ok(volume) => (volume.size.to_string(), entry(&volume.last)),
            Err(problem) => ("?".into(), problem.clone()),
        };
        let replica = copy.replica.id().to_string();
        let last = if copy.is_deleted() { last + ", deleted" } else { last };
        text += &row(copy.name(), &copy.id(), &replica, &size, &last);
        for kept in &copy.snapshots {
            let name = format!("  {}", kept.name.as_deref().unwrap_or("?"));
            text += &row(&name, &kept.id.to_string(), "", &kept.size.to_string(), "snapshot");
        }
    }
    text
}

pub fn entry(id: &Option<LogId>) -> String {
    id.map_or("none".into(), |id| format!("{} of term {}", id.index, term_of(&id)))
}

pub fn entry_json(id: LogId) -> Value {
    json!({"term": term_of(&id), "index": id.index})
}
