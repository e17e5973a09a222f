//! Resolves a replica's last log entries if a crash left them without a valid payload. Runs before
//! the replica joins its group.
//!
//! Such a write was either torn by a power loss and never acknowledged, or acknowledged and
//! corrupted since. The disk can't distinguish the two (docs/internals/disk-format.md, row R5), but
//! the other members can: one has the payload, or one knows that the entry was committed, or none
//! has it and it is void. Until they reply, the replica neither votes nor acknowledges. Without it,
//! the members that lack the entry usually can't form a majority.

use std::time::Duration;

use ballast_raft_store::replica::{Remains, Replica};
use ballast_raft_store::types::LogId;
use bytes::Bytes;

use super::fetch::Told;
use super::{Groups, member_of};
use crate::limits::DOUBT_SECONDS_MAX;

/// Longest wait for a member's reply; the next round asks again.
const ANSWER_MAX: Duration = Duration::from_secs(1);

/// What is known of an entry in doubt.
enum Verdict {
    /// Each block of the payload is intact on some member.
    Payload(Bytes),
    /// The entry at this log index is committed.
    Committed,
    /// The entry was never acknowledged, or no member has it any more.
    Void,
    /// Too few members have answered.
    Open,
}

/// Asks the members once about each entry in doubt. Returns whether the replica may join its group.
pub(crate) async fn is_settled(groups: &Groups, replica: &Replica) -> bool {
    let own = replica.id();
    while let Some(id) = replica.doubtful_entry() {
        let settled = match verdict_on(groups, replica, id).await {
            Verdict::Payload(payload) => {
                tracing::info!(replica = %own, %id, "fetched the damaged last log entry from a peer");
                replica.repair_entry(id, payload).await.map_err(|error| error.to_string())
            }
            Verdict::Committed => {
                replica.end_doubt(id);
                Ok(())
            }
            Verdict::Void => {
                tracing::warn!(replica = %own, %id, "the last log entry is torn, and no peer has it");
                replica.void_from(id).await.map_err(|error| error.to_string())
            }
            Verdict::Open => {
                tracing::warn!(replica = %own, %id,
                    "last write is damaged: waiting for the other members' replies");
                return false;
            }
        };
        if let Err(error) = settled {
            tracing::error!(replica = %own, %id, error, "can't repair the last log entry yet; retrying");
            return false;
        }
    }
    true
}

async fn verdict_on(groups: &Groups, replica: &Replica, id: LogId) -> Verdict {
    let own = replica.id();
    let (mut voters, mut heard) = (0, 0);
    let (mut committed, mut remains) = (false, Remains::new(replica, id));
    // The volume may have moved away from most of the members that this log names.
    let (mut members, home) = (replica.members(), groups.home_of(replica.group_id()));
    {
        let state = groups.cluster.state();
        for newer in state.replicas_of(replica.group_id()) {
            members.entry(newer.id).or_insert((member_of(&state, newer), false));
        }
    }
    for (to, (member, votes)) in members {
        let node = member.place(home);
        voters += usize::from(votes);
        let told = match to == own {
            true => Ok(Told::Nothing),
            false => groups.fetch_entry(replica, (node, to), id, &mut remains, ANSWER_MAX).await,
        };
        match told {
            Ok(Told::Payload(payload)) => return Verdict::Payload(payload),
            Ok(Told::Committed) => committed = true,
            Ok(Told::Nothing) => heard += usize::from(votes),
            Err(error) => tracing::debug!(replica = %own, %node, %error, "no reply about {id}"),
        }
    }
    let waited = groups.env.now().since(groups.begun) >= Duration::from_secs(DOUBT_SECONDS_MAX);
    let are_enough = heard == voters || waited && heard * 2 > voters;
    // The own copy comes last, since a bad sector is slow. It may also have become readable.
    if (are_enough || !remains.is_empty())
        && let Some(payload) = remains.add(&Remains::copy_in(replica, id).await)
    {
        return Verdict::Payload(payload);
    }
    match are_enough {
        _ if committed => Verdict::Committed,
        true => Verdict::Void,
        false => Verdict::Open,
    }
}
