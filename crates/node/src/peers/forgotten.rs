//! The call by which a leader tells a member that it has lost acknowledged entries.
//!
//! The receiving side is in `crates/node/src/groups/forgotten.rs`.

use std::time::Duration;

use ballast_block::NodeId;
use ballast_raft_store::types::{LogId, term_of};
use prost::Message;

use super::calls::Tag;
use super::links::{Lane, Links};
use super::wire::Frame;

/// Longest wait for the member's reply, which follows a disk write.
pub(crate) const ANSWER_MAX: Duration = Duration::from_secs(5);

/// A leader's message to a member that lacks an entry that it acknowledged. Also carries the end of
/// the leader's log to a suspect.
#[derive(Clone, Copy, PartialEq, Message)]
pub struct ForgottenV1 {
    /// The leader's term.
    #[prost(uint64, tag = "1")]
    pub term: u64,
    /// The term of the last entry that the member acknowledged to this leader, or of the leader's
    /// last entry.
    #[prost(uint64, tag = "2")]
    pub entry_term: u64,
    /// The index of that entry.
    #[prost(uint64, tag = "3")]
    pub entry_index: u64,
}

/// Tells a member, which `frame` names, that the leader of `term` saw it acknowledge `entry`.
pub(crate) async fn tell(links: &Links, node: NodeId, frame: Frame, (term, entry): (u64, LogId)) {
    let message = ForgottenV1 { term, entry_term: term_of(&entry), entry_index: entry.index };
    let (group_id, replica) = (frame.group_id, frame.to);
    tracing::error!(family = %group_id, %replica, %node, term, %entry,
        "a member has lost entries that it acknowledged, and does not count towards a majority until it has caught up");
    let frame = Frame { body: Tag::Forgotten.message(&message), ..frame };
    if let Err(error) = links.call(node, Lane::Control, frame, ANSWER_MAX).await {
        tracing::warn!(family = %group_id, %replica, %node, %error, "can't tell a member that it has lost acknowledged entries");
    }
}
