//! Declares in a volume's own log that a restore has filled it, and reads that.
//!
//! The job's position is in the cluster's log, and its blocks are in the volume's. A recovery may
//! take either back (hazard **half-restored**), so only this record says that all are there.

use ballast_block::{Epoch, GroupId};
use ballast_cluster::Volume;
use ballast_env::planted::PlantedBug;
use ballast_raft_store::replica::recoveries;
use ballast_volume::command::{SetContentCommandV1, SetContentV1, VolumeCommand};
use ballast_volume::content::Content;
use prost::Message;

use super::ask_leader::{LeaseError, at_leader, call};
use super::{Groups, leases};
use crate::peers::calls::{Call, Tag};
use crate::peers::links::Lane;
use crate::peers::redirect::{DONE, Redirect};

/// Asks a volume's leader whether it is restored.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct RestoredAskV1 {
    /// Declares that it is, with this content.
    #[prost(message, optional, tag = "1")]
    content: Option<SetContentV1>,
    /// The job's lease.
    #[prost(uint64, tag = "2")]
    epoch: u64,
    /// [`Filled::recoveries`] when the job began. With another, nothing is declared.
    #[prost(uint64, tag = "3")]
    recoveries: u64,
}

/// What a volume's log says of the jobs that have filled it.
#[derive(Clone, Copy)]
pub(crate) struct Filled {
    pub(crate) is_restored: bool,
    /// A standby's job has begun to write over it, and not finished.
    pub(crate) is_half_written: bool,
    /// Changes with each recovery of its group.
    pub(crate) recoveries: u64,
}

/// The answer to a [`RestoredAskV1`].
#[derive(Clone, PartialEq, Message)]
pub(crate) struct RestoredV1 {
    /// 0 done, 1 not the leader, 2 stopped here.
    #[prost(uint32, tag = "1")]
    code: u32,
    /// The node to ask next.
    #[prost(uint64, tag = "2")]
    node: u64,
    #[prost(bool, tag = "3")]
    is_restored: bool,
    #[prost(bool, tag = "4")]
    is_half_written: bool,
    #[prost(uint64, tag = "5")]
    recoveries: u64,
}

impl Call for RestoredAskV1 {
    const TAG: Tag = Tag::Restored;
    const LANE: Lane = Lane::Control;
    type Reply = RestoredV1;
}

/// Returns false if the volume was recovered since its job began. Fails if the lease is not in
/// force.
pub(crate) async fn declare(
    groups: &Groups,
    volume: &Volume,
    content: Content,
    (epoch, recoveries): (Epoch, u64),
) -> Result<bool, LeaseError> {
    let content = Some(SetContentV1::of(&content));
    let filled =
        send(groups, volume, RestoredAskV1 { content, epoch: epoch.get(), recoveries }).await?;
    Ok(filled.recoveries == recoveries || groups.env.is_planted(PlantedBug::RecoveredRestoreEnds))
}

pub(crate) async fn ask(groups: &Groups, volume: &Volume) -> Result<Filled, LeaseError> {
    send(groups, volume, RestoredAskV1::default()).await
}

async fn send(groups: &Groups, volume: &Volume, ask: RestoredAskV1) -> Result<Filled, LeaseError> {
    let attempt = async |target| {
        if target == groups.place() {
            return here(groups, volume.group_id, ask.clone()).await;
        }
        let RestoredV1 { code, node, is_restored, is_half_written, recoveries } =
            call(groups, target, volume.group_id, &ask).await?;
        Redirect::check(code, node).map(|()| Filled { is_restored, is_half_written, recoveries })
    };
    at_leader(groups, volume, attempt).await
}

pub(crate) async fn answer(groups: &Groups, group_id: GroupId, ask: RestoredAskV1) -> RestoredV1 {
    match here(groups, group_id, ask).await.map_err(Redirect::encode) {
        Ok(Filled { is_restored, is_half_written, recoveries }) => {
            RestoredV1 { code: DONE, node: 0, is_restored, is_half_written, recoveries }
        }
        Err((code, node)) => RestoredV1 { code, node, ..RestoredV1::default() },
    }
}

async fn here(groups: &Groups, group_id: GroupId, ask: RestoredAskV1) -> Result<Filled, Redirect> {
    let member = groups.volume_group(group_id).ok_or(Redirect::Unavailable)?;
    member.group().wake_and_pass_gate().await?;
    let recoveries = recoveries(member.group().leading_term().ok_or(Redirect::Unavailable)?);
    let may_lack_blocks =
        recoveries != ask.recoveries && !groups.env.is_planted(PlantedBug::RecoveredRestoreEnds);
    if let Some(lease) = Epoch::new(ask.epoch).filter(|_| ask.content.is_some() && !may_lack_blocks)
    {
        // A backup without data has written nothing under that lease.
        leases::is_in_force(groups, &member, lease).await?;
        let command =
            SetContentCommandV1 { content: ask.content, epoch: ask.epoch, ends_restore: true };
        if member.control(VolumeCommand::SetContent(command)).await?.refusal().is_some() {
            return Err(Redirect::Unavailable);
        }
    }
    let state = member.state();
    Ok(Filled {
        is_restored: state.is_restored(),
        is_half_written: state.is_half_written(),
        recoveries,
    })
}
