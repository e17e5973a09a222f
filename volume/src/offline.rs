//! A replica without its group: what its log holds is applied, as far as the log goes.
//!
//! For tools that read a volume out of one copy (docs/guide/last-copy.md). Decides by the same state as a
//! member of a group; never campaigns, never answers a host.

use std::cell::RefCell;
use std::io;
use std::rc::Rc;

use ballast_env::Env;
use ballast_raft_store::replica::Replica;
use ballast_raft_store::types::LogId;
use openraft::storage::RaftLogReader;
use openraft::storage::RaftLogStorage;
use prost::Message;
use tokio::sync::watch;

use crate::machine::{DecodeStateError, Machine, StateMachine};
use crate::state::{FoundingV1, VolumeState};

/// A volume as one replica has it.
#[derive(Clone, Debug)]
pub struct OfflineVolume {
    /// Its name.
    pub name: String,
    /// Its size in bytes.
    pub size: u64,
    /// The last log entry: the replica has everything up to it.
    pub last: Option<LogId>,
    /// The last entry that it knew to be on a majority. Those behind it may have been answered or not.
    pub committed: Option<LogId>,
    /// The term of its last vote: above that of `last`, somebody else may have led since.
    pub voted: u64,
    /// Why the log was not applied to its end.
    pub stopped: Option<String>,
}

/// Applies all that is in the log of `replica`.
///
/// An entry that was not on a majority yet is applied, too: had the nodes come back, the replica's group
/// would have done the same.
///
/// # Errors
/// [`DecodeStateError`]: the state is not one that this program reads.
pub async fn bring_up<E: Env>(replica: &Replica<E>) -> Result<OfflineVolume, DecodeStateError> {
    let founding = FoundingV1::decode(replica.descriptor().bytes)
        .map_err(|error| DecodeStateError(error.to_string()))?;
    let state = Rc::new(RefCell::new(VolumeState::new(&founding)));
    let stopped = replay(replica, state.clone()).await?;
    let mut log = replica.log();
    let vote = log.read_vote().await.map_err(unreadable)?;
    let committed = log.read_committed().await.map_err(unreadable)?;
    let size = state.borrow().size();
    Ok(OfflineVolume {
        name: founding.name,
        size,
        last: replica.applied(),
        committed,
        voted: vote.map_or(0, |vote| vote.leader_id.term),
        stopped,
    })
}

fn unreadable(error: io::Error) -> DecodeStateError {
    DecodeStateError(error.to_string())
}

/// Brings the machine of any group to the end of the log; answers why it did not get there, if so.
///
/// # Errors
/// [`DecodeStateError`]: the state is not one that this program reads.
pub async fn replay<E: Env, M: Machine>(
    replica: &Replica<E>,
    machine: Rc<RefCell<M>>,
) -> Result<Option<String>, DecodeStateError> {
    let (applied, _) = watch::channel(None);
    let no_checkpoint: crate::snapshot::Checkpoint =
        Rc::new(|| Box::pin(std::future::ready(Err(io::ErrorKind::Unsupported.into()))));
    let machine = StateMachine::new(replica.clone(), machine, Rc::new(applied), no_checkpoint)?;
    let next = replica.applied().map_or(0, |id| id.index + 1);
    for entry in replica.log().try_get_log_entries(next..).await.map_err(unreadable)? {
        let expected = replica.applied().map_or(0, |id| id.index + 1);
        let result = match entry.log_id.index == expected {
            true => machine.apply_entry(&entry).map(|_| ()),
            false => Err(io::Error::other("entries before it are missing")),
        };
        if let Err(error) = result {
            return Ok(Some(format!("entry {}: {error}", entry.log_id.index)));
        }
    }
    Ok(None)
}
