//! What the keeper does next, as a function of the pool's figures. No I/O, and no state.

use crate::pool::budget::{Budget, Pressure};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Chore {
    /// Merge a part of the largest delta.
    Merge,
    Checkpoint,
    /// Move the pages out of mostly dead meta segments.
    CompactMeta,
    /// Merge all maps, to learn which blocks are dead.
    Settle,
    /// Prune without waiting for a quiet moment.
    Prune,
    /// Free dead segments or, failing that, clean some.
    MakeSpace,
    /// Free segments that an erasure has yet to overwrite.
    Erase,
}

#[derive(Clone, Copy, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts, any of which may hold")]
pub(crate) struct Situation {
    pub pressure: Pressure,
    /// Live data has reached the capacity.
    pub is_full: bool,
    pub wants_merge: bool,
    /// Dirty map pages have reached their limit.
    pub is_dirty_full: bool,
    /// A replica has snapshots or a base. Only looked for if `is_dirty_full`.
    pub shares_blocks: bool,
    /// A checkpoint was requested, or would free the payload of an unused map.
    pub checkpoint_is_asked: bool,
    /// Log since the last checkpoint, in bytes.
    pub log_bytes: u64,
    /// Meta segments beyond twice what their live pages would fill.
    pub spare_meta: u64,
    /// Blocks with unmerged changes.
    pub unmerged_blocks: u64,
    /// Versions may have died that no merge has met yet.
    pub is_unpruned: bool,
    /// An erasure has overwritten all free segments.
    pub erasure_waits: bool,
}

/// What is due, the most urgent first. The keeper stops at the first that makes progress.
pub(crate) fn chores(now: &Situation, budget: &Budget) -> Vec<Chore> {
    let (is_pressed, is_tight) =
        (now.pressure >= Pressure::Pressed, now.pressure == Pressure::Tight);
    // A trim under a snapshot or over a base dirties pages at almost no cost to its host, so such
    // trims could keep a merge due for ever.
    let must_flush_first = now.is_dirty_full && now.shares_blocks;
    let log_max = budget.checkpoint_log / if is_pressed { 2 } else { 1 };
    let may_be_dead = now.unmerged_blocks > budget.unmerged_blocks / 16 || now.is_unpruned;
    let all = [
        (Chore::Merge, now.wants_merge && !must_flush_first),
        (
            Chore::Checkpoint,
            now.checkpoint_is_asked || now.log_bytes >= log_max || now.is_dirty_full,
        ),
        (Chore::CompactMeta, now.spare_meta > u64::from(budget.meta)),
        (Chore::Settle, (now.is_full || is_tight) && may_be_dead),
        // Before the cleaner, which would move blocks that are about to be freed.
        (Chore::Prune, now.is_full || is_pressed),
        (Chore::MakeSpace, now.pressure > Pressure::None),
        (Chore::Erase, now.erasure_waits),
    ];
    all.into_iter().filter_map(|(chore, is_due)| is_due.then_some(chore)).collect()
}

#[cfg(test)]
mod tests {
    use super::Chore::{Checkpoint, CompactMeta, Erase, MakeSpace, Merge, Prune, Settle};
    use super::*;
    use crate::format::PoolGeometry;

    const IDLE: Situation = Situation {
        pressure: Pressure::None,
        is_full: false,
        wants_merge: false,
        is_dirty_full: false,
        shares_blocks: false,
        checkpoint_is_asked: false,
        log_bytes: 0,
        spare_meta: 0,
        unmerged_blocks: 0,
        is_unpruned: false,
        erasure_waits: false,
    };

    #[test]
    fn each_situation_has_its_chores() {
        let budget = Budget::new(PoolGeometry::for_size(16 << 30).unwrap());
        let (log, meta) = (budget.checkpoint_log, u64::from(budget.meta));
        let under = |pressure| Situation { pressure, ..IDLE };
        let dirty = Situation { wants_merge: true, is_dirty_full: true, ..IDLE };
        let unmerged_blocks = budget.unmerged_blocks / 8;
        let table: [(Situation, &[Chore]); 16] = [
            (IDLE, &[]),
            (Situation { erasure_waits: true, ..under(Pressure::Low) }, &[MakeSpace, Erase]),
            (Situation { wants_merge: true, shares_blocks: true, ..IDLE }, &[Merge]),
            (dirty, &[Merge, Checkpoint]),
            (Situation { shares_blocks: true, ..dirty }, &[Checkpoint]),
            (Situation { checkpoint_is_asked: true, ..IDLE }, &[Checkpoint]),
            (Situation { log_bytes: log, ..IDLE }, &[Checkpoint]),
            (Situation { log_bytes: log / 2, ..under(Pressure::Low) }, &[MakeSpace]),
            (
                Situation { log_bytes: log / 2, ..under(Pressure::Pressed) },
                &[Checkpoint, Prune, MakeSpace],
            ),
            (Situation { spare_meta: meta, ..IDLE }, &[]),
            (Situation { spare_meta: meta + 1, ..IDLE }, &[CompactMeta]),
            (Situation { is_unpruned: true, unmerged_blocks, ..IDLE }, &[]),
            (Situation { is_full: true, ..IDLE }, &[Prune]),
            (Situation { is_full: true, is_unpruned: true, ..IDLE }, &[Settle, Prune]),
            (Situation { unmerged_blocks, ..under(Pressure::Pressed) }, &[Prune, MakeSpace]),
            (Situation { unmerged_blocks, ..under(Pressure::Tight) }, &[Settle, Prune, MakeSpace]),
        ];
        for (situation, expected) in table {
            assert_eq!(chores(&situation, &budget), expected, "{situation:?}");
        }
    }
}
