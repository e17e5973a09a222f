//! The call by which a leader tells a member that it has lost acknowledged entries.
//!
//! The receiving side is in `crates/node/src/groups/damage/forgotten.rs`.

use std::time::Duration;

use ballast_raft_store::types::{LogId, term_of};
use prost::Message;

use super::calls::Callee;
use super::links::Links;

/// Longest wait for the member's reply, which follows a disk write.
pub(crate) const ANSWER_MAX: Duration = Duration::from_secs(5);

/// A leader's message to a member that lacks an entry that it acknowledged.
#[derive(Clone, Copy, PartialEq, Message)]
pub struct ForgottenV1 {
    #[prost(uint64, tag = "1")]
    pub term: u64,
    /// The term of the last entry that the member acknowledged to this leader.
    #[prost(uint64, tag = "2")]
    pub entry_term: u64,
    #[prost(uint64, tag = "3")]
    pub entry_index: u64,
}

/// Tells a suspect the last entry of the leader of `term`.
#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct LogEndV1 {
    #[prost(uint64, tag = "1")]
    pub(crate) term: u64,
    #[prost(uint64, tag = "2")]
    pub(crate) entry_term: u64,
    #[prost(uint64, tag = "3")]
    pub(crate) entry_index: u64,
}

/// Tells a member that the leader of `term` saw it acknowledge `entry`.
pub(crate) async fn tell(links: &Links, member: Callee, (term, entry): (u64, LogId)) {
    let message = ForgottenV1 { term, entry_term: term_of(&entry), entry_index: entry.index };
    let Callee { place: node, group_id, to: replica, .. } = member;
    tracing::error!(family = %group_id, %replica, %node, term, %entry,
        "a member has lost entries that it acknowledged, and does not count towards a majority until it has caught up");
    if let Err(error) = links.ask(member, &message, ANSWER_MAX).await {
        tracing::warn!(family = %group_id, %replica, %node, %error, "can't tell a member that it has lost acknowledged entries");
    }
}
