//! Reads and sets the record of what a volume holds, at the volume's leader. The volume's log
//! decides; this file only carries the requests.
//!
//! Guarantee **never-format-data**: a host formats only after this record has become
//! [`Content::Formatting`] for it.
//!
//! The record also says that a restore has filled the volume. The job's position is in the
//! cluster's log, and its blocks are in the volume's. A recovery may take either back (hazard
//! **half-restored**), so only this record says that all blocks are there.

use ballast_block::{Epoch, VolumeId};
use ballast_cluster::Volume;
use ballast_env::planted::PlantedBug;
use ballast_raft_store::replica::recoveries;
use ballast_volume::state::command::{Refusal, SetContentCommandV1, SetContentV1, VolumeCommand};
use ballast_volume::state::content::{Author, Content};
use ballast_volume::volume_group::VolumeGroup;
use prost::Message;

use crate::groups::Groups;
use crate::groups::leadership::calls::{LeaderCall, LeaseError};
use crate::peers::redirect::Redirect;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ContentReply {
    /// The volume holds something else, so the record was not changed.
    pub refused: bool,
    pub content: Content,
    pub ever_written: bool,
}

/// Asks the leader to set or read a volume's content record.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct ContentAskV1 {
    /// The kind of content, encoded as in the volume's log; 0 = only read.
    #[prost(uint32, tag = "1")]
    kind: u32,
    #[prost(string, tag = "2")]
    fs_type: String,
    /// The author's lease; 0 = the author is an administrator.
    #[prost(uint64, tag = "3")]
    epoch: u64,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct ContentReplyV1 {
    /// The request would destroy data, so nothing was changed.
    #[prost(bool, tag = "3")]
    refused: bool,
    #[prost(uint32, tag = "4")]
    content: u32,
    #[prost(string, tag = "5")]
    fs_type: String,
    #[prost(bool, tag = "6")]
    ever_written: bool,
    /// The request was refused because its lease is not in force or is read-only.
    #[prost(bool, tag = "7")]
    not_leased: bool,
}

impl ContentReplyV1 {
    fn new(content: &Content, ever_written: bool) -> Self {
        let SetContentV1 { kind: content, fs_type } = SetContentV1::of(content);
        Self { content, fs_type, ever_written, ..Self::default() }
    }
}

impl Groups {
    /// Sets what a volume holds; with `None`, only reads it.
    pub async fn set_content(
        &self,
        volume: VolumeId,
        content: Option<Content>,
        by: Author,
    ) -> Result<ContentReply, LeaseError> {
        let known = self.known_volume(volume)?;
        let SetContentV1 { kind, fs_type } = content.as_ref().map_or_default(SetContentV1::of);
        let ask = ContentAskV1 { kind, fs_type, epoch: Epoch::encode(by.lease()) };
        let reply = self.ask_leader(&known, ask).await?;
        if let Some(epoch) = by.lease().filter(|_| reply.not_leased) {
            return Err(if known.is_read_only_lease(epoch) {
                LeaseError::LeaseReadOnly { volume: known.name, epoch }
            } else {
                LeaseError::NotLeased { volume: known.name, epoch }
            });
        }
        // A newer leader may report a kind unknown here. Such a volume must not be formatted.
        let content = Content::from_kind(reply.content, &reply.fs_type).unwrap_or(Content::Raw);
        Ok(ContentReply { refused: reply.refused, content, ever_written: reply.ever_written })
    }

    /// Returns false if the volume was recovered since its job began. Fails if the lease is not in
    /// force.
    pub async fn declare_restored(
        &self,
        volume: &Volume,
        content: Content,
        (epoch, recoveries): (Epoch, u64),
    ) -> Result<bool, LeaseError> {
        let content = Some(SetContentV1::of(&content));
        let ask = RestoredAskV1 { content, epoch: epoch.get(), recoveries };
        let reply = self.ask_leader(volume, ask).await?;
        Ok(reply.recoveries == recoveries || self.env.is_planted(PlantedBug::RecoveredRestoreEnds))
    }

    pub async fn restore_state(&self, volume: &Volume) -> Result<RestoredV1, LeaseError> {
        self.ask_leader(volume, RestoredAskV1::default()).await
    }
}

impl LeaderCall for ContentAskV1 {
    async fn answer(
        self,
        groups: &Groups,
        member: &VolumeGroup,
    ) -> Result<ContentReplyV1, Redirect> {
        if self.kind == 0 {
            member.group().wake_and_pass_gate().await?;
            let state = member.state();
            let (content, ever_written) = state.content();
            return Ok(ContentReplyV1::new(content, ever_written));
        }
        let content = Content::from_kind(self.kind, &self.fs_type).ok_or(Redirect::Unavailable)?;
        if let Some(lease) = Epoch::new(self.epoch) {
            // The holder may learn of its lease before this node does, so install it first. Apply
            // decides whether it is in force.
            groups.is_in_force(member, lease).await?;
        }
        let command = SetContentCommandV1 {
            content: Some(SetContentV1::of(&content)),
            epoch: self.epoch,
            ends_restore: false,
        };
        let applied = member.control(VolumeCommand::SetContent(command)).await?;
        let (mut refused, mut held) = (applied.refusal().is_some(), applied.content());
        if groups.env.is_planted(PlantedBug::LooseFormatting) && held == Content::Raw {
            (refused, held) = (false, content);
        }
        let not_leased = applied.refusal() == Some(Refusal::NotLeased);
        Ok(ContentReplyV1 {
            refused,
            not_leased,
            ..ContentReplyV1::new(&held, applied.ever_written)
        })
    }
}

/// Asks a leader whether its volume is restored.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct RestoredAskV1 {
    /// Declares that the volume is restored, with this content.
    #[prost(message, optional, tag = "1")]
    content: Option<SetContentV1>,
    /// The job's lease.
    #[prost(uint64, tag = "2")]
    epoch: u64,
    /// [`RestoredV1::recoveries`] when the job began. With another, nothing is declared.
    #[prost(uint64, tag = "3")]
    recoveries: u64,
}

/// What a volume's log says of the jobs that have filled it.
#[derive(Clone, Copy, PartialEq, Message)]
pub struct RestoredV1 {
    #[prost(bool, tag = "3")]
    pub is_restored: bool,
    /// A standby's job has begun to write over the volume, and not finished.
    #[prost(bool, tag = "4")]
    pub is_half_written: bool,
    /// Changes with each recovery of the volume's group.
    #[prost(uint64, tag = "5")]
    pub recoveries: u64,
}

impl LeaderCall for RestoredAskV1 {
    async fn answer(self, groups: &Groups, member: &VolumeGroup) -> Result<RestoredV1, Redirect> {
        member.group().wake_and_pass_gate().await?;
        let recoveries = recoveries(member.group().leading_term().ok_or(Redirect::Unavailable)?);
        let may_lack_blocks = recoveries != self.recoveries
            && !groups.env.is_planted(PlantedBug::RecoveredRestoreEnds);
        let Self { content, epoch, .. } = self;
        if let Some(lease) = Epoch::new(epoch).filter(|_| content.is_some() && !may_lack_blocks) {
            // A backup without data has written nothing under that lease.
            groups.is_in_force(member, lease).await?;
            let command = SetContentCommandV1 { content, epoch, ends_restore: true };
            if member.control(VolumeCommand::SetContent(command)).await?.refusal().is_some() {
                return Err(Redirect::Unavailable);
            }
        }
        let state = member.state();
        let (is_restored, is_half_written) = (state.is_restored(), state.is_half_written());
        Ok(RestoredV1 { is_restored, is_half_written, recoveries })
    }
}
