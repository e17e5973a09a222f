//! A command on its way into openraft, and its result on the way back. Step 4 of a write.
//!
//! The small writes of a batch are coalesced into one entry here; each gets its own result.
//!
//! Before: `crates/volume/src/write/mod.rs`. After, through openraft: `raft-store/src/log/mod.rs`
//! (the local log) and `crates/node/src/peers/raft_net.rs` (the followers).

use ballast_block::buffer::BufferPool;
use ballast_raft_store::entry::Command;
use ballast_raft_store::limits::JOINED_WRITES_MAX;
use ballast_raft_store::types::{ApplyReply, LogId, TypeConfig, log_id};
use openraft::errors::{ClientWriteError, ForwardReason};
use openraft::impls::ProgressResponder;
use openraft::raft::responder::Responder;
use openraft::raft::{ClientWriteResponse, ClientWriteResult};
use openraft::type_config::alias::OneshotReceiverOf;

use super::{Group, ProposeError};

type Written = ClientWriteResult<TypeConfig>;

pub(crate) struct Proposal {
    command: Command,
    /// If set, the entry is appended in this term or not at all.
    term: Option<u64>,
    responder: ProgressResponder<TypeConfig, Written>,
}

pub(crate) struct Answer(OneshotReceiverOf<TypeConfig, Written>);

impl Proposal {
    pub(crate) fn new(command: Command, term: Option<u64>) -> (Self, Answer) {
        let (responder, answer) = ProgressResponder::complete_only();
        (Self { command, term, responder }, Answer(answer))
    }

    /// Submits the command to Raft. The result arrives through its `Answer`.
    pub(crate) async fn send(self, group: &Group) {
        group.identify_term().await;
        self.submit(group).await;
    }

    pub(super) async fn submit(self, group: &Group) {
        let mut request = group.raft().write(self.command).responder(self.responder);
        if let Some(term) = self.term {
            request = request.with_leader(log_id(term, 0).leader_id);
        }
        // A group that has stopped drops the responder.
        let _ = request.await;
    }

    fn can_join(&self, other: &Self) -> bool {
        self.term.is_none() && other.term.is_none() && self.command.can_join(&other.command)
    }

    /// Submits all proposals, in their order, in as few entries as possible.
    pub(crate) async fn send_joined(
        all: impl Iterator<Item = Self>,
        group: &Group,
        buffers: &BufferPool,
    ) {
        let mut all = all.peekable();
        while let Some(first) = all.next() {
            let mut others = Vec::new();
            while others.len() + 1 < JOINED_WRITES_MAX
                && let Some(next) = all.next_if(|next| first.can_join(next))
            {
                others.push(next);
            }
            match others.is_empty() {
                true => first.send(group).await,
                false => Self::join(first, others, group, buffers).send(group).await,
            }
        }
    }

    fn join(first: Self, others: Vec<Self>, group: &Group, buffers: &BufferPool) -> Self {
        let all = std::iter::once(first).chain(others);
        let (commands, responders): (Vec<_>, Vec<_>) =
            all.map(|write| (write.command, write.responder)).unzip();
        let (joined, answer) = Self::new(Command::join(&commands, buffers), None);
        // In a task of its own, because any of the writes may be cancelled.
        group.env().spawn(answer.pass_on(responders));
        joined
    }
}

impl Answer {
    /// Gives each of an entry's writes its own result.
    async fn pass_on(self, responders: Vec<ProgressResponder<TypeConfig, Written>>) {
        // A responder that is dropped says what this one said: that the outcome is unknown.
        let Ok(written) = self.0.await else { return };
        for (nth, responder) in responders.into_iter().enumerate() {
            responder.on_complete(written.as_ref().map_err(Clone::clone).map(|entry| {
                let ApplyReply::Joined(results) = &entry.data else {
                    unreachable!("joined writes got {}", entry.data)
                };
                let data = results[nth].map_or_else(ApplyReply::Rejected, ApplyReply::Applied);
                ClientWriteResponse { log_id: entry.log_id, data, membership: None }
            }));
        }
    }

    /// Waits until the proposal is applied here.
    pub(crate) async fn wait(self) -> Result<(LogId, ApplyReply), ProposeError> {
        match self.0.await {
            Ok(Ok(done)) => Ok((done.log_id, done.data)),
            Ok(Err(ClientWriteError::ForwardToLeader(forward))) => {
                let hint = match forward.reason {
                    ForwardReason::LeaseExpired => None,
                    _ => forward.leader_node,
                };
                Err(ProposeError::NotLeader { hint })
            }
            // The proposal was discarded, refused for its term, or dropped by a Raft core that
            // stepped down or stopped. It may still commit under the next leader.
            Ok(Err(_)) | Err(_) => Err(ProposeError::NotLeader { hint: None }),
        }
    }
}
