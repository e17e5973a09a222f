//! Reads and sets the record of what a volume holds, at the volume's leader.
//!
//! Guarantee **never-format-data**: a host formats only after this record has become
//! [`Content::Formatting`] for it. The volume's log decides; this file only carries the request.

use ballast_block::{Epoch, GroupId, VolumeId};
use ballast_env::planted::PlantedBug;
use ballast_volume::command::{Refusal, SetContentCommandV1, SetContentV1, VolumeCommand};
use ballast_volume::content::{Author, Content};
use ballast_volume::volume_group::VolumeGroup;
use prost::Message;

use super::ask_leader::{LeaseError, at_leader, call};
use super::{Groups, leases};
use crate::peers::calls::{Call, Tag};
use crate::peers::links::Lane;
use crate::peers::redirect::{DONE, Redirect};

/// A volume's content record, after a request to read or set it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ContentReply {
    /// The volume holds something else, so the record was not changed.
    pub refused: bool,
    /// What it holds.
    pub content: Content,
    /// Whether anything was ever written to it.
    pub ever_written: bool,
}

/// Asks the leader to set or read a volume's content record.
#[derive(Clone, PartialEq, Message)]
pub struct ContentAskV1 {
    /// The kind of content, encoded as in the volume's log; 0 = only read.
    #[prost(uint32, tag = "1")]
    kind: u32,
    /// The file system type, if the content is a file system.
    #[prost(string, tag = "2")]
    fs_type: String,
    /// The author's lease; 0 = the author is an administrator.
    #[prost(uint64, tag = "3")]
    epoch: u64,
}

impl Call for ContentAskV1 {
    const TAG: Tag = Tag::Content;
    const LANE: Lane = Lane::Control;
    type Reply = ContentReplyV1;
}

/// The answer to a [`ContentAskV1`].
#[derive(Clone, PartialEq, Message)]
pub struct ContentReplyV1 {
    /// 0 done, 1 not the leader, 2 stopped here.
    #[prost(uint32, tag = "1")]
    code: u32,
    /// The node to ask next.
    #[prost(uint64, tag = "2")]
    node: u64,
    /// The request would destroy data, so nothing was changed.
    #[prost(bool, tag = "3")]
    refused: bool,
    /// What the volume holds: its kind.
    #[prost(uint32, tag = "4")]
    content: u32,
    /// The file system type, if the content is a file system.
    #[prost(string, tag = "5")]
    fs_type: String,
    /// Whether anything was ever written to it.
    #[prost(bool, tag = "6")]
    ever_written: bool,
    /// The request was refused because its lease is not in force or is read-only.
    #[prost(bool, tag = "7")]
    not_leased: bool,
}

/// The leader's result for a [`ContentAskV1`].
pub(crate) struct ContentOutcome {
    reply: ContentReply,
    /// It was refused because of the lease.
    not_leased: bool,
}

impl ContentReplyV1 {
    pub(crate) fn of(outcome: Result<ContentOutcome, Redirect>) -> Self {
        match outcome.map_err(Redirect::encode) {
            Ok(ContentOutcome { reply, not_leased }) => {
                let ContentReply { refused, ever_written, .. } = reply;
                let SetContentV1 { kind: content, fs_type } = SetContentV1::of(&reply.content);
                Self { code: DONE, node: 0, refused, content, fs_type, ever_written, not_leased }
            }
            Err((code, node)) => Self { code, node, ..Self::default() },
        }
    }

    fn outcome(self) -> Result<ContentOutcome, Redirect> {
        let Self { code, node, refused, ever_written, not_leased, .. } = self;
        Redirect::check(code, node)?;
        // A newer leader may report a kind unknown here. Such a volume must not be formatted.
        let content = Content::from_kind(self.content, &self.fs_type).unwrap_or(Content::Raw);
        Ok(ContentOutcome { reply: ContentReply { refused, content, ever_written }, not_leased })
    }
}

impl Groups {
    /// Sets what a volume holds; with `None`, only reads it.
    pub(crate) async fn set_content(
        &self,
        volume: VolumeId,
        content: Option<Content>,
        by: Author,
    ) -> Result<ContentReply, LeaseError> {
        let known = self.cluster.state().volume(volume).cloned();
        let known = known.ok_or(LeaseError::VolumeUnknown(volume))?;
        let SetContentV1 { kind, fs_type } = content.as_ref().map_or_default(SetContentV1::of);
        let ask = ContentAskV1 { kind, fs_type, epoch: Epoch::encode(by.lease()) };
        let attempt = async |target| {
            if target == self.place() {
                return self.content_here(known.group_id, ask.clone()).await;
            }
            ContentReplyV1::outcome(call(self, target, known.group_id, &ask).await?)
        };
        let outcome = at_leader(self, &known, attempt).await?;
        match by.lease().filter(|_| outcome.not_leased) {
            Some(epoch) => Err(LeaseError::NotLeased { volume: known.name, epoch }),
            None => Ok(outcome.reply),
        }
    }

    /// The leader's side of [`Self::set_content`].
    pub(crate) async fn content_here(
        &self,
        group_id: GroupId,
        ask: ContentAskV1,
    ) -> Result<ContentOutcome, Redirect> {
        let member = self.volume_group(group_id).ok_or(Redirect::Unavailable)?;
        if ask.kind == 0 {
            return read(&member).await;
        }
        let content = Content::from_kind(ask.kind, &ask.fs_type).ok_or(Redirect::Unavailable)?;
        propose(self, &member, content, Epoch::new(ask.epoch)).await
    }
}

async fn read(member: &VolumeGroup) -> Result<ContentOutcome, Redirect> {
    member.group().wake_and_pass_gate().await?;
    let state = member.state();
    let (content, ever_written) = state.content();
    let reply = ContentReply { refused: false, content: content.clone(), ever_written };
    Ok(ContentOutcome { reply, not_leased: false })
}

async fn propose(
    groups: &Groups,
    member: &VolumeGroup,
    content: Content,
    lease: Option<Epoch>,
) -> Result<ContentOutcome, Redirect> {
    if let Some(lease) = lease {
        // The holder may learn of its lease before this node does, so install it first. Apply
        // decides whether it is in force.
        leases::is_in_force(groups, member, lease).await?;
    }
    let command = SetContentCommandV1 {
        content: Some(SetContentV1::of(&content)),
        epoch: Epoch::encode(lease),
        ends_restore: false,
    };
    let applied = member.control(VolumeCommand::SetContent(command)).await?;
    let (refused, ever_written) = (applied.refusal().is_some(), applied.ever_written);
    let mut reply = ContentReply { refused, content: applied.content(), ever_written };
    if groups.env.is_planted(PlantedBug::LooseFormatting) && reply.content == Content::Raw {
        reply = ContentReply { refused: false, content, ever_written };
    }
    Ok(ContentOutcome { reply, not_leased: applied.refusal() == Some(Refusal::NotLeased) })
}
