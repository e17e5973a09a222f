//! A member that has forgotten what it acknowledged: found by its leader, said to the member.
//!
//! A disk that loses confirmed writes, or was put back to an older copy, leaves a replica that looks
//! whole to itself. The leader knows better while it lives: who says "conflict" at an entry that it
//! had acknowledged in the same term, before it was asked, does not have it any more. The consensus
//! library would offer the same position for ever. So the member is told; it makes itself a suspect,
//! and is brought up as any other (hazard F6, `mend`). A member whose program does not know this call
//! answers with an error: it stays behind until the next term.

use std::collections::BTreeSet;

use ballast_block::ReplicaId;
use ballast_env::Env;
use ballast_raft_store::types::{log_id, term_of};
use ballast_volume::group::Group;
use futures_util::future::join_all;

use super::Groups;
use crate::peers::calls::{FlagV1, Tag, decode};
use crate::peers::connection::{Connection, PeerError, UNKNOWN_CALL};
use crate::peers::forgotten::{ANSWER_MAX, ForgottenV1};
use crate::peers::links::Lane;
use crate::peers::wire::{Frame, Kind};

/// Hears what a leader has to say of this member's log.
pub(crate) async fn hear_of_log<E: Env>(
    group: &Group<E>,
    tag: Tag,
    message: ForgottenV1,
) -> Result<FlagV1, PeerError> {
    match tag {
        Tag::LogEnd => told_end(group, message).await,
        _ => told(group, message).await,
    }
}

/// What a member does that is told so.
async fn told<E: Env>(group: &Group<E>, message: ForgottenV1) -> Result<FlagV1, PeerError> {
    let entry = log_id(message.entry_term, message.entry_index);
    let found = group.has_forgotten(message.term, entry).await;
    let flag = found.map_err(|error| PeerError::Refused(error.to_string()))?;
    if flag {
        tracing::error!(replica = %group.replica().id(), term = message.term, %entry,
            "this replica lacks what it acknowledged to its leader, so its disk has lost it: suspect \
            until a newer leader has brought it up");
    }
    Ok(FlagV1 { flag })
}

/// Tells the members where the log of their leader ends, which is this replica. A suspect that knows nothing
/// of the end of its own would vote for nobody: without that word nobody may be elected once this leader
/// has let go or handed over. Answers whether a majority has heard it and votes, and the suspect that asked has
/// heard it: one that can't be reached is not helped by another leader.
pub(crate) async fn tell_end<E: Env>(
    groups: &Groups<E>,
    group: &Group<E>,
    suspect: ReplicaId,
) -> bool {
    // To the processes that run now. One that starts later may have lost what it acknowledges meanwhile.
    let connection = |node| groups.links.connection(node, Lane::Control).ok();
    let members: Vec<(ReplicaId, Connection)> = groups
        .other_members(group)
        .into_iter()
        .filter_map(|(node, id)| Some((id, connection(node)?)))
        .collect();
    let (Some(term), Ok(Some(last))) = (group.leading_term(), group.last_log_id().await) else {
        return false;
    };
    // They would ask for this entry for ever, also if power is lost here before it is durable.
    if group.replica().settle_log().await.is_err() {
        return false;
    }
    let message = ForgottenV1 { term, entry_term: term_of(&last), entry_index: last.index };
    let told = members.iter().map(async |(to, connection)| {
        let plain = Frame::plain(Kind::Call, 0, Tag::LogEnd.message(&message));
        let frame = Frame { group_id: group.replica().group_id(), to: *to, ..plain };
        let answer = connection.call(&groups.env, frame, ANSWER_MAX).await;
        let votes = votes(*to, &answer);
        (to.0, votes || answer.is_ok(), votes)
    });
    let told = join_all(told).await;
    let own = group.replica().id().0;
    let vote = told.iter().filter(|(.., votes)| *votes).map(|(id, ..)| *id);
    let vote: BTreeSet<u64> = vote.chain([own]).collect();
    let members = group.replica().last_membership();
    told.iter().any(|&(id, has_heard, _)| id == suspect.0 && has_heard)
        && members
            .get_joint_config()
            .iter()
            .all(|voters| voters.intersection(&vote).count() * 2 > voters.len())
}

/// Whether a member that was told the end votes for somebody who has as much. One with an older program does
/// not know the call; mostly it does.
fn votes(member: ReplicaId, answer: &Result<Frame, PeerError>) -> bool {
    match answer {
        Ok(reply) => decode::<FlagV1>(reply.body.clone()).is_ok_and(|votes| votes.flag),
        Err(PeerError::Refused(why)) if why.contains(UNKNOWN_CALL) => true,
        Err(error) => {
            tracing::debug!(replica = %member, %error, "a member was not told where the log ends");
            false
        }
    }
}

/// What a member does that is told so.
async fn told_end<E: Env>(group: &Group<E>, message: ForgottenV1) -> Result<FlagV1, PeerError> {
    let last = log_id(message.entry_term, message.entry_index);
    let votes = group.replica().learn_end(message.term, last).await;
    let flag = votes.map_err(|error| PeerError::Refused(error.to_string()))?;
    Ok(FlagV1 { flag })
}
