//! Keeps apart the two logs of a group that has gone on without committed entries (hazard
//! **forked-log**). `raft-store/src/replica/term_history.rs` has what replicas compare.

use std::rc::Rc;

use ballast_block::Feature;
use ballast_raft_store::entry::Command;
use ballast_raft_store::replica::TermHistory;
use ballast_raft_store::types::{LogId, TypeConfig, Vote};
use openraft::raft::VoteRequest;

use super::Group;
use super::proposal::Proposal;

/// A leader's random id for its term.
#[derive(Clone, Copy, Default)]
pub(super) struct TermId {
    term: u64,
    id: u64,
    is_proposed: bool,
}

impl Group {
    /// Proposes the id of this leader's term, unless that is done. It must precede every other
    /// proposal. A term without proposals needs none, because it looks the same under any leader.
    pub async fn identify_term(&self) {
        let Some(term) = self.leading_term() else { return };
        let id = match self.inner.term_id.get() {
            TermId { term: of, is_proposed: true, .. } if of == term => return,
            _ if !self.replica().cluster_level().has(Feature::TermIds) => return,
            TermId { term: of, id, .. } if of == term => id,
            _ => self.env().random_u64() | 1,
        };
        self.inner.term_id.set(TermId { term, id, is_proposed: true });
        let (proposal, answer) = Proposal::new(Command::identify_term(id), Some(term));
        let member = Rc::downgrade(&self.inner);
        self.env().spawn(async move {
            // openraft refuses proposals while no majority answers.
            if answer.wait().await.is_err()
                && let Some(member) = member.upgrade()
                && member.term_id.get().term == term
            {
                member.term_id.set(TermId { term, id, is_proposed: false });
            }
        });
        Box::pin(proposal.submit(self)).await;
    }

    /// Whether the replica must refuse the leader of `term`, whose log has this history and these
    /// entries, because it has committed others.
    pub fn diverges_from(
        &self,
        term: u64,
        history: &TermHistory,
        entries: impl Iterator<Item = LogId>,
    ) -> bool {
        if self.inner.replica.diverges_from(term, history, entries) {
            self.inner.update_elections();
            let replica = self.inner.replica.clone();
            // A pool that fails reports that itself.
            self.inner.env.spawn(async move { drop(replica.keep_divergence().await) });
        }
        self.inner.replica.has_diverged()
    }

    /// Whether a candidate could win this replica's vote with a log that has forked from its own.
    /// As leader, it would make every replica that has gone on without it diverge.
    pub fn is_of_other_fork(&self, request: &VoteRequest<TypeConfig>, log: &TermHistory) -> bool {
        request.last_log_id >= self.replica().last()
            && self.replica().conflicts_with(log, request.last_log_id.into_iter())
    }

    /// A vote that deposes `leader`, if this replica follows another leader of the same term. Only
    /// the next election can tell which of the two logs has a majority.
    pub fn vote_against_second_leader(&self, leader: &Vote) -> Option<Vote> {
        let (own, term) = (self.replica().vote()?, leader.leader_id.term);
        let is_second = own.committed && own.leader_id.term == term && own != *leader;
        is_second.then(|| Vote::new(term + 1, self.replica().id().0))
    }
}
