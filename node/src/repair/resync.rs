//! Delta resync of a replica that is too far behind to catch up from the leader's log (hazards
//! **unbounded-log**, **incomplete-resync**).
//!
//! The receiver pulls pages of the changes since its own sequence, from a view that the leader has
//! pinned. It stages them, then installs them all with one record. If the connection breaks, it
//! keeps the staged pages for a while, and the next resync resumes from them. If the pool has no
//! space for staging, changes replace the old data as they arrive
//! (docs/decisions/0004-resync-in-place.md).

use std::cell::Cell;
use std::time::Duration;

use ballast_block::{GroupId, NodeId, ReplicaId, Sequence};
use ballast_env::Env;
use ballast_env::clock::Instant;
use ballast_env::knobs::Knob;
use ballast_raft_store::replica::{
    DiffChange, DiffPage, ReadError, Replica, Resync, ResyncBase, ResyncError,
};
use ballast_raft_store::types::{LogId, Vote};
use ballast_volume::group::Group;
use ballast_volume::snapshot::GroupSnapshot;
use openraft::raft::AppendEntriesRequest;
use openraft::storage::Snapshot;

use super::Repair;
use super::messages::{ResyncPageAskV1, decode_page};
use super::progress::{self, Given};
use super::reach::{Gap, Reach};
use crate::counter;
use crate::peers::calls::{Tag, decode, refused};
use crate::peers::connection::PeerError;
use crate::peers::links::Lane;
use crate::peers::raft_codec;
use crate::peers::transfers::OfferV1;
use crate::peers::wire::{Frame, Kind};

/// Payload of one resync page, in bytes. It must fit one frame together with its records.
pub const PAGE_BYTES_MAX: usize = 1 << 20;

/// Longest wait for a page: the leader reads it from disk.
const PAGE_MAX: Duration = Duration::from_secs(30);

/// Most attempts to repair the blocks of one page. Damage may recur, or a block may have been
/// overwritten, so that no peer has the old version; the next view no longer includes it.
const REPAIR_ROUNDS_MAX: u32 = 3;

/// Pause before retrying a resync that ran out of space.
const FULL_PAUSE: Duration = Duration::from_secs(5);

/// How long the data of an interrupted resync may occupy the pool. Longer than a reconnect plus an
/// election.
const KEPT_MAX: Duration = Duration::from_secs(60);

/// The refusal of a page whose view was dropped. Part of the wire format: the receiver matches on
/// this text.
const VIEW_DROPPED: &str = "transfer is over";

impl<E: Env> Repair<E> {
    /// Accepts an offered snapshot: pulls the changes and installs them. Returns this replica's
    /// resulting vote.
    pub(crate) async fn accept_offer(
        &self,
        group: Group<E>,
        from: NodeId,
        frame: &Frame,
        offer: OfferV1,
    ) -> Result<Vote, PeerError> {
        let (vote, meta) = raft_codec::decode_offer(&offer.meta).map_err(refused)?;
        let replica = group.replica().clone();
        let sequence = Sequence(offer.sequence);
        let bytes = Cell::new(0);
        let transfer = offer.transfer;
        let source = Source {
            repair: self,
            node: from,
            group_id: frame.group_id,
            from: frame.to,
            to: frame.from,
        };
        let pulling = Pulling { repair: self, source, transfer, sequence, bytes: &bytes };
        let resync = pulling.complete(&replica).await?;
        let in_place = resync.is_in_place();
        let state = GroupSnapshot::Incoming { resync, state: offer.state, sequence };
        let index = meta.last_log_id;
        let snapshot = Snapshot { meta, snapshot: state };
        commit_if_held(&group, vote, index).await?;
        let installed =
            group.raft().install_full_snapshot(vote, snapshot).await.map_err(refused)?;
        tracing::info!(replica = %replica.id(), ?index, bytes = bytes.get(), in_place,
            "resync installed");
        counter::add(&self.resyncs, 1);
        Ok(installed.vote)
    }

    /// Returns one page of a view to a peer, after repairing any damaged blocks in it from other
    /// replicas.
    ///
    /// A peer may keep pulling after this process has restarted and reused the transfer id for
    /// another volume. So the view must belong to the replica that the call addresses.
    pub(crate) async fn answer_page(
        &self,
        call: &Frame,
        ask: ResyncPageAskV1,
    ) -> Result<DiffPage, PeerError> {
        let lent = || self.views.get(ask.transfer, self.env.now());
        let pin = self.transfers.get(ask.transfer).or_else(lent);
        let pin = pin.filter(|pin| pin.replica().id() == call.to);
        let pin = pin.ok_or_else(|| refused(VIEW_DROPPED))?;
        let replica = pin.replica();
        let since = Sequence(ask.since);
        let page_max = self.env.knob(Knob::ResyncPageBytes, PAGE_BYTES_MAX);
        let mut rounds = 0;
        loop {
            let page = match ask.holes {
                true => replica.diff_holes(&pin, since, ask.from_block, page_max).await,
                false => replica.diff(&pin, since, ask.from_block, page_max).await,
            };
            let damaged = match page {
                Ok(page) => {
                    let bytes = page_bytes(&page);
                    counter::add(&self.resync_sent, bytes);
                    progress::note(
                        self,
                        &pin,
                        &Given { to: call.from, ask, bytes, next: page.next },
                    );
                    return Ok(page);
                }
                Err(ReadError::Damaged { blocks, .. }) if rounds < REPAIR_ROUNDS_MAX => blocks,
                Err(error) => return Err(refused(ResyncError::Read(error))),
            };
            rounds += 1;
            if !self.repair_blocks(replica, damaged.clone()).await {
                let error = ReadError::Damaged { replica: replica.id(), blocks: damaged };
                return Err(refused(ResyncError::Read(error)));
            }
        }
    }
}

/// Commits the `offered` entry if the log here reaches past it, so that openraft ignores the offer.
///
/// That happens when the leader gave up on a stream whose entries did arrive. An install would move
/// openraft's cursor of submitted entries back, and it applies nothing beyond that cursor.
///
/// A suspect may do this, too: like the install, it acknowledges only what is committed already.
/// Entries that still wait in openraft's queue are not seen here; then the next append restores the
/// cursor.
async fn commit_if_held<E: Env>(
    group: &Group<E>,
    vote: Vote,
    offered: Option<LogId>,
) -> Result<(), PeerError> {
    let replica = group.replica();
    if offered.is_some_and(|id| replica.holds(id)) && replica.last() > offered {
        let heartbeat = AppendEntriesRequest {
            vote,
            prev_log_id: offered,
            entries: Vec::new(),
            leader_commit: offered,
        };
        group.raft().append_entries(heartbeat).await.map_err(refused)?;
    }
    Ok(())
}

fn first_base<E: Env>(replica: &Replica<E>, sequence: Sequence) -> ResyncBase {
    // A resync that began in place must continue in place. A replica that has lost part of its map
    // has no consistent state to protect either.
    match replica.lost().is_some() || replica.is_partly_resynced() {
        true => ResyncBase::InPlace(sequence),
        false => ResyncBase::Applied,
    }
}

/// A resync that a local replica is receiving.
pub(crate) struct Incoming<E: Env> {
    resync: Resync<E>,
    base: ResyncBase,
    /// The replica's last applied entry when the resync began.
    applied: Option<LogId>,
    reach: Reach,
    /// The block from which trims remain to be pulled. An in-place resync pulls trims first, to
    /// free space. One pass is enough, as the data pages include them too.
    holes_from: Option<u64>,
    /// The sequence of the view that was pulled last.
    sequence: Sequence,
    /// When an interrupted resync is dropped, unless it has resumed.
    kept_until: Instant,
}

impl<E: Env> Incoming<E> {
    async fn begin(
        replica: &Replica<E>,
        base: ResyncBase,
        sequence: Sequence,
    ) -> Result<Self, PeerError> {
        let resync = replica.resync(base).await.map_err(refused)?;
        let lost = replica.lost().filter(|_| resync.is_in_place());
        let (reach, applied) = (Reach::new(resync.since(), lost), replica.applied());
        let holes_from = resync.is_in_place().then_some(0);
        Ok(Self { resync, base, applied, reach, holes_from, sequence, kept_until: Instant(0) })
    }
}

/// Keeps an interrupted resync so that it can resume. An in-place resync needs only its progress
/// kept.
fn keep<E: Env>(
    repair: &Repair<E>,
    replica: &Replica<E>,
    mut incoming: Incoming<E>,
    error: &PeerError,
) {
    tracing::warn!(replica = %replica.id(), %error, reach = ?incoming.reach, "the resync was interrupted");
    incoming.kept_until = repair.env.now().after(KEPT_MAX);
    repair.broken.borrow_mut().insert(replica.id(), incoming);
}

/// Returns the replica's interrupted resync, if it can resume towards sequence `to`.
fn go_on<E: Env>(repair: &Repair<E>, replica: &Replica<E>, to: Sequence) -> Option<Incoming<E>> {
    let mut kept = repair.broken.borrow_mut().remove(&replica.id())?;
    // A new leader may not have applied all staged changes, which would then appear too early. And
    // changes applied from the log meanwhile would be here twice.
    if kept.sequence.max(kept.resync.since()) > to || kept.applied != replica.applied() {
        return None;
    }
    if kept.resync.is_in_place() {
        kept.resync.reach(to);
    }
    kept.sequence = to;
    Some(kept)
}

/// Drops interrupted resyncs that have expired, or whose staged data occupies a full pool.
pub(crate) fn drop_stale<E: Env>(repair: &Repair<E>) {
    let now = repair.env.now();
    let full = repair.pool.space_report().full;
    repair.broken.borrow_mut().retain(|replica, kept| {
        let keep = now < kept.kept_until && (kept.resync.is_in_place() || !full);
        if !keep {
            tracing::info!(%replica, "an interrupted resync was not resumed: dropped");
        }
        keep
    });
}

/// Logs that the replica can't accept a resync, and pauses. The leader would offer again at once,
/// but space is not freed that fast, and each attempt costs all the data that it pulled.
async fn not_taken<E: Env>(
    repair: &Repair<E>,
    replica: &Replica<E>,
    error: ResyncError,
) -> PeerError {
    match &error {
        ResyncError::Full(_) => tracing::error!(replica = %replica.id(), %error,
            "replica can't catch up; if this repeats, delete or trim volumes that are on this pool, or replace it by \
            a larger one (`ballastctl pool replace`)"),
        error => tracing::warn!(replica = %replica.id(), %error, "resync not taken"),
    }
    repair.env.sleep(FULL_PAUSE).await;
    refused(error)
}

/// Why a resync stopped early.
enum Stopped {
    /// The peer can't supply the changes since the requested sequence.
    NoDelta(String),
    /// The peer does not answer.
    Peer(PeerError),
    /// The local replica can't store the changes.
    NotTaken(ResyncError),
}

/// A transfer that a peer offered.
struct Pulling<'a, E: Env> {
    repair: &'a Repair<E>,
    source: Source<'a, E>,
    transfer: u64,
    /// The view's sequence.
    sequence: Sequence,
    /// Payload received, in bytes.
    bytes: &'a Cell<u64>,
}

impl<E: Env> Pulling<'_, E> {
    /// Pulls until `replica` has all of the view. Falls back to replacing in place when the pool is
    /// full, and to a full copy when the sender no longer knows what changed.
    async fn complete(&self, replica: &Replica<E>) -> Result<Resync<E>, PeerError> {
        let (repair, from, sequence) = (self.repair, self.source.node, self.sequence);
        let kept = go_on(repair, replica, sequence);
        let mut goes_on = kept.is_some();
        let mut incoming = match kept {
            Some(kept) => kept,
            None => Incoming::begin(replica, first_base(replica, sequence), sequence).await?,
        };
        loop {
            tracing::info!(replica = %replica.id(), %from, reach = ?incoming.reach, to = sequence.0,
                in_place = incoming.resync.is_in_place(), "pulling a resync");
            let stopped = match self.all(&mut incoming).await {
                Ok(()) => break,
                Err(stopped) => stopped,
            };
            let base = match (stopped, incoming.base) {
                (Stopped::NoDelta(reason), base) if goes_on => {
                    tracing::warn!(replica = %replica.id(), reason, ?base, "does not go on: begins anew");
                    goes_on = false;
                    first_base(replica, sequence)
                }
                (Stopped::NoDelta(reason), ResyncBase::Applied | ResyncBase::InPlace(_)) => {
                    // The sender no longer tracks trims that old.
                    tracing::warn!(replica = %replica.id(), reason, "the sender has no delta: pulling a full copy");
                    ResyncBase::Empty
                }
                (Stopped::NotTaken(ResyncError::Full(_)), ResyncBase::Applied) => {
                    tracing::warn!(replica = %replica.id(),
                        "no space to stage the resync: replacing in place");
                    ResyncBase::InPlace(sequence)
                }
                (Stopped::NotTaken(error), _) => {
                    drop(incoming);
                    return Err(not_taken(repair, replica, error).await);
                }
                (Stopped::NoDelta(reason), _) => return Err(PeerError::Refused(reason)),
                (Stopped::Peer(error), _) => {
                    keep(repair, replica, incoming, &error);
                    return Err(error);
                }
            };
            drop(incoming);
            incoming = Incoming::begin(replica, base, sequence).await?;
        }
        Ok(incoming.resync)
    }

    async fn all(&self, incoming: &mut Incoming<E>) -> Result<(), Stopped> {
        self.holes(incoming).await?;
        let mut is_first = true;
        while let Some(gap) = incoming.reach.gap(self.sequence) {
            let page = self.page(gap, is_first, false).await?;
            is_first = false;
            let more = page_bytes(&page);
            self.bytes.set(self.bytes.get() + more);
            counter::add(&self.repair.resync_received, more);
            incoming.resync.put(page.records).await.map_err(Stopped::NotTaken)?;
            incoming.reach.filled(gap, page.next, self.sequence);
            let next = incoming.reach.gap(self.sequence).map_or(u64::MAX, |gap| gap.from);
            incoming.resync.found(next);
        }
        Ok(())
    }

    async fn holes(&self, incoming: &mut Incoming<E>) -> Result<(), Stopped> {
        while let Some(from) = incoming.holes_from {
            let gap = Gap { from, end: None, since: incoming.resync.since() };
            let mut page = self.page(gap, from == 0, true).await?;
            // An older version sends data too.
            page.records.retain(|record| record.change == DiffChange::Hole);
            incoming.resync.put(page.records).await.map_err(Stopped::NotTaken)?;
            incoming.holes_from = page.next;
        }
        Ok(())
    }

    async fn page(&self, gap: Gap, is_first: bool, holes: bool) -> Result<DiffPage, Stopped> {
        let Gap { from: from_block, since, .. } = gap;
        let ask = ResyncPageAskV1 { transfer: self.transfer, since: since.0, from_block, holes };
        match self.source.pull(ask).await {
            Err(PeerError::Refused(reason))
                if is_first && since > Sequence(0) && !reason.contains(VIEW_DROPPED) =>
            {
                Err(Stopped::NoDelta(reason))
            }
            page => page.map_err(Stopped::Peer),
        }
    }
}

/// Where the pages of a view come from.
pub(crate) struct Source<'a, E: Env> {
    repair: &'a Repair<E>,
    node: NodeId,
    group_id: GroupId,
    from: ReplicaId,
    to: ReplicaId,
}

impl<'a, E: Env> Source<'a, E> {
    /// The replica that `call` goes to, on `node`.
    pub(crate) fn behind(repair: &'a Repair<E>, node: NodeId, call: &Frame) -> Self {
        let &Frame { group_id, from, to, .. } = call;
        Self { repair, node, group_id, from, to }
    }

    pub(crate) async fn pull(&self, ask: ResyncPageAskV1) -> Result<DiffPage, PeerError> {
        let &Self { repair, node, group_id, from, to } = self;
        let plain = Frame::plain(Kind::Call, 0, Tag::ResyncPage.message(&ask));
        let call = Frame { group_id, from, to, ..plain };
        let reply = repair.links.call(node, Lane::Data, call, PAGE_MAX).await?;
        decode_page(decode(reply.body)?, &reply.payload)
    }
}

fn page_bytes(page: &DiffPage) -> u64 {
    let bytes = page.records.iter().map(|record| match &record.change {
        DiffChange::Hole => 0,
        DiffChange::Data { payload, .. } => payload.len() as u64,
    });
    bytes.sum()
}
