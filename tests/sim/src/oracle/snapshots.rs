//! Checks guarantee **point-in-time**.
//!
//! A snapshot is one read of the whole volume, at one moment between its request and its answer,
//! whose values are learnt later. So each value joins its block's history as a read of that time.
//! It also gives the periods in which it may have been current, and all periods of a snapshot must
//! have a moment in common. A value, once learnt, never changes.
//!
//! A clone begins with one completed write for each block that holds data in its snapshot, and is
//! then a volume like any other. Those blocks carry the stamps of the volume that wrote them. A
//! rollback is one such write for each block of its volume, and a flatten is nothing.

use std::collections::{BTreeMap, BTreeSet};

use ballast_block::BlockRange;

use super::zones::BlockRead;
use super::{Oracle, Outcome, Value, Violation, Write, WriteId, not_of, stamp};

/// Identifies a snapshot in the oracle.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotNumber(pub usize);

/// What is known of a snapshot.
pub(super) struct Moment {
    volume: u64,
    began: u64,
    ended: u64,
    values: BTreeMap<u64, Value>,
}

/// A block that a volume got from a snapshot, as a clone or by a rollback.
#[derive(Clone, Copy)]
pub(super) struct Inherited {
    /// The volume and the write that its stamp names.
    stamp: (u64, WriteId),
    /// The write that stands for it in the volume's history.
    write: WriteId,
}

/// Open intervals of the oracle's time, in rising order and disjoint.
type Periods = Vec<(u64, u64)>;

impl Oracle {
    /// Somebody begins to ask for a snapshot. Repeated requests count from the first.
    pub fn snapshot_begins(&self) -> u64 {
        self.next_time()
    }

    /// The request begun at `began` was answered: `volume` has the snapshot.
    pub fn snapshot_made(&self, volume: u64, began: u64) -> SnapshotNumber {
        let mut snapshots = self.snapshots.borrow_mut();
        snapshots.push(Moment { volume, began, ended: self.next_time(), values: BTreeMap::new() });
        SnapshotNumber(snapshots.len() - 1)
    }

    /// A read of the snapshot, or of a clone of it that nobody has written, returned `bytes`.
    ///
    /// # Errors
    /// [`Violation::InSnapshot`].
    pub fn snapshot_read(
        &self,
        snapshot: SnapshotNumber,
        range: BlockRange,
        bytes: &[u8],
    ) -> Result<(), Violation> {
        let Moment { volume, ended, .. } = self.snapshots.borrow()[snapshot.0];
        let values = self.recognise_at(ended, volume, range, bytes);
        let values = values.map_err(|it| within(snapshot, it))?;
        self.snapshot_read_with(snapshot, range.start, &values)
    }

    /// As [`Oracle::snapshot_read`], with the blocks from `start` on recognised already.
    ///
    /// # Errors
    /// [`Violation::InSnapshot`].
    pub fn snapshot_read_with(
        &self,
        snapshot: SnapshotNumber,
        start: u64,
        values: &[Value],
    ) -> Result<(), Violation> {
        let moment = &mut self.snapshots.borrow_mut()[snapshot.0];
        let mut seen = (start..).zip(values.iter().copied());
        let learnt = seen.try_for_each(|(block, value)| self.learn(moment, block, value));
        learnt.map_err(|violation| within(snapshot, violation))
    }

    fn learn(&self, moment: &mut Moment, block: u64, value: Value) -> Result<(), Violation> {
        let Moment { volume, began, ended, .. } = *moment;
        if let Some(&before) = moment.values.get(&block) {
            let changed = Violation::Changed { volume, block, before, now: value };
            return if before == value { Ok(()) } else { Err(changed) };
        }
        let saw = match value {
            Value::Zero => None,
            Value::Written(id) => Some(id),
        };
        if let Some(id) = saw {
            self.observe(volume, block, id, ended)?;
        }
        moment.values.insert(block, value);
        let read = BlockRead { saw, began, ended };
        self.blocks.borrow_mut().entry((volume, block)).or_default().reads.push(read);
        self.check_block(volume, block)
    }

    /// Checks that all that is known of a snapshot was current at one moment.
    ///
    /// # Errors
    /// [`Violation::InSnapshot`].
    pub fn check_snapshot(&self, snapshot: SnapshotNumber) -> Result<(), Violation> {
        let checked = self.check_moment(&self.snapshots.borrow()[snapshot.0]);
        checked.map_err(|violation| within(snapshot, violation))
    }

    fn check_moment(&self, moment: &Moment) -> Result<(), Violation> {
        let (volume, all, blocks) = (moment.volume, self.writes.borrow(), self.blocks.borrow());
        let write = |id: &WriteId| &all[(id.0 - 1) as usize];
        let mut common: Periods = vec![(moment.began, moment.ended)];
        let mut whole = BTreeSet::new();
        for (&block, &value) in &moment.values {
            let writes = blocks[&(volume, block)].writes.iter().map(write);
            let writes: Vec<&Write> = writes.filter(|write| !write.refused).collect();
            let sources: Vec<(u64, u64)> = match value {
                Value::Written(id) => vec![(write(&id).began, write(&id).in_effect)],
                Value::Zero => {
                    let zeroes = writes.iter().filter(|write| write.zeroes);
                    // The volume began as zeroes.
                    [(0, 0)].into_iter().chain(zeroes.map(|it| (it.began, it.in_effect))).collect()
                }
            };
            common = intersect(&common, &periods(&sources, &writes));
            if common.is_empty() {
                return Err(Violation::NoMoment { volume, block });
            }
            if let Value::Written(id) = value
                && whole.insert(id)
            {
                let range = write(&id).range;
                let seen = moment.values.range(range.start..range.end());
                self.check_whole(volume, id, block, seen.map(|(block, value)| (*block, *value)))?;
            }
        }
        Ok(())
    }

    /// `clone` is a new volume made from the snapshot, which has been read wherever its volume was
    /// ever written.
    pub fn clone_begins(&self, clone: u64, snapshot: SnapshotNumber) {
        let moment = &self.snapshots.borrow()[snapshot.0];
        for (&block, &value) in &moment.values {
            // Zeroes are read back too: the source may have data there by now.
            self.blocks.borrow_mut().entry((clone, block)).or_default();
            if let Value::Written(id) = value {
                self.inherit(clone, block, (moment.volume, id));
            }
        }
    }

    /// A rollback to the snapshot has begun, which has been read wherever its volume was ever
    /// written. No read that begins from now on may show anything else.
    pub fn rolled_back(&self, snapshot: SnapshotNumber) {
        let moment = &self.snapshots.borrow()[snapshot.0];
        self.fence(moment.volume);
        for (&block, &value) in &moment.values {
            match value {
                Value::Written(id) => self.inherit(moment.volume, block, (moment.volume, id)),
                Value::Zero => _ = self.done_write(moment.volume, block, true),
            }
        }
    }

    fn done_write(&self, volume: u64, block: u64, zeroes: bool) -> WriteId {
        let write = self.write_begins(volume, BlockRange::new(block, 1), zeroes);
        self.write_ends(write, Outcome::Done).expect("nothing fences a write of no attachment");
        write
    }

    /// `volume` gets the bytes that the write `id` left in that block of the volume `of`.
    fn inherit(&self, volume: u64, block: u64, (of, id): (u64, WriteId)) {
        let write = self.done_write(volume, block, false);
        let mut inherited = self.inherited.borrow_mut();
        let older = inherited.get(&(of, block)).into_iter().flatten().find(|it| it.write == id);
        let stamp = older.map_or((of, id), |it| it.stamp);
        inherited.entry((volume, block)).or_default().push(Inherited { stamp, write });
    }

    /// The values in `bytes`, which were read from `range` of `volume`.
    ///
    /// # Errors
    /// A block holds what was neither written to the volume nor inherited by it.
    pub fn recognise(
        &self,
        volume: u64,
        range: BlockRange,
        bytes: &[u8],
    ) -> Result<Vec<Value>, Violation> {
        self.recognise_at(u64::MAX, volume, range, bytes)
    }

    /// A stamp that was inherited before the time `at` stands for its latest such write.
    fn recognise_at(
        &self,
        at: u64,
        volume: u64,
        range: BlockRange,
        bytes: &[u8],
    ) -> Result<Vec<Value>, Violation> {
        let unit = bytes.len() / range.count as usize;
        let (all, writes) = (self.inherited.borrow(), self.writes.borrow());
        let inherited = |block, bytes| {
            let is_it = |&&Inherited { stamp: (of, id), write }: &&Inherited| {
                writes[(write.0 - 1) as usize].began < at
                    && stamp::recognise(of, block, bytes) == Some(Value::Written(id))
            };
            all.get(&(volume, block))?.iter().rfind(is_it).map(|it| Value::Written(it.write))
        };
        let values = (range.start..).zip(bytes.chunks(unit)).map(|(block, bytes)| {
            let value = inherited(block, bytes).or_else(|| stamp::recognise(volume, block, bytes));
            value.ok_or_else(|| not_of(volume, block, bytes))
        });
        values.collect()
    }
}

fn within(snapshot: SnapshotNumber, violation: Violation) -> Violation {
    Violation::InSnapshot { snapshot: snapshot.0, violation: Box::new(violation) }
}

/// When a value may have been current: from the start of one of its `sources` until a write that
/// certainly came after that source is in effect. A source is its start and the time at which it
/// was in effect. Both lists are in the order of their starts.
fn periods(sources: &[(u64, u64)], writes: &[&Write]) -> Periods {
    let mut first_effect = vec![u64::MAX; writes.len() + 1];
    for (nth, write) in writes.iter().enumerate().rev() {
        first_effect[nth] = first_effect[nth + 1].min(write.in_effect);
    }
    let mut periods = Periods::new();
    for &(began, in_effect) in sources {
        let until = first_effect[writes.partition_point(|write| write.began <= in_effect)];
        match periods.last_mut() {
            Some((_, end)) if began <= *end => *end = until.max(*end),
            _ => periods.push((began, until)),
        }
    }
    periods
}

fn intersect(one: &Periods, other: &Periods) -> Periods {
    let pairs = one.iter().flat_map(|a| other.iter().map(move |b| (a.0.max(b.0), a.1.min(b.1))));
    pairs.filter(|(start, end)| start < end).collect()
}
