//! The last waits of a write before its proposal (steps 3 and 4): for followers on congested pools,
//! for the maps' memory, and for a slot of the pool's I/O scheduler. They come after the merge,
//! because the merge reads from the disk.

use std::ops::ControlFlow;

use ballast_block::BlockRange;
use ballast_block::geometry::BLOCK_SIZE;
use ballast_env::clock::Instant;
use ballast_raft_store::entry::{Command, Origin};
use ballast_raft_store::pool::turns::{Turn, Work};
use ballast_raft_store::types::ApplyReply;

use super::admission::keep_reserved;
use super::outcome;
use super::outrun::{Lead, Passed};
use crate::context::VolumeContext;
use crate::limits::BATCHING_BYTES_MAX;
use crate::operation::{ExecuteError, OperationReply};
use crate::raft::Group;
use crate::services::Waits;

/// Leader leases, of 0.7 s each, for which a write that has its slot waits for a majority's
/// heartbeats: longer than the slowest flush of a disk that still works.
const SLOT_LEASES_MAX: usize = 8;

/// `Break` has the result of a write that ends without a log entry.
type Flow<T> = ControlFlow<Result<OperationReply, ExecuteError>, T>;

/// A write that may be proposed, and what it holds until it is applied.
pub(super) struct Scheduled<'a> {
    /// Its slot of the I/O scheduler; `None` for a small write that goes to the batcher.
    pub slot: Option<Turn>,
    /// Where the metrics end its admission and begin its commit.
    pub since: Instant,
    _passed: Passed<'a>,
}

/// Waits until `command` may be proposed. The metrics count its admission from `began`.
pub(super) async fn wait<'a>(
    volume: &VolumeContext,
    lead: &'a Lead,
    command: &Command,
    blocks: BlockRange,
    began: Instant,
) -> Flow<Scheduled<'a>> {
    let group = &volume.group;
    let (bytes, work) = (blocks.count as usize * BLOCK_SIZE, Work::of_command(command));
    let passed = match lead.try_pass(group, bytes) {
        Some(passed) => passed,
        None => {
            let _reserved = keep_reserved(volume, blocks, Waits::ForAFollower);
            Box::pin(lead.pass(group, bytes)).await
        }
    };
    if group.replica().wait_for_map_memory().await.is_err() {
        return ControlFlow::Break(Err(ExecuteError::Stopped));
    }
    check_needs_entry(volume, &command.origin)?;
    let since = group.env().now();
    volume.stages.admission.record(since.since(began));
    // A batch waits for followers, so its writes can't hold slots. They count once appended.
    let scheduler = group.replica().turns();
    if bytes <= BATCHING_BYTES_MAX && !scheduler.is_crowded_for(work) {
        return ControlFlow::Continue(Scheduled { slot: None, since, _passed: passed });
    }
    group.wake_to_lead().await;
    let slot = scheduler.to_write(work);
    if slot.was_queued() {
        let _reserved = keep_reserved(volume, blocks, Waits::ForItsPool);
        Box::pin(wait_for_slot(group, &slot)).await;
        check_needs_entry(volume, &command.origin)?;
    }
    ControlFlow::Continue(Scheduled { slot: Some(slot), since, _passed: passed })
}

async fn wait_for_slot(group: &Group, slot: &Turn) {
    slot.wait().await;
    // Behind a stalled disk, the group may have quiesced.
    group.wake();
    if group.is_gate_open() {
        return;
    }
    // A follower answers no heartbeat while it flushes, so on slow disks the leader's lease runs
    // out. openraft would reject the write, which would queue again behind younger ones.
    let _stall = group.replica().turns().stall();
    for _ in 0..SLOT_LEASES_MAX {
        if group.wake_and_pass_gate().await.is_ok() {
            break;
        }
    }
}

/// Ends a write that this replica can't propose, or that apply is certain to reject. Either may
/// have come about while the write waited.
fn check_needs_entry(volume: &VolumeContext, origin: &Origin) -> Flow<()> {
    let group = &volume.group;
    // Only the leader may report a duplicate as done. A follower may have applied a write that the
    // leader, which serves the next read, has not applied yet.
    let Some(term) = group.leading_term() else {
        // Otherwise the host would wait until its node wakes this group to elect a leader.
        if group.is_dormant() {
            group.wake();
        }
        return ControlFlow::Break(Err(volume.redirect()));
    };
    if volume.awaits_end_of_leases(term) {
        return ControlFlow::Break(Err(ExecuteError::NotLeader { hint: None }));
    }
    match volume.state().certain_rejection(origin) {
        Some(rejection) => ControlFlow::Break(outcome(ApplyReply::Rejected(rejection))),
        None => ControlFlow::Continue(()),
    }
}
