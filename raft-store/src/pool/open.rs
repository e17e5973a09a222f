//! Opens a pool: from the last checkpoint and the records since to replicas that work.
//!
//! [`recover`] has the steps in order: load the checkpoint ([`super::load`]), replay the records
//! ([`super::replay`]), compare the votes with their second copies, finish installs, and record
//! which replicas are suspect ([`super::recovering`]). Nothing is applied here: openraft applies
//! the replayed log again.

use std::collections::BTreeMap;
use std::path::Path;
use std::rc::Rc;

use ballast_block::{Feature, ReplicaId};
use ballast_env::Env;
use prost::Message;

use crate::format::vote_slot::{SlotNumber, SlotState};
use crate::pool::checkpoint::Reason;
use crate::pool::load::load;
use crate::pool::recovering::{Recoveries, Recovering, refused};
use crate::pool::replay::replay_one;
use crate::pool::shared::Shared;
use crate::pool::{OpenPoolError, PoolExpectation, RecoveryReport};
use crate::replica::record::{VoteV1, later_vote};
use crate::replica::{Health, ResyncError, shelved, unloaded};
use crate::stream::{Finding, Opened, StreamId, Suspicion, suspects};
use crate::types::Vote;

/// Opens a pool and recovers each replica up to the end of its log.
pub(super) async fn open(
    env: Env,
    path: &Path,
    expect: PoolExpectation,
) -> Result<(Rc<Shared>, RecoveryReport), OpenPoolError> {
    let opened = crate::stream::open(env, path, expect).await?;
    let (shared, replicas) = load_and_replay(&opened, false).await?;
    let Opened { replay, findings, last_batch, bytes_read, grown_bytes, .. } = opened;
    let suspects = || replicas.values().filter(|one| one.is_suspect());
    for finding in &findings {
        let mut counters = shared.counters.borrow_mut();
        match finding {
            Finding::BatchesLost { count, .. } => counters.damaged_headers += count,
            Finding::SegmentHeaderDamaged { .. } => counters.damaged_headers += 1,
            Finding::SuperblockDamaged { .. } => counters.damaged_superblocks += 1,
            // Counted from the logs below instead: a damaged entry may already be void.
            Finding::PayloadDamaged { .. }
            | Finding::PayloadDoubtful { .. }
            | Finding::TornTail { .. } => {}
        }
    }
    let damaged_entries: u64 = replicas.values().map(|one| one.replica.damaged_for_certain()).sum();
    shared.counters.borrow_mut().damaged_blocks += damaged_entries;
    let is_in_doubt = |one: &&Recovering| {
        one.replica.doubtful().is_some() || one.replica.health.tail_doubt() != Health::Good
    };
    let report = RecoveryReport {
        last_batch,
        dropped_at: findings.iter().find_map(|finding| match finding {
            Finding::TornTail { place, .. } => Some(place.offset()),
            _ => None,
        }),
        in_doubt: replicas.values().filter(is_in_doubt).count(),
        replicas: replicas.len(),
        replayed_records: replay.len() as u64,
        replayed_bytes: bytes_read,
        torn_tail: findings.iter().any(Finding::is_torn),
        suspects: suspects().map(|one| one.replica.descriptor.replica).collect(),
        damaged_entries,
        grown_bytes,
    };
    // No peer can catch up a sole copy, so its log stays as it is pending a decision.
    let is_undecided = suspects().any(|one| one.is_alone());
    if suspects().any(|one| !one.is_alone()) {
        shared.request_checkpoint(Reason::Suspects);
    }
    if !replay.is_empty() && !is_undecided {
        shared.request_checkpoint(Reason::Replayed);
    }
    for finding in &findings {
        tracing::warn!(?finding, pool = %shared.streams.info().pool,
            "recovery found damage or an unfinished write");
    }
    Ok((shared, report))
}

/// How the hot stream of a stopped pool ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogEnd {
    /// At the last checkpoint, as after an orderly stop.
    Checkpoint,
    /// In a whole batch, as after a crash. Later ones that left no trace would look the same.
    Open,
    /// In the remains of a batch, which was either never finished or damaged later.
    Torn,
}

/// Opens a pool for salvage: continues with what is left where a node would refuse the pool.
pub(crate) async fn salvage(
    env: Env,
    path: &Path,
    expect: PoolExpectation,
) -> Result<(Rc<Shared>, LogEnd), OpenPoolError> {
    let opened = crate::stream::open(env, path, expect).await?;
    let (shared, _) = load_and_replay(&opened, true).await?;
    shelved::restore_all(&shared).await;
    let is_torn = opened.findings.iter().any(|finding| matches!(finding, Finding::TornTail { .. }));
    let end = match (is_torn, opened.replay.is_empty()) {
        (true, _) => LogEnd::Torn,
        (false, true) => LogEnd::Checkpoint,
        (false, false) => LogEnd::Open,
    };
    Ok((shared, end))
}

async fn load_and_replay(
    opened: &Opened,
    salvages: bool,
) -> Result<(Rc<Shared>, Recoveries), OpenPoolError> {
    let shared = Rc::new(Shared::new(opened.streams.clone(), salvages));
    let replicas = recover(&shared, opened).await.inspect_err(|_| shared.stop())?;
    Ok((shared, replicas))
}

/// Rebuilds all replicas from the checkpoint and the records after it.
async fn recover(shared: &Rc<Shared>, opened: &Opened) -> Result<Recoveries, OpenPoolError> {
    let Opened { streams, checkpoint_body, replay, findings, dropped, .. } = opened;
    let doubts_tails = !shared.salvages && streams.level().has(Feature::TailDoubt);
    let mut all = match checkpoint_body.clone() {
        Some(body) => load(shared, body).await?,
        None => Recoveries::new(),
    };
    let known: BTreeMap<ReplicaId, u64> =
        shared.all().iter().map(|one| (one.descriptor.replica, one.records.last_op())).collect();
    for record in replay {
        if let Err(error) = replay_one(shared, &mut all, record).await {
            let replica = shared.replicas.borrow().get(&record.replica).cloned();
            let Some(replica) = replica else { return Err(error) };
            replica.tolerate(error)?;
        }
    }
    all.values().for_each(Recovering::merge_recorded_suspicion);
    read_votes(shared, &suspects(findings, replay, &known)).await;
    finish_resyncs(shared).await?;
    // No await in this loop: the first disk write must record the doubts of all replicas.
    for (id, one) in &all {
        one.derive_acknowledged_end(findings);
        one.set_log_positions();
        one.replica.check();
        one.record_log_end()?;
        one.doubt_tail(doubts_tails && dropped.may_be_of(*id))?;
        one.replica.record_doubt().map_err(|error| refused(&one.replica, &error.to_string()))?;
    }
    count_pages(shared);
    Ok(all)
}

/// Completes the resyncs that were installed before the stop, and abandons the others.
async fn finish_resyncs(shared: &Shared) -> Result<(), OpenPoolError> {
    for replica in shared.all() {
        let installed = replica.resync.current().map(|resync| resync.is_installed());
        match installed {
            None => {}
            // The resync's changes since the checkpoint are lost.
            Some(false) => replica.abandon_resync(),
            Some(true) => match replica.drain_at_open().await {
                Ok(()) => {}
                // Peers restore the lost blocks.
                Err(ResyncError::Damaged(_)) => {}
                Err(error) => replica.tolerate(refused(&replica, &format!("install: {error}")))?,
            },
        }
    }
    Ok(())
}

/// Recomputes the meta stream's live blocks from the pages of all maps. The checkpoint's table may
/// list more: pages that the previous process released after the checkpoint.
fn count_pages(shared: &Shared) {
    if !unloaded::exist(shared) {
        shared.streams.segments().clear_live(StreamId::Meta);
    }
    let replicas = shared.all();
    let resyncs = replicas.iter().filter_map(|one| Some(one.resync.current()?.map.clone()));
    let unused = shared.unused_maps.all();
    let maps = replicas.iter().map(|one| one.map()).chain(resyncs).chain(unused);
    shared.map_io.add_pages(&maps.flat_map(|map| map.pages()).collect::<Vec<_>>());
}

/// Compares the votes with their second copies, and marks the suspects.
async fn read_votes(shared: &Rc<Shared>, suspects: &BTreeMap<ReplicaId, Suspicion>) {
    let replicas = shared.all();
    let last = replicas.iter().map(|one| one.vote_slot).max();
    let slots = match last {
        Some(SlotNumber(last)) => shared.streams.read_vote_slots(usize::from(last) + 1).await,
        None => Vec::new(),
    };
    let mut rewrite = Vec::new();
    for replica in replicas {
        let id = replica.descriptor.replica;
        let slot = &slots[usize::from(replica.vote_slot.0)];
        let second = match slot {
            SlotState::Vote(vote) if vote.replica == id => {
                VoteV1::decode(vote.body.clone()).ok().map(Vote::from)
            }
            _ => None,
        };
        if *slot == SlotState::Damaged {
            tracing::error!(replica = %id, "the second copy of a vote is damaged");
            shared.counters.borrow_mut().damaged_votes += 1;
        }
        let mut log = replica.log_mut();
        if let Some(vote) = later_vote(log.vote, second) {
            log.vote = Some(vote);
        }
        let last_term = log.last().map_or(0, |last| crate::types::term_of(&last));
        if suspects.contains_key(&id) && !replica.health.has_diverged() {
            replica.health.start_again(*slot == SlotState::Damaged, log.term().max(last_term));
        } else if let (SlotState::Damaged, Some(vote)) = (slot, log.vote) {
            let body = VoteV1::from(&vote).encode_to_vec().into();
            rewrite.push((replica.vote_slot, id, replica.records.last_op(), body));
        }
    }
    // Rewrite damaged slots whose vote is certain from the first copy.
    for (slot, replica, op, body) in rewrite {
        if let Err(error) = shared.streams.write_vote_slot(slot, replica, op, body).await {
            tracing::error!(%replica, %error, "cannot rewrite the second copy of a vote");
        }
    }
}
