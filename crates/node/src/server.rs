//! Hands each call of a peer to the module that answers it. Decides nothing itself.
//!
//! Frames come from `crates/node/src/peers/inbound.rs`. Forwarded reads and writes continue in
//! `crates/node/src/hosts/mod.rs`, and entries in `crates/node/src/groups/raft_server.rs`.

use std::rc::{Rc, Weak};

use ballast_block::{GroupId, Level, NodeId, NodeShard};
use ballast_cluster::Pool;
use ballast_cluster::nodes::{self, NodeError};
use ballast_cluster::security::Traffic;
use ballast_env::planted::PlantedBug;
use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use futures_util::{FutureExt, TryFutureExt};
use openraft::raft::VoteResponse;
use prost::Message;
use tokio::sync::mpsc;

use crate::admin::load;
use crate::admin::load::LoadAskV1;
use crate::cluster_group::inquiries;
use crate::groups::{
    AttachReplyV1, CommitLeasesV1, ContentAskV1, CostAskV1, EndHoldV1, Groups, HoldV1, LeaderCall,
    MovedV1, PrepareHoldV1, ReportAskV1, RestoredAskV1, SnapshotBytesAskV1, TakeLeadV1,
    answer_forgotten, answer_log_end, answer_sleep,
};
use crate::hosts::job_rate::JobRateAskV1;
use crate::hosts::{OpenPathsV1, PortalAskV1};
use crate::modules::Modules;
use crate::peers::calls::{Call, CallReply, Tag, decode, refused};
use crate::peers::connection::PeerError;
use crate::peers::identity::{Identity, Refusal};
use crate::peers::inquiry::{AnswerV1, InquiryV1};
use crate::peers::links::Handler;
use crate::peers::tls::check_name;
use crate::peers::wire::Frame;
use crate::peers::{raft_codec as codec, redirect};
use crate::repair::encode_page;
use crate::security::{Caller, Denial, check_dates};
use crate::shards::SiblingCall;

pub(crate) struct Server {
    modules: Weak<Modules>,
}

impl Server {
    pub(crate) fn of(modules: &Rc<Modules>) -> Rc<dyn Handler> {
        Rc::new(Self { modules: Rc::downgrade(modules) })
    }

    fn modules(&self) -> Result<Rc<Modules>, PeerError> {
        self.modules.upgrade().ok_or_else(|| PeerError::Refused("node is stopping".into()))
    }
}

/// A call that has arrived. The type of its request decides that of its reply.
struct Asked {
    tag: Tag,
    body: Bytes,
}

impl Asked {
    fn by(body: &Bytes) -> Result<Self, PeerError> {
        let tag = body.first().copied().and_then(Tag::from_byte);
        let tag = tag.ok_or(PeerError::UnknownCall)?;
        Ok(Self { tag, body: body.slice(1..) })
    }

    async fn answer<C: Call>(&self, by: impl AsyncFnOnce(C) -> C::Reply) -> CallReply {
        self.reply::<C>(&by(self.request()?).await, Vec::new())
    }

    async fn try_answer<C: Call>(
        &self,
        by: impl AsyncFnOnce(C) -> Result<C::Reply, PeerError>,
    ) -> CallReply {
        self.reply::<C>(&by(self.request()?).await?, Vec::new())
    }

    async fn with_payload<C: Call>(
        &self,
        by: impl AsyncFnOnce(C) -> Result<(C::Reply, Vec<Bytes>), PeerError>,
    ) -> CallReply {
        let (reply, payload) = by(self.request()?).await?;
        self.reply::<C>(&reply, payload)
    }

    async fn as_leader<C: LeaderCall>(&self, groups: &Groups, group_id: GroupId) -> CallReply {
        assert_eq!(self.tag, C::TAG, "a call is answered as another one");
        let reply = groups.answer_as_leader::<C>(group_id, self.request()?).await;
        Ok((redirect::encode_reply(reply), Vec::new()))
    }

    fn request<M: Message + Default>(&self) -> Result<M, PeerError> {
        decode(self.body.clone())
    }

    fn reply<C: Call>(&self, reply: &C::Reply, payload: Vec<Bytes>) -> CallReply {
        assert_eq!(self.tag, C::TAG, "a call is answered as another one");
        Ok((reply.encode_to_vec().into(), payload))
    }
}

impl Handler for Server {
    fn known(&self, peer: NodeShard) -> Vec<Pool> {
        let Some(modules) = self.modules.upgrade() else { return Vec::new() };
        modules.cluster.state().pools_of(peer.node, peer.shard).copied().collect()
    }

    fn check_caller(&self, caller: &Caller, from: &str, node: NodeId) -> Result<(), Refusal> {
        let modules = self.modules.upgrade().ok_or_else(|| "node is stopping".to_owned())?;
        let Err(denial) = check_node(&modules, caller, Some(node)) else { return Ok(()) };
        modules.context.config.security.note_refusal(Traffic::Peers, from, caller, &denial);
        // Its removal has voided its certificate, and it learns of that only by being refused.
        Err(match nodes::is_removed(&modules.cluster.state(), node) {
            true => Refusal::ForGood(NodeError::NodeRemoved { node }.to_string()),
            false => Refusal::ForNow(denial.to_string()),
        })
    }

    fn check_inquiry(&self, caller: &Caller, inquiry: &InquiryV1) -> Result<(), Denial> {
        let Some(modules) = self.modules.upgrade() else { return Ok(()) };
        check_node(&modules, caller, inquiry.stand_in.map(NodeId))?;
        let (Some(join), Caller::Certified(certified)) = (&inquiry.join, caller) else {
            return Ok(());
        };
        check_name(caller, &join.name)?;
        check_dates(certified, modules.context.env.wall_ms())
    }

    fn admit(&self, peer: &Identity, asked_with: Option<&[Pool]>) -> Result<(), Refusal> {
        let modules = self.modules.upgrade().ok_or_else(|| "node is stopping".to_owned())?;
        if let Some(reason) = modules.groups.refusal() {
            return Err(format!("this node is refused itself: {reason}").into());
        }
        let declare_lost = |pool: &Pool| modules.groups.declare_lost(pool);
        modules.admission.admit(&modules.cluster.state(), peer, asked_with, declare_lost)
    }

    fn level(&self) -> Level {
        self.modules.upgrade().map_or(Level::FIRST, |modules| modules.cluster.state().level())
    }

    fn raise_pool(&self, level: Level) -> LocalBoxFuture<'static, Result<(), String>> {
        let modules = self.modules.upgrade();
        Box::pin(async move { modules.ok_or("node is stopping")?.admin.raise_pool(level).await })
    }

    fn lost(&self, reason: &str) {
        if let Some(modules) = self.modules.upgrade() {
            modules.groups.refuse(reason);
        }
    }

    fn inquire(&self, inquiry: InquiryV1) -> LocalBoxFuture<'static, Option<AnswerV1>> {
        let modules = self.modules.upgrade().filter(|modules| modules.groups.refusal().is_none());
        Box::pin(async move {
            let Modules { cluster, links, .. } = &*modules?;
            Some(inquiries::answer(cluster, links, inquiry).await)
        })
    }

    fn call(self: Rc<Self>, peer: Identity, frame: Frame) -> LocalBoxFuture<'static, CallReply> {
        Box::pin(async move { dispatch(self.modules()?, peer, frame).await })
    }

    fn stream(
        self: Rc<Self>,
        peer: NodeShard,
        first: &Frame,
        frames: mpsc::Receiver<Frame>,
        reply: Box<dyn Fn(Bytes)>,
    ) -> LocalBoxFuture<'static, Result<(), PeerError>> {
        if let Some(modules) = self.modules.upgrade().filter(|_| first.group_id != GroupId::CLUSTER)
        {
            modules.space.note_leader(peer);
        }
        let (groups, first) = (self.modules().map(|modules| modules.groups.clone()), first.clone());
        Box::pin(async move {
            let groups = groups?;
            let group = groups.addressed_soon(&first).await?;
            drop(first);
            groups.serve_append_stream(group, frames, reply).await
        })
    }

    fn link_up(&self, _peer: &Identity) {
        if let Some(modules) = self.modules.upgrade() {
            modules.space.link_up();
        }
    }

    fn link_down(&self, peer: NodeShard) {
        if let Some(modules) = self.modules.upgrade() {
            modules.groups.lost_peer(peer);
            modules.space.link_down(peer);
            modules.hosts.poll_paths();
        }
    }
}

/// Any node's certificate will do for an id that this node has not heard of: it may have missed all
/// joins since it last ran.
fn check_node(modules: &Modules, caller: &Caller, node: Option<NodeId>) -> Result<(), Denial> {
    let (env, security) = (&modules.context.env, &modules.context.config.security);
    security.check(Traffic::Peers, caller, env.wall_ms())?;
    let node = node.filter(|_| !env.is_planted(PlantedBug::AnyNodesCertificate));
    let members = modules.cluster.members();
    node.and_then(|node| members.get(node))
        .map_or(Ok(()), |contact| check_name(caller, &contact.name))
}

/// Answers the other shards of this node. Unlike a peer's calls, theirs are never passed on.
pub(crate) async fn answer_siblings(modules: Rc<Modules>, mut calls: mpsc::Receiver<SiblingCall>) {
    while let Some(SiblingCall { group_id, body, reply }) = calls.recv().await {
        let answering = modules.clone();
        modules.context.env.spawn(async move {
            if let Ok((body, _)) = answer_sibling(&answering, group_id, &body).await {
                // The caller may have timed out.
                let _ = reply.send(body);
            }
        });
    }
}

async fn answer_sibling(modules: &Modules, id: GroupId, body: &Bytes) -> CallReply {
    let (Modules { admin, hosts, groups, .. }, call) = (modules, Asked::by(body)?);
    match call.tag {
        Tag::NodeReport if groups.is_known_pool() => {
            call.answer(async |ask: ReportAskV1| admin.report(ask.cover())).await
        }
        Tag::AttachmentAlive => call.answer(async |ask| groups.attachment_alive_here(ask)).await,
        Tag::OpenPaths => call.answer(|OpenPathsV1 {}| hosts.open_paths_here(id)).await,
        Tag::Load => call.answer(async |LoadAskV1 {}| load::of_shard(admin)).await,
        Tag::AcceptLoss => call.try_answer(|ask| admin.answer_accept_loss(ask)).await,
        _ => Err(refused("this shard takes no part")),
    }
}

/// The reply to an offer that was accepted.
fn granted(vote: ballast_raft_store::types::Vote) -> CallReply {
    Ok((codec::encode_vote_reply(&VoteResponse::new(vote, None, true)).into(), Vec::new()))
}

async fn dispatch(modules: Rc<Modules>, peer: Identity, frame: Frame) -> CallReply {
    let Modules { admin, hosts, repair, groups, space, cluster, context, .. } = &*modules;
    let (id, place, call) = (frame.group_id, peer.place(), Asked::by(&frame.body)?);
    let group = || groups.addressed_by(&frame);
    match call.tag {
        Tag::NodeReport => call.try_answer(|ask| admin.answer_report(ask)).await,
        Tag::Load => call.answer(|LoadAskV1 {}| load::of_node(admin)).await,
        Tag::Level => call.answer(|ask| admin.answer_level(ask)).await,
        Tag::Operate => call.with_payload(|ask| hosts.answer_operation(&frame, ask)).await,
        Tag::OpenPaths => call.answer(|OpenPathsV1 {}| hosts.open_paths_on_node(id)).await,
        Tag::Portal => call.answer(async |PortalAskV1 {}| hosts.nvme_portal()).await,
        Tag::Offer => granted(repair.accept_offer(group()?, place, &frame, call.request()?).await?),
        Tag::ResyncPage => {
            call.with_payload(|ask| repair.answer_page(&frame, ask).map_ok(encode_page)).await
        }
        Tag::StatePart => call.try_answer(async |ask| repair.answer_part(ask)).await,
        Tag::Pin => {
            call.try_answer(async |ask| repair.lend_pin(&group()?, frame.from, ask).await).await
        }
        Tag::Stretch => {
            call.try_answer(async |ask| repair.answer_stretch(&group()?, ask).await).await
        }
        Tag::Vote | Tag::PreVote | Tag::Transfer | Tag::Append => {
            groups.answer_raft(call.tag, &frame, &call.body).await
        }
        Tag::Block => {
            call.with_payload(async |ask| Ok(((), groups.answer_block(&frame, ask).await?))).await
        }
        Tag::HasLost => call.try_answer(|ask| groups.answer_has_lost(&frame, ask)).await,
        Tag::Entry => call.with_payload(|ask| groups.answer_entry(&frame, ask)).await,
        Tag::LogReport => call.try_answer(|ask| groups.answer_log_report(&frame, ask)).await,
        Tag::AcceptLoss => call.try_answer(|ask| admin.answer_accept_loss(ask)).await,
        Tag::Attach => {
            call.answer(|ask| groups.attach_here(id, ask).map(AttachReplyV1::of_attach)).await
        }
        Tag::Detach => {
            call.answer(|ask| groups.detach_here(id, ask).map(AttachReplyV1::of_detach)).await
        }
        Tag::AttachmentAlive => call.answer(|ask| groups.attachment_alive_on_node(ask)).await,
        Tag::CommitLeases => call.as_leader::<CommitLeasesV1>(groups, id).await,
        Tag::Content => call.as_leader::<ContentAskV1>(groups, id).await,
        Tag::MoveLeader => {
            call.answer(|ask| groups.answer_move_leader(id, ask).map(MovedV1::of)).await
        }
        Tag::TakeLead => {
            call.answer(|TakeLeadV1 {}| groups.take_lead_here(id).map(MovedV1::of)).await
        }
        Tag::Retire => call.answer(|ask| groups.retire_here(id, ask)).await,
        Tag::SnapshotBytes => {
            call.try_answer(async |SnapshotBytesAskV1 {}| groups.snapshot_bytes_here(id)).await
        }
        Tag::ChangedBlocks => call.answer(|ask| groups.answer_changed_blocks(id, ask)).await,
        Tag::JobRate => call.answer(async |JobRateAskV1 {}| hosts.job_rate()).await,
        Tag::Restored => call.as_leader::<RestoredAskV1>(groups, id).await,
        Tag::PrepareHold => call.as_leader::<PrepareHoldV1>(groups, id).await,
        Tag::Hold => call.as_leader::<HoldV1>(groups, id).await,
        Tag::EndHold => call.as_leader::<EndHoldV1>(groups, id).await,
        Tag::RewriteCost => call.as_leader::<CostAskV1>(groups, id).await,
        Tag::Forgotten => call.try_answer(async |ask| answer_forgotten(&group()?, ask).await).await,
        Tag::LogEnd => call.try_answer(async |ask| answer_log_end(&group()?, ask).await).await,
        Tag::Sleep => call.try_answer(async |ask| Ok(answer_sleep(&group()?, ask))).await,
        Tag::Propose => call.try_answer(|ask| cluster.answer_proposal(ask)).await,
        Tag::SpaceReport => {
            call.answer(async |ask| space.table().note(place, ask, context.env.now())).await
        }
    }
}
