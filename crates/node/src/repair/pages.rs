//! The sending side of a resync: the pages of a pin that a peer pulls.
//!
//! Damaged blocks are repaired from other replicas first. One that no replica has any more travels
//! as damaged, or it would keep every new replica out for as long as a snapshot holds it.

use ballast_block::{Feature, ReplicaId, Sequence};
use ballast_cluster::changes::Motive;
use ballast_env::knobs::Knob;
use ballast_raft_store::replica::{
    DamagedBlock, DiffChange, DiffPage, Pin, ReadError, Replica, ResyncError,
};

use super::Repair;
use super::messages::ResyncPageAskV1;
use super::progress::{self, Given};
use crate::counter;
use crate::groups::NoCopy;
use crate::limits::RESYNC_PAGE_BYTES_MAX;
use crate::peers::calls::refused;
use crate::peers::connection::PeerError;
use crate::peers::state_parts::{self, PartAskV1, PartV1};
use crate::peers::wire::Frame;

/// Most attempts to repair the blocks of one page. Damage may recur, or a block may have been
/// overwritten, so that no peer has the old version; the next pin no longer includes it.
const REPAIR_ROUNDS_MAX: u32 = 3;

/// The refusal of a page whose pin was dropped. Part of the wire format: the receiver matches on
/// this text.
pub(super) const PIN_DROPPED: &str = "transfer is over";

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
        let pin = pin.ok_or_else(|| refused(PIN_DROPPED))?;
        if !ask.history && !pin.snapshots().is_empty() {
            return Err(refused("the volume has snapshots: upgrade the node that asks"));
        }
        let page = self.read_page(&pin, call.from, ask).await;
        let page = page.map_err(|error| refused(ResyncError::Read(error)))?;
        let bytes = page_bytes(&page);
        self.pace_page(call.from, Sequence(ask.since), bytes).await;
        counter::add(&self.resync_sent, bytes);
        progress::note(self, &pin, &Given { to: call.from, ask, bytes, next: page.next });
        Ok(page)
    }

    /// Returns one part of an offered state to a peer.
    pub(crate) fn answer_part(&self, ask: PartAskV1) -> Result<PartV1, PeerError> {
        state_parts::answer(&self.env, &self.transfers, ask)
    }

    /// `None` unless a page is of the first copy for a replica that joins. What hosts have changed
    /// since is not paced, or the replica might never catch up.
    fn is_paced_repair(&self, to: ReplicaId, since: Sequence) -> Option<bool> {
        let state = self.cluster.state();
        let change = state.volume_of_group(state.replica(to)?.group_id)?.change()?;
        (change.add.contains(&to) && since == Sequence(0)).then(|| change.motive == Motive::Repair)
    }

    /// On either side: waits if the page is paced.
    pub(super) async fn pace_page(&self, to: ReplicaId, since: Sequence, bytes: u64) {
        let wait =
            self.is_paced_repair(to, since).map(|it| self.pace.charge(self.env.now(), bytes, it));
        if let Some(wait) = wait.filter(|it| !it.is_zero()) {
            self.env.sleep(wait).await;
        }
    }

    async fn read_page(
        &self,
        pin: &Pin,
        to: ReplicaId,
        ask: ResyncPageAskV1,
    ) -> Result<DiffPage, ReadError> {
        let (replica, since, from) = (pin.replica(), Sequence(ask.since), ask.from());
        let page_max = self.env.knob(Knob::ResyncPageBytes, RESYNC_PAGE_BYTES_MAX);
        if ask.holes {
            return replica.diff_holes(pin, since, from, page_max).await;
        }
        let paced = self.is_paced_repair(to, since);
        let page_max =
            paced.map_or(page_max, |it| self.pace.page_bytes(self.env.now(), it).min(page_max));
        let takes_damaged = ask.history && self.pool.level().has(Feature::History);
        let mut hopeless = Vec::new();
        for _ in 0..REPAIR_ROUNDS_MAX {
            let blocks = match replica.diff_despite(pin, since, from, page_max, &hopeless).await {
                Err(ReadError::Damaged { blocks, .. }) => blocks,
                page => return page,
            };
            for &block in &blocks {
                match self.repair_block(replica, block, Some(to)).await {
                    Ok(()) => {}
                    Err(NoCopy::Anywhere) if takes_damaged => hopeless.push(block),
                    Err(_) => return Err(ReadError::Damaged { replica: replica.id(), blocks }),
                }
            }
        }
        replica.diff_despite(pin, since, from, page_max, &hopeless).await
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
}

/// The payload of a page, in bytes.
pub(super) fn page_bytes(page: &DiffPage) -> u64 {
    let bytes = page.records.iter().map(|record| match &record.change {
        DiffChange::Hole | DiffChange::Damaged { .. } => 0,
        DiffChange::Data { payload, .. } => payload.len() as u64,
    });
    bytes.sum()
}
