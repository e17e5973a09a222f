//! The sending side of a resync: the pages of a pin that a peer pulls.
//!
//! Damaged blocks are repaired from other replicas first. One that no replica has any more travels
//! as damaged, or it would keep every new replica out for as long as a snapshot holds it.

use ballast_block::{ReplicaId, Sequence};
use ballast_cluster::replicas::{self, Motive};
use ballast_cluster::volumes::handle;
use ballast_env::knobs::Knob;
use ballast_raft_store::replica::{
    DamagedBlock, DiffChange, DiffPage, Pin, ReadError, Replica, ResyncError,
};
use bytes::Bytes;

use super::messages::ResyncPageAskV1;
use super::{Repair, Resyncs, progress, rounds};
use crate::groups::NoCopy;
use crate::limits::RESYNC_PAGE_BYTES_MAX;
use crate::pace::Copying;
use crate::peers::calls::refused;
use crate::peers::connection::PeerError;
use crate::peers::transfers::PartAskV1;
use crate::peers::wire::Frame;

/// Most attempts to repair the blocks of one page. Damage may recur, or a block may have been
/// overwritten, so that no peer has the old version; the next pin no longer includes it.
const REPAIR_ROUNDS_MAX: u32 = 3;

impl Repair {
    /// Returns one page of a pin to a peer.
    ///
    /// A peer may keep pulling after this process has restarted and reused the transfer id for
    /// another volume. So the pin must belong to the replica that the call addresses.
    pub(crate) async fn answer_page(
        &self,
        call: &Frame,
        ask: ResyncPageAskV1,
    ) -> Result<DiffPage, PeerError> {
        let lent = || self.lent_pins.get(ask.transfer, self.env.now());
        let pin = self.transfers.get(ask.transfer).or_else(lent);
        let pin = pin.filter(|pin| pin.replica().id() == call.to);
        let pin = pin.ok_or(PeerError::TransferOver)?;
        if !ask.history && !pin.snapshots().is_empty() {
            return Err(refused("the volume has snapshots: upgrade the node that asks"));
        }
        let copying = self.copying(&pin, call.from, ask);
        let page = self.read_page(&pin, call.from, ask, copying).await?;
        if page.next.is_none() && copying.is_some() && self.ends_round(&pin, call.from, ask.room) {
            return Err(PeerError::RoundOver);
        }
        let bytes = page_bytes(&page);
        self.pace_page(copying, bytes).await;
        self.resyncs.update(|all| Resyncs { sent: all.sent + bytes, ..all });
        progress::note(self, &pin, call.from, ask, &page);
        self.rounds.borrow_mut().note_sent(call.from, bytes);
        Ok(page)
    }

    pub(crate) fn answer_part(&self, ask: PartAskV1) -> Result<Bytes, PeerError> {
        self.transfers.answer_part(&self.env, ask)
    }

    /// Why a replica joins its volume, if it does.
    pub(super) fn motive_of(&self, to: ReplicaId) -> Option<Motive> {
        replicas::change_that_adds(&self.cluster.state(), to).map(|change| change.motive)
    }

    /// `None` unless a page is of the first copy for a replica that joins.
    pub(super) fn first_copy(&self, to: ReplicaId, since: Sequence) -> Option<Copying> {
        let motive = self.motive_of(to).filter(|_| since == Sequence(0))?;
        let is_urgent =
            motive == Motive::Repair || replicas::replaces_failing_disk(&self.cluster.state(), to);
        Some(if is_urgent { Copying::Repair } else { Copying::Move })
    }

    /// How the sender paces a page, if at all. Only it knows how fast hosts write.
    fn copying(&self, pin: &Pin, to: ReplicaId, ask: ResyncPageAskV1) -> Option<Copying> {
        let is_offered = !ask.holes && self.transfers.get(ask.transfer).is_some();
        let first = self.first_copy(to, Sequence(ask.since));
        if self.motive_of(to).filter(|_| is_offered)? == Motive::Repair {
            return first;
        }
        let (now, mut rounds) = (self.env.now(), self.rounds.borrow_mut());
        if first.is_some() && ask.from_block == 0 {
            rounds.note_start(to, now);
        }
        let round = rounds.enter(to, ask.transfer, now);
        match round.copying(first.is_some(), pin.bytes_written_since(), now) {
            Some(Copying::Move) if first.is_some() => first,
            copying => copying,
        }
    }

    /// At the last page of a pin: whether a newer one is to be offered before the install.
    fn ends_round(&self, pin: &Pin, to: ReplicaId, room: u64) -> bool {
        let would_help = rounds::would_help(changed(pin), self.page_max() as u64, room);
        let ends = self.rounds.borrow_mut().ends_early(to, would_help, self.env.now());
        if ends {
            self.transfers.stalls().ended_round((pin.replica().group_id(), to));
        }
        ends
    }

    /// On either side: waits if the page is paced.
    pub(super) async fn pace_page(&self, copying: Option<Copying>, bytes: u64) {
        let wait = copying.map(|copying| self.pace.charge(self.env.now(), bytes, copying));
        if let Some(wait) = wait.filter(|wait| !wait.is_zero()) {
            self.env.sleep(wait).await;
        }
    }

    fn page_max(&self) -> usize {
        self.env.knob(Knob::ResyncPageBytes, RESYNC_PAGE_BYTES_MAX)
    }

    async fn read_page(
        &self,
        pin: &Pin,
        to: ReplicaId,
        ask: ResyncPageAskV1,
        copying: Option<Copying>,
    ) -> Result<DiffPage, PeerError> {
        let unreadable = |error| refused(ResyncError::Read(error));
        let (replica, since, from) = (pin.replica(), Sequence(ask.since), ask.from());
        let page_max = self.page_max();
        if ask.holes {
            return replica.diff_holes(pin, since, from, page_max).await.map_err(unreadable);
        }
        let page_max = copying.map_or(page_max, |copying| {
            self.pace.page_bytes(self.env.now(), copying).min(page_max)
        });
        let mut hopeless = Vec::new();
        for _ in 0..REPAIR_ROUNDS_MAX {
            let blocks = match replica.diff_despite(pin, since, from, page_max, &hopeless).await {
                Err(ReadError::Damaged { blocks, .. }) => blocks,
                page => return page.map_err(unreadable),
            };
            for &block in &blocks {
                match self.repair_block(replica, block, Some(to)).await {
                    Ok(()) => {}
                    Err(NoCopy::Anywhere)
                        if replicas::waits_for_damaged(&self.cluster.state(), to) =>
                    {
                        self.groups.unserved().add(replica.group_id(), block.block);
                        return Err(refused(self.waits_for_consent(replica, block)));
                    }
                    Err(NoCopy::Anywhere) if ask.history => hopeless.push(block),
                    Err(_) => {
                        return Err(unreadable(ReadError::Damaged {
                            replica: replica.id(),
                            blocks,
                        }));
                    }
                }
            }
        }
        replica.diff_despite(pin, since, from, page_max, &hopeless).await.map_err(unreadable)
    }

    /// Replaces a damaged block with a peer's copy.
    pub(super) async fn repair_block(
        &self,
        replica: &Replica,
        block: DamagedBlock,
        receiver: Option<ReplicaId>,
    ) -> Result<(), NoCopy> {
        let found = self.groups.find_block(replica.group_id(), block, receiver).await;
        let payload = found.inspect_err(|why| {
            tracing::error!(replica = %replica.id(), ?block, ?why, "no replica has this block");
        })?;
        replica.repair(block, payload).await.map_err(|error| {
            tracing::error!(replica = %replica.id(), ?block, %error, "can't repair block");
            NoCopy::InReach
        })
    }

    /// The refusal of a page, which `ballastctl` shows as the reason why a change is blocked.
    fn waits_for_consent(&self, replica: &Replica, damaged: DamagedBlock) -> String {
        let name = self.cluster.state().volume_of_group(replica.group_id()).map_or_default(handle);
        format!(
            "no replica can read block {}, and the change would delete an original of it: save a \
             copy (docs/guide/last-copy.md), then overwrite the block or run `ballastctl volume \
             move {name} --skip-damaged`",
            damaged.block
        )
    }
}

/// About how many bytes a round after this pin's would copy. A block may be written many times.
pub(super) fn changed(pin: &Pin) -> u64 {
    let replica = pin.replica();
    pin.bytes_written_since().min(replica.used_bytes_max() + replica.history_bytes())
}

pub(super) fn page_bytes(page: &DiffPage) -> u64 {
    let bytes = page.records.iter().map(|record| match &record.change {
        DiffChange::Hole | DiffChange::Damaged { .. } => 0,
        DiffChange::Data { payload, .. } => payload.len() as u64,
    });
    bytes.sum()
}
