//! Raft's network: sends a local group's messages to its members on other nodes.
//!
//! Step 5 of a write, towards the followers: openraft calls this after the proposal in
//! `crates/volume/src/raft/proposal.rs`. Single calls are here; streams of entries continue in
//! [`super::append_stream`], and arrive in `crates/node/src/groups/raft_server.rs`.

use std::future::Future;
use std::rc::Rc;
use std::time::Duration;

use ballast_block::{Feature, GroupId, NodeShard, ReplicaId, ShardId};
use ballast_env::Env;
use ballast_env::clock::Instant;
use ballast_raft_store::replica::{Replica, SnapshotV1, TermHistory};
use ballast_raft_store::types::{LogId, Member, TypeConfig, Vote, term_of};
use ballast_volume::raft::acks::{Acks, Answer, NotesAcks};
use ballast_volume::raft::machine::GroupSnapshot;
use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use futures_util::stream::LocalBoxStream;
use futures_util::{Stream, StreamExt};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::type_config::alias::SnapshotOf;
use prost::Message;

use super::append_stream::{OpenStream, waits_for};
use super::calls::{Callee, RaftTag};
use super::connection::PeerError;
use super::links::{Lane, Links};
use super::raft_codec::Remark;
use super::transfers::{OfferV1, Transfers, part_bytes};
use super::wire::{Frame, Kind};
use super::{forgotten, raft_codec as codec};

/// Longest wait for the answer to a vote: a campaign is over by then.
const VOTE_MAX: Duration = Duration::from_secs(1);

/// Longest wait for the answer to a heartbeat, in intervals between heartbeats. openraft sends no
/// other meanwhile, and an election timeout and a leader lease together last longer.
const HEARTBEAT_INTERVALS_MAX: u32 = 4;

/// Longest that a receiver may take to pull and install a state.
const RESYNC_MAX: Duration = Duration::from_hours(6);

pub(super) type Rpc<T> = Result<T, RPCError<TypeConfig>>;

/// Makes the clients of one group.
pub struct RaftNet {
    env: Env,
    links: Rc<Links>,
    /// This node's replica of the group.
    replica: Replica,
    transfers: Rc<Transfers>,
    /// The members' acknowledgements, while this replica leads.
    acks: Acks,
    home: ShardId,
}

impl NotesAcks for RaftNet {
    fn acks(&self) -> Acks {
        self.acks.clone()
    }
}

impl RaftNet {
    pub(crate) fn new(
        links: &Rc<Links>,
        transfers: &Rc<Transfers>,
        replica: Replica,
        home: ShardId,
    ) -> Self {
        let (env, acks) = (links.env.clone(), Acks::default());
        Self { env, links: links.clone(), replica, transfers: transfers.clone(), acks, home }
    }

    fn client(&self, target: u64, member: &Member, lane: Lane) -> RaftClient {
        RaftClient {
            env: self.env.clone(),
            links: self.links.clone(),
            replica: self.replica.clone(),
            to: ReplicaId(target),
            place: member.place(self.home),
            lane,
            transfers: self.transfers.clone(),
            acks: self.acks.clone(),
        }
    }
}

impl RaftNetworkFactory<TypeConfig> for RaftNet {
    type Network = RaftClient;

    async fn new_client(&mut self, target: u64, member: &Member) -> RaftClient {
        self.client(target, member, Lane::Data)
    }

    async fn new_heartbeat_client(&mut self, target: u64, member: &Member) -> RaftClient {
        self.client(target, member, Lane::Control)
    }
}

/// A group's client for one remote member. Clones share the recorded acknowledgements.
#[derive(Clone)]
pub struct RaftClient {
    pub(super) env: Env,
    links: Rc<Links>,
    replica: Replica,
    to: ReplicaId,
    place: NodeShard,
    lane: Lane,
    transfers: Rc<Transfers>,
    pub(super) acks: Acks,
}

pub(super) fn unreachable(error: &PeerError) -> RPCError<TypeConfig> {
    RPCError::Unreachable(Unreachable::new(error))
}

fn undecodable(error: codec::DecodeMessageError) -> RPCError<TypeConfig> {
    RPCError::Unreachable(Unreachable::new(&error))
}

impl RaftClient {
    pub(super) fn group_id(&self) -> GroupId {
        self.replica.group_id()
    }

    /// Whether this replica of a volume has applied that entry.
    pub(super) fn has_applied(&self, entry: Option<LogId>) -> bool {
        self.group_id() != GroupId::CLUSTER && entry <= self.replica.applied()
    }

    /// The history of this replica's log, once all members read it.
    pub(super) fn term_history(&self) -> TermHistory {
        let is_read = self.replica.cluster_level().has(Feature::TermIds);
        if is_read { self.replica.term_history() } else { TermHistory::default() }
    }

    pub(super) fn frame(&self, kind: Kind, id: u64, body: Bytes) -> Frame {
        let plain = Frame::plain(kind, id, body);
        Frame { group_id: self.replica.group_id(), from: self.replica.id(), to: self.to, ..plain }
    }

    async fn call(&self, lane: Lane, body: Bytes, limit: Duration) -> Rpc<Bytes> {
        let frame = self.frame(Kind::Call, 0, body);
        match self.links.call(self.place, lane, frame, limit).await {
            Ok(reply) => Ok(reply.body),
            Err(error) => Err(unreachable(&error)),
        }
    }

    /// openraft opens a stream for each heartbeat. A call does with two frames instead of four, and
    /// with one task instead of three.
    async fn heartbeat(
        &self,
        request: &AppendEntriesRequest<TypeConfig>,
        interval: Duration,
    ) -> Rpc<AppendResult<TypeConfig>> {
        assert!(request.entries.is_empty(), "only heartbeats use the control lane");
        if waits_for(request, self.acks.unsendable()) {
            return Err(unreachable(&PeerError::BehindRetention));
        }
        let asked = self.asked_by(request);
        let body = RaftTag::Append.body(&codec::encode_append(request, &TermHistory::default()).0);
        self.note_answer(
            asked,
            &self.call(Lane::Control, body, interval * HEARTBEAT_INTERVALS_MAX).await?,
        )
    }

    /// Decodes and records the member's reply. If the member has lost an entry that it acknowledged
    /// before the request was sent, notifies it and returns an error, because openraft assumes that
    /// members never lose entries.
    pub(super) fn note_answer(
        &self,
        request: Asked,
        reply: &Bytes,
    ) -> Rpc<AppendResult<TypeConfig>> {
        let Asked { term, sent, acknowledged } = request;
        let (result, remark) = codec::decode_append_reply(reply).map_err(undecodable)?;
        match (&result, acknowledged) {
            (&Ok(matched), _) => {
                if remark == Remark::Crowded {
                    self.acks.note_crowded(self.to, self.env.now());
                }
                let whole = remark != Remark::NotWhole;
                let had_reached = self.has_reached(self.to, term);
                self.acks.note(self.to, Answer { term, sent, matched, whole });
                if !had_reached && self.has_reached(self.to, term) {
                    self.forget_old_terms(term);
                }
            }
            (&Err(AppendError::Conflict { log_id: missing, .. }), Some(entry))
                if missing <= entry =>
            {
                if self.acks.note_forgotten(self.to, term, self.env.now()) {
                    let member = Callee::replica(self.place, self.replica.group_id(), self.to);
                    let (links, member) = (self.links.clone(), member.asked_by(self.replica.id()));
                    self.env.spawn(async move {
                        forgotten::tell(&links, member, (term, entry)).await;
                    });
                }
                return Err(unreachable(&PeerError::HasForgotten));
            }
            _ => {}
        }
        Ok(result)
    }

    /// Whether `member` has acknowledged an entry of this leader's `term`.
    fn has_reached(&self, member: ReplicaId, term: u64) -> bool {
        self.acks.acknowledged(member, term).is_some_and(|id| term_of(&id) == term)
    }

    /// Shortens the history of terms, unless a member that is away may need its oldest ones.
    fn forget_old_terms(&self, term: u64) {
        let mut members = self.replica.members().into_keys();
        if members.all(|member| member == self.replica.id() || self.has_reached(member, term)) {
            self.replica.forget_terms_before(term);
        }
    }

    /// If a request is empty because the next entry is damaged here, turns it into a probe for
    /// whether the member has that entry. Otherwise a leader that has not applied the entry could
    /// never commit, nor could the member be elected.
    pub(super) fn skip_damaged(&self, request: &mut AppendEntriesRequest<TypeConfig>) -> bool {
        let prev = request.prev_log_id.filter(|_| request.entries.is_empty());
        let damaged = prev.and_then(|prev| self.replica.damaged_entry_after(prev));
        request.prev_log_id = damaged.or(request.prev_log_id);
        damaged.is_some()
    }

    /// Notes that `request` is sent now.
    pub(super) fn asked_by(&self, request: &AppendEntriesRequest<TypeConfig>) -> Asked {
        let (term, sent) = (request.vote.leader_id.term, self.env.now());
        if let Some(commit) = request.leader_commit {
            self.acks.note_commit(sent, commit.index);
        }
        Asked { term, sent, acknowledged: self.acks.acknowledged(self.to, term) }
    }
}

#[derive(Clone, Copy)]
pub(super) struct Asked {
    pub(super) term: u64,
    pub(super) sent: Instant,
    /// The last entry that the member had acknowledged in that term when the request was sent.
    pub(super) acknowledged: Option<LogId>,
}

impl RaftNetworkV2<TypeConfig> for RaftClient {
    type SnapshotData = GroupSnapshot;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Rpc<AppendResult<TypeConfig>> {
        let (body, payload) = codec::encode_append(&request, &self.term_history());
        let frame = self.frame(Kind::Call, 0, RaftTag::Append.body(&body));
        let frame = Frame { payload, ..frame };
        let asked = self.asked_by(&request);
        let reply = self.links.call(self.place, self.lane, frame, option.hard_ttl()).await;
        let reply = reply.map_err(|error| unreachable(&error))?;
        self.note_answer(asked, &reply.body)
    }

    fn stream_append<'s, S>(
        &'s mut self,
        mut input: S,
        option: RPCOption,
    ) -> LocalBoxFuture<'s, Rpc<LocalBoxStream<'s, Rpc<AppendResult<TypeConfig>>>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Unpin + 'static,
    {
        Box::pin(async move {
            // openraft backs off inside its request stream. Failing without reading from the stream
            // would cause a busy loop of retries.
            let Some(first) = input.next().await else {
                return Ok(futures_util::stream::empty().boxed_local());
            };
            if self.lane == Lane::Control {
                let answer = self.heartbeat(&first, option.hard_ttl()).await?;
                return Ok(futures_util::stream::iter([Ok(answer)]).boxed_local());
            }
            let input = futures_util::stream::iter([first]).chain(input.fuse());
            let connection = self.links.first_connection(self.place, self.lane, VOTE_MAX).await;
            let (connection, _) = connection.map_err(|error| unreachable(&error))?;
            let stream = OpenStream::start(self, connection, input);
            Ok(futures_util::stream::unfold(stream, OpenStream::next).boxed_local())
        })
    }

    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Rpc<VoteResponse<TypeConfig>> {
        let body = RaftTag::Vote.body(&codec::encode_vote(&request, &self.term_history()));
        let reply = self.call(Lane::Control, body, VOTE_MAX).await?;
        codec::decode_vote_reply(&reply).map_err(undecodable)
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Rpc<VoteResponse<TypeConfig>> {
        let body = RaftTag::PreVote.body(&codec::encode_vote(&request, &self.term_history()));
        let reply = self.call(Lane::Control, body, VOTE_MAX).await?;
        codec::decode_vote_reply(&reply).map_err(undecodable)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: SnapshotOf<TypeConfig, GroupSnapshot>,
        cancel: impl Future<Output = ReplicationClosed> + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let GroupSnapshot::Own { pin, mut state, sequence } = snapshot.snapshot else {
            let error = PeerError::Refused("only a group's own state can be offered".into());
            return Err(unreachable(&error).into());
        };
        let snapshots = SnapshotV1::list(pin.snapshots());
        let (hidden, held_bytes) = (pin.hidden().encode(), Some(pin.held_bytes()));
        let transfer = self.transfers.begin(pin, self.to, self.env.now());
        let meta = codec::encode_offer(&vote, &snapshot.meta).into();
        let is_large = state.len() > part_bytes(&self.env);
        let parts = is_large.then(|| transfer.keep_state(std::mem::take(&mut state)));
        let TermHistory { edges: terms, ids: term_ids } = self.replica.term_history();
        let offer = OfferV1 {
            parts,
            transfer: transfer.id,
            meta,
            state,
            sequence: sequence.0,
            snapshots,
            hidden,
            held_bytes,
            terms,
            term_ids,
        };
        self.acks.note_offered(self.to, vote.leader_id.term, snapshot.meta.last_log_id);
        tracing::info!(family = %self.replica.group_id(), to = %self.to, index = ?snapshot.meta.last_log_id,
            "follower is behind the log: offering a resync");
        let frame = self.frame(Kind::Call, 0, RaftTag::Offer.body(&offer.encode_to_vec()));
        let reply = tokio::select! {
            biased;
            closed = cancel => return Err(closed.into()),
            reply = self.links.call(self.place, Lane::Data, frame, RESYNC_MAX) => reply,
        };
        let to = (self.replica.group_id(), self.to);
        self.transfers.stalls().ended(to, reply.as_ref().err(), self.env.now());
        let reply = reply.map_err(|error| unreachable(&error))?.body;
        let reply = codec::decode_vote_reply(&reply).map_err(undecodable)?;
        if reply.vote == vote {
            // openraft counts this as an acknowledgement, so losing it must be noticed as well.
            self.acks.note_installed(self.to, vote.leader_id.term, snapshot.meta.last_log_id);
        }
        Ok(SnapshotResponse::new(reply.vote))
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Rpc<TransferLeaderResponse<TypeConfig>> {
        let body = RaftTag::Transfer.body(&codec::encode_transfer(&request));
        self.call(Lane::Control, body, VOTE_MAX).await?;
        Ok(Ok(()))
    }
}
