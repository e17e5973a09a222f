//! Branches and pins, which decide whether a version is visible and whether it is still needed.
//!
//! No layer above forks yet, so in production a map has only its root branch, with snapshots and
//! volatile pins. A clone has a map of its own.
//!
//! All branches of a map share one sequence counter, so a branch's versions are newer than those it
//! inherits. A block's content is therefore its visible version with the highest sequence.

use std::collections::{BTreeMap, BTreeSet};

use crate::label::Label;
use crate::version::Version;

/// Branch numbers are 24 bits on disk.
pub(crate) const BRANCH_MAX: u32 = (1 << 24) - 1;

#[derive(Clone, Debug)]
pub(crate) struct Branch {
    /// 0 = none.
    pub parent: u32,
    /// What the branch sees of its parent: sequences up to this one.
    pub fork: u64,
    /// Whether the branch is still written or read at its newest state. If not, only its pins and
    /// children keep its versions alive.
    pub head: bool,
    depth: u32,
    /// An ancestor far up (skew-binary jump pointer): ancestor tests take O(log depth).
    jump: u32,
    /// Ascending.
    children: Vec<u32>,
}

/// The branch table and everything that keeps versions alive.
#[derive(Clone, Debug)]
pub(crate) struct Branches {
    table: BTreeMap<u32, Branch>,
    /// Pin count of each (branch, sequence), snapshots included.
    pins: BTreeMap<(u32, u64), u32>,
    snapshots: BTreeSet<(u32, u64)>,
    /// The next branch id. Ids are never reused.
    next: u32,
}

impl Branches {
    pub fn with_root(root: u32) -> Self {
        let mut branches = Self::empty(root);
        branches.insert(root, 0, 0, true);
        branches
    }

    pub fn empty(next: u32) -> Self {
        Self { table: BTreeMap::new(), pins: BTreeMap::new(), snapshots: BTreeSet::new(), next }
    }

    pub fn iter(&self) -> impl Iterator<Item = (u32, &Branch)> {
        self.table.iter().map(|(&id, branch)| (id, branch))
    }

    pub fn next_id(&self) -> u32 {
        self.next
    }

    pub fn snapshots(&self) -> impl Iterator<Item = (u32, u64)> {
        self.snapshots.iter().copied()
    }

    pub fn contains(&self, branch: u32) -> bool {
        self.table.contains_key(&branch)
    }

    /// Whether `branch` is writable and has no parent, so a block absent from its head page is a
    /// hole.
    pub fn stands_alone(&self, branch: u32) -> bool {
        self.table.get(&branch).is_some_and(|branch| branch.parent == 0 && branch.head)
    }

    /// Whether there is only one branch. A merge can then judge liveness from the head page alone.
    pub fn is_single(&self) -> bool {
        self.table.len() == 1
    }

    pub fn has_snapshots(&self) -> bool {
        !self.snapshots.is_empty()
    }

    pub fn is_snapshot(&self, branch: u32, sequence: u64) -> bool {
        self.snapshots.contains(&(branch, sequence))
    }

    /// Whether `branch` has a snapshot in `from..below`.
    pub fn has_snapshot_in(&self, branch: u32, from: u64, below: u64) -> bool {
        self.snapshots.range((branch, from)..(branch, below)).next().is_some()
    }

    /// The pinned views that are no snapshots, and so do not survive a restart.
    pub fn volatile_pins(&self) -> impl Iterator<Item = (u32, u64)> {
        self.pins.keys().copied().filter(|view| !self.snapshots.contains(view))
    }

    /// The ends of the versions that no newer view than this one holds.
    pub fn ends_held_by(&self, branch: u32, sequence: u64) -> Label {
        let next = self.pins.range((branch, sequence + 1)..(branch + 1, 0)).next();
        Label::new(sequence + 1, next.map_or(u64::MAX, |(view, _)| view.1))
    }

    /// Adds a branch, after its parent. Returns `false` if the id or the parent is invalid, which
    /// means that the decoded bytes are damaged.
    pub fn insert(&mut self, id: u32, parent: u32, fork: u64, head: bool) -> bool {
        if id == 0 || id > BRANCH_MAX || self.table.contains_key(&id) || parent >= id {
            return false;
        }
        let (depth, jump) = match self.table.get(&parent) {
            None if parent != 0 => return false,
            None => (0, id),
            Some(above) => {
                let far = &self.table[&above.jump];
                let farther = &self.table[&far.jump];
                let even = above.depth - far.depth == far.depth - farther.depth;
                (above.depth + 1, if even { far.jump } else { parent })
            }
        };
        if let Some(above) = self.table.get_mut(&parent) {
            above.children.push(id);
        }
        let branch = Branch { parent, fork, head, depth, jump, children: Vec::new() };
        self.table.insert(id, branch);
        self.next = self.next.max(id + 1);
        true
    }

    /// A new branch that sees `parent` up to `fork`.
    pub fn fork(&mut self, parent: u32, fork: u64) -> u32 {
        let id = self.next;
        let inserted = self.insert(id, parent, fork, true);
        assert!(inserted, "the parent exists, ids only grow");
        id
    }

    /// Marks the branch as no longer written or read at its newest state.
    pub fn retire(&mut self, branch: u32) {
        self.table.get_mut(&branch).expect("the caller named a branch").head = false;
    }

    /// Drops all pins and snapshots and retires every branch, so that no version is needed.
    pub fn let_go(&mut self) {
        self.pins.clear();
        self.snapshots.clear();
        self.table.values_mut().for_each(|branch| branch.head = false);
    }

    pub fn pin(&mut self, branch: u32, sequence: u64) {
        *self.pins.entry((branch, sequence)).or_default() += 1;
    }

    pub fn unpin(&mut self, branch: u32, sequence: u64) {
        let count = self.pins.get_mut(&(branch, sequence)).expect("pinned once per unpin");
        *count -= 1;
        if *count == 0 {
            self.pins.remove(&(branch, sequence));
        }
    }

    /// Adds a snapshot: a pin that survives a restart.
    pub fn add_snapshot(&mut self, branch: u32, sequence: u64) {
        if self.snapshots.insert((branch, sequence)) {
            self.pin(branch, sequence);
        }
    }

    pub fn remove_snapshot(&mut self, branch: u32, sequence: u64) -> bool {
        let was = self.snapshots.remove(&(branch, sequence));
        if was {
            self.unpin(branch, sequence);
        }
        was
    }

    /// The highest sequence of branch `of` that a view of `branch` at `at` sees; `None` if it does
    /// not see that branch.
    pub fn limit(&self, branch: u32, at: u64, of: u32) -> Option<u64> {
        if branch == of {
            return Some(at);
        }
        let (above, mut id) = (self.table.get(&of)?, branch);
        let mut below = self.table.get(&id)?;
        if below.depth <= above.depth {
            return None;
        }
        while below.depth > above.depth + 1 {
            let far = &self.table[&below.jump];
            id = if far.depth > above.depth { below.jump } else { below.parent };
            below = &self.table[&id];
        }
        (below.parent == of).then_some(below.fork)
    }

    /// Whether `branch` has a view in `from..below`.
    pub fn pinned(&self, branch: u32, from: u64, below: u64) -> bool {
        self.pins.range((branch, from)..(branch, below)).next().is_some()
    }

    /// Marks in `kept` which versions of one block are needed. `versions` are all versions of the
    /// block, ascending by (branch, sequence). With a single branch, the newest version plus those
    /// to be judged suffice. A tombstone up to `floor` is kept only if it hides a kept version.
    pub fn judge(&self, versions: &[Version], floor: u64, kept: &mut Vec<bool>) {
        kept.clear();
        let mut seen = None;
        for (i, version) in versions.iter().enumerate() {
            let next = versions.get(i + 1).filter(|next| next.branch == version.branch);
            let end = next.map_or(u64::MAX, |next| next.sequence);
            let mut live = self.pinned(version.branch, version.sequence, end);
            if let Some(branch) = self.table.get(&version.branch)
                && !live
            {
                live = branch.head && end == u64::MAX;
                if !live && !branch.children.is_empty() {
                    let seen = seen.get_or_insert_with(|| First::of(versions));
                    live = self.child_sees(branch, version.sequence, end, seen);
                }
            }
            if live && version.is_tombstone() && version.sequence <= floor {
                let beneath = versions[..i].iter().zip(kept.iter());
                live = beneath.filter(|(_, kept)| **kept).any(|(older, _)| {
                    let limit = self.limit(version.branch, version.sequence, older.branch);
                    limit.is_some_and(|limit| older.sequence <= limit)
                });
            }
            kept.push(live);
        }
    }

    /// Whether some head or pin, in or below a child that forked in [from, end), still sees the
    /// version inherited from `branch` because it has not overwritten the block.
    fn child_sees(&self, branch: &Branch, from: u64, end: u64, first: &First) -> bool {
        let mut open = Vec::new();
        let push = |children: &[u32], from: u64, end: u64, open: &mut Vec<u32>| {
            open.extend(children.iter().filter(|child| {
                let fork = self.table[child].fork;
                from <= fork && fork < end
            }));
        };
        push(&branch.children, from, end, &mut open);
        while let Some(id) = open.pop() {
            let child = &self.table[&id];
            let end = first.sequence(id);
            if self.pinned(id, 0, end) || (child.head && end == u64::MAX) {
                return true;
            }
            push(&child.children, 0, end, &mut open);
        }
        false
    }
}

/// The oldest version that each branch has of one block.
struct First(BTreeMap<u32, u64>);

impl First {
    fn of(versions: &[Version]) -> Self {
        let mut first = BTreeMap::new();
        for version in versions {
            first.entry(version.branch).or_insert(version.sequence);
        }
        Self(first)
    }

    fn sequence(&self, branch: u32) -> u64 {
        self.0.get(&branch).copied().unwrap_or(u64::MAX)
    }
}
