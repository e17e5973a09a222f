//! Hands each call of a peer to the module that answers it. Decides nothing itself.
//!
//! Frames come from `crates/node/src/peers/inbound.rs`. Forwarded reads and writes continue in
//! `crates/node/src/hosts/mod.rs`, and entries in `crates/node/src/groups/raft_server.rs`.

use std::rc::{Rc, Weak};

use ballast_block::{Level, NodeId};
use ballast_cluster::Pool;
use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use openraft::raft::VoteResponse;
use prost::Message;
use tokio::sync::mpsc;

use crate::cluster_group::ClusterCallV1;
use crate::groups::{
    AttachReplyV1, CommitLeasesReplyV1, ContentReplyV1, MovedV1, ReportAskV1, SleepV1,
    answer_about_log, lost_everywhere, rewrite_cost, serve_append_stream,
};
use crate::modules::Modules;
use crate::peers::calls::{CallReply, FlagV1, Tag, decode, refused};
use crate::peers::connection::{PeerError, UNKNOWN_CALL};
use crate::peers::identity::{Identity, Refusal};
use crate::peers::links::Handler;
use crate::peers::raft_codec as codec;
use crate::peers::wire::Frame;
use crate::repair::encode_page;

/// The node as its peers see it.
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

fn message(message: &impl Message) -> CallReply {
    Ok((message.encode_to_vec().into(), Vec::new()))
}

impl Handler for Server {
    fn known(&self, node: NodeId) -> Vec<Pool> {
        let Some(modules) = self.modules.upgrade() else { return Vec::new() };
        modules.cluster.state().pools_of(node, modules.context.shard).copied().collect()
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

    fn call(self: Rc<Self>, peer: Identity, frame: Frame) -> LocalBoxFuture<'static, CallReply> {
        Box::pin(async move { dispatch(self.modules()?, peer, frame).await })
    }

    fn stream(
        self: Rc<Self>,
        first: &Frame,
        frames: mpsc::Receiver<Frame>,
        reply: Box<dyn Fn(Bytes)>,
    ) -> LocalBoxFuture<'static, Result<(), PeerError>> {
        let (groups, first) = (self.modules().map(|modules| modules.groups.clone()), first.clone());
        Box::pin(async move {
            let group = groups?.addressed_soon(&first).await?;
            drop(first);
            serve_append_stream(group, frames, reply).await
        })
    }

    fn link_up(&self, _peer: &Identity) {}

    fn link_down(&self, node: NodeId) {
        if let Some(modules) = self.modules.upgrade() {
            modules.groups.lost_node(node);
            modules.space.table().remove(node);
            modules.hosts.poll_paths();
        }
    }
}

async fn dispatch(modules: Rc<Modules>, peer: Identity, frame: Frame) -> CallReply {
    let Modules { admin, hosts, repair, groups, space, cluster, context, .. } = &*modules;
    let tag = frame.body.first().copied().and_then(Tag::from_byte);
    let tag = tag.ok_or_else(|| refused(format!("{UNKNOWN_CALL}: upgrade this node")))?;
    let (id, body) = (frame.group_id, frame.body.slice(1..));
    let group = || groups.addressed_by(&frame);
    match tag {
        Tag::NodeReport => message(&admin.report(decode::<ReportAskV1>(body)?.cover())),
        Tag::Level => message(&admin.answer_level(decode(body)?).await),

        Tag::Operate => hosts.answer_operation(&frame, decode(body)?).await,
        Tag::OpenPaths => message(&hosts.open_paths_here(id).await),
        Tag::Portal => message(&hosts.nvme_portal()),

        Tag::Offer => {
            let vote = repair.accept_offer(group()?, peer.node, &frame, decode(body)?).await?;
            Ok((codec::encode_vote_reply(&VoteResponse::new(vote, None, true)).into(), Vec::new()))
        }
        Tag::ResyncPage => {
            let (page, payload) = encode_page(repair.answer_page(&frame, decode(body)?).await?);
            Ok((page.encode_to_vec().into(), payload))
        }
        Tag::Pin => message(&repair.lend_pin(&group()?, frame.from, decode(body)?).await?),
        Tag::Stretch => message(&repair.answer_stretch(&group()?, decode(body)?).await?),

        Tag::Vote | Tag::PreVote | Tag::Transfer | Tag::Append => {
            groups.answer_raft(tag, &frame, &body).await
        }
        Tag::Block => groups.answer_block(&frame, decode(body)?).await,
        Tag::HasLost => message(&lost_everywhere::answer(groups, &frame, decode(body)?).await?),
        Tag::Entry => groups.answer_entry(&frame, decode(body)?).await,
        Tag::Attach => {
            message(&AttachReplyV1::of_attach(groups.attach_here(id, decode(body)?).await))
        }
        Tag::Detach => {
            message(&AttachReplyV1::of_detach(groups.detach_here(id, decode(body)?).await))
        }
        Tag::AttachmentAlive => message(&groups.answer_attachment_alive(&decode(body)?)),
        Tag::CommitLeases => {
            message(&CommitLeasesReplyV1::of(groups.commit_leases_here(id, decode(body)?).await))
        }
        Tag::Content => message(&ContentReplyV1::of(groups.content_here(id, decode(body)?).await)),
        Tag::MoveLeader => {
            message(&MovedV1::of(groups.answer_move_leader(id, decode(body)?).await))
        }
        Tag::TakeLead => message(&MovedV1::of(groups.take_lead_here(id).await)),
        Tag::Retire => message(&groups.retire_here(id, decode(body)?).await),
        Tag::SnapshotBytes => message(&groups.snapshot_bytes_here(id)?),
        Tag::RewriteCost => message(&rewrite_cost::answer(groups, id, decode(body)?).await),
        Tag::Forgotten | Tag::LogEnd => {
            message(&answer_about_log(&group()?, tag, decode(body)?).await?)
        }
        Tag::Sleep => {
            let ask: SleepV1 = decode(body)?;
            message(&FlagV1 { flag: group()?.sleep_under(ask.term, ask.last) })
        }

        Tag::Propose => {
            let call: ClusterCallV1 = decode(body)?;
            let member = cluster.member().ok_or(PeerError::ReplicaNotHere)?;
            message(&member.propose_here(call.bytes).await)
        }
        Tag::SpaceReport => {
            space.table().note(peer.node, decode(body)?, context.env.now());
            Ok((Bytes::new(), Vec::new()))
        }
    }
}
