//! A host's attachment to a volume, on the node that serves the host. Any node serves any volume.
//!
//! Reads and writes arrive from [`commands`], cut into operations. This file routes each to the
//! leader: to `crates/volume/src/volume_group.rs` on this node, or through
//! `crates/node/src/hosts/operate.rs` to another. It retries through failovers. A retry carries the
//! same request number, so apply recognises it and does not write twice
//! (guarantee **linearizable**). This is step 2 of a write.

mod commands;
pub(super) mod job;
mod reader;
mod requests;
mod snapshot;
mod standby;

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use ballast_block::{AttachmentId, Epoch, Generation, GroupId, IoError, NodeId, NodeShard};
use ballast_cluster::Volume;
use ballast_cluster::stops::in_maintenance;
use ballast_env::clock::Instant;
use ballast_env::planted::PlantedBug;
use ballast_raft_store::entry::Origin;
use ballast_volume::split::Operation;
use ballast_volume::volume_group::{ExecuteError, OperationReply};
use bytes::Bytes;
use thiserror::Error;

use self::reader::Reader;
use self::requests::Requests;
use self::snapshot::OpenSnapshot;
use super::meters::VolumeMeter;
use super::operate::{self, OperateV1};
use super::throttle::Throttle;
use super::{Hosts, only_reads};
use crate::counter;
use crate::groups::{AttachOutcome, AttachV1, AttachmentV1, TakeLeadV1};
use crate::peers::calls::{Call, Callee};
use crate::peers::connection::PeerError;
use crate::peers::leader_search::{Backoff, LeaderSearch, PAUSE_MAX};
use crate::peers::links::Lane;
use crate::peers::redirect::Redirect;

/// Longest that an operation is retried before its host is told that the outcome is unknown. Hosts
/// prefer a long stall to an error: file systems turn read-only at the first one.
pub const OPERATION_MAX: Duration = Duration::from_mins(5);

/// Longest wait for the leader's answer before the operation is sent again, under the same number.
const ATTEMPT_MAX: Duration = Duration::from_secs(5);

/// How long the link to a leader may be down before this node asks a replica that still reaches the
/// leader to take over. Longer than a reconnect takes.
const LEADER_UNREACHABLE_MAX: Duration = Duration::from_secs(1);
const TAKE_LEAD_MAX: Duration = Duration::from_secs(2);

/// A volume could not be opened for a host.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum AttachError {
    /// There is no such volume.
    #[error("there is no volume {0}")]
    VolumeUnknown(String),
    /// Another attachment holds it.
    #[error("volume is attached for writing by a client of {0}")]
    Held(NodeId),
    /// The client's lease is not in force, or does not let its holder write.
    #[error("{0} is not in force for this access")]
    NotLeased(Epoch),
    /// The volume is leased, and the client names no lease.
    #[error("volume is leased")]
    Leased,
}

/// A host's attachment to a volume.
pub struct VolumeClient {
    hosts: Rc<Hosts>,
    group_id: GroupId,
    /// The snapshot that it reads in place of the volume.
    snapshot: Option<OpenSnapshot>,
    /// It works for no host, and its snapshot may be a hidden one.
    is_for_job: bool,
    is_clone: bool,
    attachment: AttachmentId,
    /// `None` until the leader has answered, and for a reader without a lease, which does not ask.
    generation: Option<Generation>,
    /// The lease that it was made under.
    epoch: Option<Epoch>,
    size: u64,
    read_only: bool,
    requests: Requests,
    search: LeaderSearch,
    /// A leader that this node has no link to, and when that was noticed or a takeover was last
    /// requested.
    unreachable: Cell<Option<(NodeShard, Instant)>>,
    /// Operations that leaders on other nodes have answered, and how many of those the replica here
    /// is known to have applied.
    answered_elsewhere: Cell<u64>,
    applied_here: Cell<u64>,
    /// Whether its host may write through another node while it still reads here.
    has_rivals: Cell<bool>,
    meter: Rc<VolumeMeter>,
    reader: Reader,
    /// `None` for a snapshot.
    throttle: Option<Rc<Throttle>>,
}

impl VolumeClient {
    /// Opens the volume `name` under the lease `epoch`, as a writer unless `read_only`. Retries
    /// until a leader replies, so the caller sets the deadline and may drop the future at any time.
    /// If an attachment is committed anyway, no client holds it and the next one takes over.
    pub(crate) async fn open(
        hosts: Rc<Hosts>,
        name: &str,
        read_only: bool,
        epoch: Option<Epoch>,
    ) -> Result<Self, AttachError> {
        let mut client = {
            let state = hosts.cluster.state();
            let volume = state.volume_by_name(name);
            let volume = volume.ok_or_else(|| AttachError::VolumeUnknown(name.to_owned()))?;
            Self::unattached(hosts.clone(), volume, read_only, epoch)
        };
        if !read_only || epoch.is_some() {
            client.attach().await?;
        }
        Ok(client)
    }

    /// A client that has not asked the leader for anything yet.
    fn new(hosts: Rc<Hosts>, volume: &Volume, read_only: bool, epoch: Option<Epoch>) -> Self {
        Self {
            group_id: volume.group_id,
            snapshot: None,
            is_for_job: false,
            is_clone: volume.ancestry.is_some(),
            attachment: AttachmentId(hosts.env.random_u64() | 1),
            generation: None,
            epoch,
            size: volume.size_bytes,
            read_only,
            requests: Requests::default(),
            search: LeaderSearch::new(volume.shard),
            unreachable: Cell::new(None),
            answered_elsewhere: Cell::new(0),
            applied_here: Cell::new(0),
            has_rivals: Cell::new(false),
            meter: hosts.meters.volume(volume.group_id),
            reader: Reader::default(),
            throttle: None,
            hosts,
        }
    }

    /// The volume's size in bytes when it was opened.
    pub fn size(&self) -> u64 {
        self.size
    }

    /// The size in bytes that the volume has by now, as far as this node knows. A snapshot keeps
    /// its size.
    pub fn size_now(&self) -> u64 {
        if self.snapshot.is_some() {
            return self.size;
        }
        let state = self.hosts.cluster.state();
        let known = state.volume_of_group(self.group_id).map_or(self.size, |it| it.size_bytes);
        known.max(self.size_told())
    }

    /// What holds it to its volume's limits.
    pub(super) fn throttle(&self) -> Option<&Rc<Throttle>> {
        self.throttle.as_ref()
    }

    /// Whether its volume is in the trash, or a standby. The volume's group goes on then, and would
    /// not stop every host without a lease.
    pub(super) fn is_taken_away(&self) -> bool {
        let state = self.hosts.cluster.state();
        let volume = state.volume_of_group(self.group_id).filter(|_| self.snapshot.is_none());
        volume.is_some_and(|it| it.trashed.is_some() || it.following().is_some())
    }

    /// The largest size reported to a client here ahead of this node's cluster state; 0 if none.
    pub(crate) fn size_told(&self) -> u64 {
        self.hosts.nbd_sizes.of(self.group_id)
    }

    async fn attach(&mut self) -> Result<(), AttachError> {
        let mut backoff = Backoff::new();
        loop {
            if let Some(outcome) = self.try_attach(false).await {
                return outcome;
            }
            self.hosts.env.sleep(backoff.pause()).await;
        }
    }

    /// While this host was idle, its leader may have handed over and been switched off.
    fn doubt_leader_in_maintenance(&self) {
        self.search.doubt(|&leader| {
            leader.node != self.hosts.config.node
                && in_maintenance(&self.hosts.cluster.state(), leader.node)
        });
    }

    /// Asks the likely leader once. `None` if that node did not decide.
    pub(super) async fn try_attach(
        &mut self,
        spares_living: bool,
    ) -> Option<Result<(), AttachError>> {
        let ask = AttachV1 {
            attachment: self.attachment.0,
            node: self.hosts.config.node.0,
            follow: self.hosts.config.leader_follows_writer && !self.read_only,
            epoch: Epoch::encode(self.epoch),
            reads_only: self.read_only,
            spares_living,
        };
        let target = self.target();
        Some(match self.attach_at(target, ask).await {
            Ok(AttachOutcome::Attached { generation, size, .. }) => {
                self.search.found(target);
                (self.generation, self.size) = (Some(generation), size);
                Ok(())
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
        self.call(target, &ask).await?.attached()
    }

    async fn detach_at(&self, target: NodeShard, ask: AttachmentV1) -> Result<(), Redirect> {
        if target == self.hosts.groups.place() {
            return self.hosts.groups.detach_here(self.group_id, ask).await;
        }
        self.call(target, &ask).await?.detached()
    }

    async fn call<C: Call>(&self, target: NodeShard, ask: &C) -> Result<C::Reply, PeerError> {
        self.hosts.links.ask(self.callee(target), ask, ATTEMPT_MAX).await
    }

    /// Stops vouching for the attachment, whose host is gone. Another attachment may then take over
    /// and fence the writes still in flight.
    pub fn release_attachment(&self) {
        self.hosts.groups.release_attachment(self.attachment);
    }

    fn is_released(&self) -> bool {
        !self.read_only && !self.hosts.groups.holds_attachment(self.attachment.0)
    }

    /// Ends the attachment if a leader is reachable. Otherwise the next attachment replaces it.
    pub async fn detach(&self) {
        let Some(generation) = self.generation.filter(|_| !self.read_only) else { return };
        self.release_attachment();
        let ask = AttachmentV1 { attachment: self.attachment.0, generation: generation.0 };
        for _ in 0..3 {
            let target = self.target();
            let Err(redirect) = self.detach_at(target, ask).await else { return };
            self.search.failed(target, redirect);
            self.hosts.env.sleep(PAUSE_MAX).await;
        }
    }

    /// Runs one operation at the leader, whoever that is.
    async fn run_at_leader(&self, operation: Operation) -> Result<OperationReply, IoError> {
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
                Err(ExecuteError::NotAdmittedYet) if self.is_released() => {
                    return Err(IoError::ShuttingDown);
                }
                Err(ExecuteError::NotAdmittedYet) => backoff = Backoff::new(),
                Err(error @ (ExecuteError::NotLeader { .. } | ExecuteError::Stopped)) => {
                    perhaps_proposed = true;
                    Box::pin(self.redirected(target, error.into())).await;
                }
            }
            self.may_retry(start)?;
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

    /// Fails if the node is stopping, the volume is gone or the operation has timed out.
    fn may_retry(&self, start: Instant) -> Result<(), IoError> {
        if *self.hosts.stopping.borrow() {
            return Err(IoError::ShuttingDown);
        }
        let is_gone = |volume: &Volume| volume.is_deleted() && self.snapshot.is_none();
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
    async fn forward(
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

impl Drop for VolumeClient {
    fn drop(&mut self) {
        self.release_attachment();
    }
}
