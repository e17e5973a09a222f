//! Routes an attachment's operations to the leader of one Raft group. Step 2 of a write.
//!
//! Operations arrive from `crates/node/src/hosts/client/commands.rs`, and go to
//! `crates/volume/src/volume_group.rs` on this shard, or through `crates/node/src/hosts/operate.rs`
//! to another. They are retried through failovers. A retry carries the same request number, so
//! apply recognises it and does not write twice (guarantee **linearizable**).

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use ballast_block::{AttachmentId, BlockRange, Epoch, Generation, GroupId, IoError, NodeShard};
use ballast_cluster::Volume;
use ballast_cluster::nodes::in_maintenance;
use ballast_env::clock::Instant;
use ballast_env::planted::PlantedBug;
use ballast_raft_store::entry::Origin;
use ballast_volume::operation::{ExecuteError, Operation, OperationReply};
use ballast_volume::state::command::DetachV1;
use bytes::Bytes;

use super::AttachError;
use super::requests::Requests;
use crate::counter;
use crate::groups::{AttachOutcome, AttachV1, TakeLeadV1};
use crate::hosts::operate::OperateV1;
use crate::hosts::{Hosts, only_reads, operate};
use crate::peers::calls::Callee;
use crate::peers::leader_search::{Backoff, LeaderSearch, PAUSE_MAX};
use crate::peers::links::Lane;
use crate::peers::redirect::Redirect;

/// Longest that an operation is retried before its host is told that the outcome is unknown. Hosts
/// prefer a long stall to an error: file systems turn read-only at the first one.
const OPERATION_MAX: Duration = Duration::from_mins(5);

/// Longest wait for the leader's answer before the operation is sent again, under the same number.
pub(super) const ATTEMPT_MAX: Duration = Duration::from_secs(5);

/// How long the link to a leader may be down before this node asks a replica that still reaches the
/// leader to take over. Longer than a reconnect takes.
const LEADER_UNREACHABLE_MAX: Duration = Duration::from_secs(1);
const TAKE_LEAD_MAX: Duration = Duration::from_secs(2);

/// An attachment's state towards one group of its volume: the search for the leader, and the
/// request numbers.
pub(super) struct PartClient {
    hosts: Rc<Hosts>,
    pub(super) group_id: GroupId,
    attachment: AttachmentId,
    /// `None` until the leader has answered, and for a reader without a lease, which does not ask.
    generation: Option<Generation>,
    /// The lease that each request names.
    epoch: Option<Epoch>,
    /// The requests are a job's, so their times say nothing of how hosts fare.
    pub(super) is_for_job: bool,
    requests: Requests,
    search: LeaderSearch,
    /// A leader that this node has no link to, and when that was noticed or a takeover was last
    /// requested.
    unreachable: Cell<Option<(NodeShard, Instant)>>,
    /// Operations that leaders on other nodes have answered, and how many of those the replica here
    /// is known to have applied.
    answered_elsewhere: Cell<u64>,
    applied_here: Cell<u64>,
    /// Whether the host may write through another node while it still reads here.
    has_rivals: Cell<bool>,
}

impl PartClient {
    pub(super) fn new(
        hosts: Rc<Hosts>,
        volume: &Volume,
        attachment: AttachmentId,
        epoch: Option<Epoch>,
    ) -> Self {
        Self {
            hosts,
            group_id: volume.part.group_id,
            attachment,
            generation: None,
            epoch,
            is_for_job: false,
            requests: Requests::default(),
            search: LeaderSearch::new(volume.part.shard),
            unreachable: Cell::new(None),
            answered_elsewhere: Cell::new(0),
            applied_here: Cell::new(0),
            has_rivals: Cell::new(false),
        }
    }

    /// Asks the likely leader once to attach, and returns the volume's size. `None` if that node
    /// did not decide.
    pub(super) async fn try_attach(
        &mut self,
        read_only: bool,
        spares_living: bool,
    ) -> Option<Result<u64, AttachError>> {
        let ask = AttachV1 {
            attachment: self.attachment.0,
            node: self.hosts.config.node.0,
            follow: self.hosts.config.leader_follows_writer && !read_only,
            epoch: Epoch::encode(self.epoch),
            reads_only: read_only,
            spares_living,
        };
        let target = self.target();
        Some(match self.attach_at(target, ask).await {
            Ok(AttachOutcome::Attached { generation, size, .. }) => {
                self.search.found(target);
                self.generation = Some(generation);
                Ok(size)
            }
            Ok(AttachOutcome::Held(node)) => Err(AttachError::Held(node)),
            Ok(AttachOutcome::NotLeased) => {
                Err(self.epoch.map_or(AttachError::Leased, AttachError::NotLeased))
            }
            Ok(AttachOutcome::Leased) => Err(AttachError::Leased),
            Err(redirect) => {
                self.redirected(target, redirect).await;
                return None;
            }
        })
    }

    async fn attach_at(&self, target: NodeShard, ask: AttachV1) -> Result<AttachOutcome, Redirect> {
        if target == self.hosts.groups.place() {
            return self.hosts.groups.attach_here(self.group_id, ask).await;
        }
        self.hosts.links.ask(self.callee(target), &ask, ATTEMPT_MAX).await?.attached()
    }

    /// Ends a writer's attachment if a leader is reachable.
    pub(super) async fn detach(&self) {
        let Some(generation) = self.generation else { return };
        let ask = DetachV1 { attachment: self.attachment.0, generation: generation.0 };
        for _ in 0..3 {
            let target = self.target();
            let detached = self.hosts.groups.ask_at(target, self.group_id, &ask, ATTEMPT_MAX);
            let Err(redirect) = detached.await else { return };
            self.search.failed(target, redirect);
            self.hosts.env.sleep(PAUSE_MAX).await;
        }
    }

    /// Whether the replica on this node shows that a writer's attachment has ended. One that lags
    /// may not have it yet, and a newer generation alone may be that of a host which shares the
    /// volume.
    pub(super) fn is_fenced_here(&self) -> bool {
        let Some(member) = self.hosts.groups.volume_group(self.group_id) else { return false };
        let state = member.state();
        self.generation.is_some_and(|generation| generation <= state.generation())
            && state.writers().all(|writer| writer.attachment != self.attachment)
    }

    pub(super) fn set_has_rivals(&self, has_rivals: bool) {
        if self.has_rivals.replace(has_rivals) && !has_rivals {
            // The host may have used another path already, so one more read is confirmed.
            counter::add(&self.answered_elsewhere, 1);
        }
    }

    /// Asks the likely leader once whether the lease is in force. `note_answer` is called before a
    /// redirect is followed up, which may take seconds.
    pub(super) async fn ask_about_lease(&self, note_answer: impl FnOnce(bool)) {
        self.doubt_leader_in_maintenance();
        let (question, target) = (Operation::Status(BlockRange::new(0, 0)), self.target());
        let request = self.requests.begin(&question);
        let answer = self.attempt(target, request.number, &question).await;
        note_answer(answer.is_ok());
        match answer {
            Ok(_) => self.search.found(target),
            Err(error @ (ExecuteError::NotLeader { .. } | ExecuteError::Stopped)) => {
                self.redirected(target, error.into()).await
            }
            Err(_) => {}
        }
    }

    /// While this host was idle, its leader may have handed over and been switched off.
    fn doubt_leader_in_maintenance(&self) {
        self.search.doubt(|&leader| {
            leader.node != self.hosts.config.node
                && in_maintenance(&self.hosts.cluster.state(), leader.node)
        });
    }

    /// Runs one operation at the leader, whoever that is. A write that waits for space is given up
    /// once its attachment `is_released`.
    pub(super) async fn run_at_leader(
        &self,
        operation: Operation,
        is_released: impl Fn() -> bool,
    ) -> Result<OperationReply, IoError> {
        let request = self.requests.begin(&operation);
        let start = self.hosts.env.now();
        let mut backoff = Backoff::new();
        let mut perhaps_proposed = false;
        self.doubt_leader_in_maintenance();
        loop {
            let target = self.target();
            match self.attempt(target, request.number, &operation).await {
                Ok(reply) => {
                    self.search.found(target);
                    request.succeeded();
                    return Ok(reply);
                }
                // ENOSPC promises that nothing was written, but an earlier attempt may still be
                // applied (hazard **late-write**).
                Err(ExecuteError::Failed(IoError::NoSpace)) if perhaps_proposed => {}
                Err(ExecuteError::Failed(error)) => {
                    if !perhaps_proposed {
                        request.was_refused();
                    }
                    return Err(error);
                }
                // A full pool can hold a write for minutes. Stop waiting once its host has gone.
                Err(ExecuteError::NotAdmittedYet) if is_released() => {
                    return Err(IoError::ShuttingDown);
                }
                Err(ExecuteError::NotAdmittedYet) => backoff = Backoff::new(),
                Err(error @ (ExecuteError::NotLeader { .. } | ExecuteError::Stopped)) => {
                    perhaps_proposed = true;
                    Box::pin(self.redirected(target, error.into())).await;
                }
            }
            self.may_retry(start, Volume::is_deleted)?;
            self.hosts.env.sleep(backoff.pause()).await;
        }
    }

    /// Asks the replica on `via`, which named `leader`, to take over if this node can't reach the
    /// leader. A leader that is cut off only from this node keeps its majority, so the host here
    /// would wait for ever (hazard **unreachable-leader**).
    async fn move_unreachable_leader(&self, via: NodeShard, leader: NodeShard) {
        let own = self.hosts.groups.place();
        if leader == own || via == own {
            return;
        }
        let up = |lane| self.hosts.links.connection(leader, lane).is_ok();
        if up(Lane::Data) && up(Lane::Control) {
            return self.unreachable.set(None);
        }
        let now = self.hosts.env.now();
        match self.unreachable.get() {
            Some((known, since)) if known == leader => {
                if now.since(since) < LEADER_UNREACHABLE_MAX {
                    return;
                }
            }
            _ => return self.unreachable.set(Some((leader, now))),
        }
        self.unreachable.set(Some((leader, now)));
        let moved = self.hosts.links.ask(self.callee(via), &TakeLeadV1 {}, TAKE_LEAD_MAX).await;
        tracing::warn!(family = %self.group_id, %leader, %via, ?moved,
            "no link to the leader: asked another replica to take the lead");
    }

    /// Fails if the node is stopping, the volume is unknown or `is_gone`, or the operation has
    /// timed out.
    pub(super) fn may_retry(
        &self,
        start: Instant,
        is_gone: fn(&Volume) -> bool,
    ) -> Result<(), IoError> {
        if *self.hosts.stopping.borrow() {
            return Err(IoError::ShuttingDown);
        }
        if self.hosts.cluster.state().volume_of_group(self.group_id).is_none_or(is_gone) {
            return Err(IoError::ShuttingDown);
        }
        if self.hosts.env.now().since(start) > OPERATION_MAX {
            return Err(IoError::TimedOut);
        }
        Ok(())
    }

    /// Where the leader is likely to be. For a deleted volume that is here, where the attempt
    /// fails.
    fn target(&self) -> NodeShard {
        let next = self.search.next(|| self.hosts.groups.leader_candidates(self.group_id));
        next.unwrap_or(self.hosts.groups.place())
    }

    async fn redirected(&self, asked: NodeShard, redirect: Redirect) {
        if let Some(leader) = self.search.failed(asked, redirect) {
            self.move_unreachable_leader(asked, leader).await;
        }
    }

    async fn attempt(
        &self,
        target: NodeShard,
        number: u64,
        operation: &Operation,
    ) -> Result<OperationReply, ExecuteError> {
        let answered_below = self.requests.answered_below(number);
        // Apply would take such a write for a duplicate, and acknowledge it without writing.
        assert!(
            only_reads(operation) || answered_below <= number,
            "write {number} counts as answered"
        );
        let origin = Origin {
            attachment: self.attachment,
            // Reads are fenced by their lease, not by a generation.
            generation: self.generation.unwrap_or_default(),
            request: number,
            answered_below,
            holder: self.hosts.config.node,
            epoch: self.epoch,
            ..Origin::default()
        };
        if target == self.hosts.groups.place() {
            let member = self.hosts.groups.volume_group(self.group_id);
            let member = member.ok_or(ExecuteError::Stopped)?;
            let elsewhere = self.answered_elsewhere.get();
            let may_be_stale = || {
                self.has_rivals.get()
                    || self.applied_here.get() < elsewhere
                    || (self.requests.may_change(operation)
                        && !self.hosts.env.is_planted(PlantedBug::OwnWriteIgnored))
            };
            if only_reads(operation) && may_be_stale() {
                // If this machine was paused, the local replica may still trust its leader lease,
                // while the next leader has answered this host or a rival, or has shown other
                // hosts a write that is unanswered here.
                Box::pin(member.group().confirm_leadership()).await?;
                self.applied_here.set(elsewhere);
            }
            return member.execute(origin, operation.clone()).await;
        }
        let (message, payload) = operate::encode(&origin, operation);
        Box::pin(self.forward(target, operation, message, payload)).await
    }

    /// Sends the encoded `operation` to another shard, and checks its reply.
    pub(super) async fn forward(
        &self,
        target: NodeShard,
        operation: &Operation,
        message: OperateV1,
        payload: Vec<Bytes>,
    ) -> Result<OperationReply, ExecuteError> {
        let message = OperateV1 { is_for_job: self.is_for_job, ..message };
        let asked =
            self.hosts.links.ask_with_payload(self.callee(target), &message, payload, ATTEMPT_MAX);
        let (message, payload) = asked.await.map_err(|_| ExecuteError::Stopped)?;
        let reply = operate::decode_reply(operation, message, &payload)?;
        counter::add(&self.answered_elsewhere, 1);
        Ok(reply)
    }

    fn callee(&self, place: NodeShard) -> Callee {
        Callee::group(place, self.group_id)
    }
}
