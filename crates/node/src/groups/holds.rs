//! The calls that have a volume's leader hold its hosts' writes for a group of snapshots.
//!
//! Only the first call looks for the leader. The others go to the shard that it found, once: while
//! some volumes hold, there is no time to search. `crates/node/src/admin/snapshot_groups/cut.rs`
//! makes the calls, and `crates/volume/src/hold.rs` holds.

use std::time::Duration;

use ballast_block::{GroupId, NodeShard, SnapshotId};
use ballast_cluster::Volume;
use ballast_cluster::backups::Id;
use ballast_cluster::snapshot_groups::ConfirmedCut;
use ballast_env::clock::timeout;
use ballast_volume::hold::{self, HOLD_MAX, HeldCut};
use prost::Message;

use super::ask_leader::{ATTEMPT_MAX, LeaseError, at_leader};
use super::leases::CommitLeasesV1;
use super::reservations::RESERVATION_MAX;
use super::{Groups, snapshots};
use crate::peers::calls::{Call, Callee, Tag};
use crate::peers::links::Lane;
use crate::peers::redirect::{DONE, Redirect};

/// Asks a leader to get ready for a hold, so that it can cut at once.
#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct PrepareHoldV1 {
    /// The revision of the cluster's state that it must have reached.
    #[prost(uint64, tag = "1")]
    cluster_revision: u64,
    /// Since level 7: reserve the volume's next cut for the attempt with this id.
    #[prost(message, optional, tag = "2")]
    reserve_for: Option<Id>,
}

/// Asks a leader to hold.
#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct HoldV1 {}

#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct EndHoldV1 {
    #[prost(fixed64, tag = "1")]
    ticket: u64,
    /// Not before this snapshot is cut.
    #[prost(message, optional, tag = "2")]
    snapshot: Option<Id>,
    /// Since level 7: the reservation under which the leader is to cut now. It ends too.
    #[prost(fixed64, optional, tag = "3")]
    reservation: Option<u64>,
}

/// The answer to each of the three.
#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct HoldReplyV1 {
    /// With `node`: see [`Redirect`].
    #[prost(uint32, tag = "1")]
    code: u32,
    #[prost(uint64, tag = "2")]
    node: u64,
    /// Of the hold or the reservation that has begun.
    #[prost(fixed64, tag = "3")]
    ticket: u64,
    /// Present if the hold has lasted until its own leader's cut.
    #[prost(message, optional, tag = "4")]
    cut: Option<ConfirmedCut>,
    /// How long that was.
    #[prost(uint64, tag = "5")]
    held_micros: u64,
}

impl Call for PrepareHoldV1 {
    const TAG: Tag = Tag::PrepareHold;
    const LANE: Lane = Lane::Control;
    type Reply = HoldReplyV1;
}

impl Call for HoldV1 {
    const TAG: Tag = Tag::Hold;
    const LANE: Lane = Lane::Control;
    type Reply = HoldReplyV1;
}

impl Call for EndHoldV1 {
    const TAG: Tag = Tag::EndHold;
    const LANE: Lane = Lane::Control;
    type Reply = HoldReplyV1;
}

/// The leader's side of a call.
pub(crate) trait Step: Call<Reply = HoldReplyV1> + Copy {
    async fn take(self, groups: &Groups, group_id: GroupId) -> Result<HoldReplyV1, Redirect>;
}

impl Step for PrepareHoldV1 {
    async fn take(self, groups: &Groups, group_id: GroupId) -> Result<HoldReplyV1, Redirect> {
        let member = groups.volume_group(group_id).ok_or(Redirect::Unavailable)?;
        let term = member.group().wake_and_pass_gate().await?;
        // A leader that is cut off from the cluster group would never hear of its cut.
        groups.commit_leases_here(group_id, CommitLeasesV1::knowing(self.cluster_revision)).await?;
        let reserve = |id| groups.reservations.begin(&groups.env, group_id, id, term);
        let ticket = self.reserve_for.map_or(Some(0), reserve).ok_or(Redirect::Unavailable)?;
        Ok(HoldReplyV1 { ticket, ..HoldReplyV1::default() })
    }
}

impl Step for HoldV1 {
    async fn take(self, groups: &Groups, group_id: GroupId) -> Result<HoldReplyV1, Redirect> {
        let member = groups.volume_group(group_id).ok_or(Redirect::Unavailable)?;
        Ok(HoldReplyV1 { ticket: hold::begin(&member)?, ..HoldReplyV1::default() })
    }
}

impl Step for EndHoldV1 {
    async fn take(self, groups: &Groups, group_id: GroupId) -> Result<HoldReplyV1, Redirect> {
        let member = groups.volume_group(group_id).ok_or(Redirect::Unavailable)?;
        let held = match (self.snapshot.map(Id::snapshot), self.reservation) {
            (None, _) => None,
            (Some(snapshot), None) => hold::end_at_cut(&member, self.ticket, snapshot).await,
            (Some(snapshot), Some(reservation)) => {
                let term = groups.reservations.term_of(group_id, reservation);
                match term.zip(snapshots::cut_at_once(groups, &member, snapshot)) {
                    Some((term, cut)) => {
                        hold::cut(&member, (self.ticket, term), snapshot, cut).await
                    }
                    None => None,
                }
            }
        };
        hold::end(&member, self.ticket);
        self.reservation.inspect(|&ticket| groups.reservations.end(group_id, ticket));
        let Some((HeldCut { cut, held }, snapshot)) = held.zip(self.snapshot) else {
            return Ok(HoldReplyV1::default());
        };
        let confirmed = |at_ms| ConfirmedCut { snapshot, sequence: cut.sequence.0, at_ms };
        let (cut, held_micros) = (cut.at_ms.map(confirmed), held.as_micros() as u64);
        Ok(HoldReplyV1 { cut, held_micros, ..HoldReplyV1::default() })
    }
}

pub(crate) async fn answer(groups: &Groups, group_id: GroupId, step: impl Step) -> HoldReplyV1 {
    match step.take(groups, group_id).await.map_err(Redirect::encode) {
        Ok(reply) => HoldReplyV1 { code: DONE, ..reply },
        Err((code, node)) => HoldReplyV1 { code, node, ..HoldReplyV1::default() },
    }
}

/// Where a volume's leader was found.
#[derive(Clone, Copy)]
pub(crate) struct Leader {
    place: NodeShard,
    group_id: GroupId,
    reservation: Option<u64>,
}

/// A hold that has begun.
#[derive(Clone, Copy)]
pub(crate) struct Held {
    leader: Leader,
    ticket: u64,
}

impl Leader {
    /// Finds the leader, wakes it, and has it catch up with this node's copy of the cluster's
    /// state. With `reserve_for`, the leader then cuts nothing until that attempt tells it to.
    pub(crate) async fn prepare(
        groups: &Groups,
        volume: &Volume,
        reserve_for: Option<Id>,
    ) -> Result<Self, LeaseError> {
        let step =
            PrepareHoldV1 { cluster_revision: groups.cluster.state().revision(), reserve_for };
        let attempt = async |place| {
            let leader = Self { place, group_id: volume.group_id, reservation: None };
            let reply = leader.ask(groups, step, ATTEMPT_MAX).await?;
            Ok(Self { reservation: reserve_for.map(|_| reply.ticket), ..leader })
        };
        at_leader(groups, volume, attempt).await
    }

    /// Has the same leader catch up with this node's copy of the cluster's state again.
    pub(crate) async fn catch_up(self, groups: &Groups) -> bool {
        let cluster_revision = groups.cluster.state().revision();
        let step = PrepareHoldV1 { cluster_revision, reserve_for: None };
        self.ask(groups, step, RESERVATION_MAX).await.is_ok()
    }

    /// Ends its reservation, if it has one. If the call is lost, the reservation ends by itself.
    pub(crate) async fn release(self, groups: &Groups) {
        if self.reservation.is_some() {
            Held { leader: self, ticket: 0 }.end(groups).await;
        }
    }

    /// `None` if it does not say so before the other volumes' holds are over.
    pub(crate) async fn hold(self, groups: &Groups) -> Option<Held> {
        let reply = self.ask(groups, HoldV1 {}, HOLD_MAX).await.ok()?;
        Some(Held { leader: self, ticket: reply.ticket })
    }

    async fn ask(
        self,
        groups: &Groups,
        step: impl Step,
        limit: Duration,
    ) -> Result<HoldReplyV1, Redirect> {
        if self.place == groups.place() {
            let taken = timeout(&groups.env, limit, step.take(groups, self.group_id)).await;
            return taken.unwrap_or(Err(Redirect::Unavailable));
        }
        let reply =
            groups.links.ask(Callee::group(self.place, self.group_id), &step, limit).await?;
        Redirect::check(reply.code, reply.node).map(|()| reply)
    }
}

impl Held {
    /// Ends it at once. If the call is lost, it ends by itself.
    pub(crate) async fn end(self, groups: &Groups) {
        let reservation = self.leader.reservation;
        let step = EndHoldV1 { ticket: self.ticket, snapshot: None, reservation };
        let _ = self.leader.ask(groups, step, HOLD_MAX).await;
    }

    /// Ends it once `snapshot` is cut. Returns the cut and how long hosts have waited, if the
    /// leader confirms it.
    pub(crate) async fn end_at_cut(
        self,
        groups: &Groups,
        snapshot: SnapshotId,
    ) -> Option<(ConfirmedCut, Duration)> {
        let reservation = self.leader.reservation;
        let step =
            EndHoldV1 { ticket: self.ticket, snapshot: Some(snapshot.0.into()), reservation };
        let limit = reservation.map_or(ATTEMPT_MAX, |_| RESERVATION_MAX);
        let reply = self.leader.ask(groups, step, limit).await.ok()?;
        Some((reply.cut?, Duration::from_micros(reply.held_micros)))
    }
}
