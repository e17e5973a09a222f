//! The report of an export: how recent the copy is, and what is missing from it.

use std::fmt::Write;
use std::path::Path;

use ballast_block::SnapshotId;
use ballast_raft_store::salvage::{LogEnd, SalvagedPool};
use ballast_raft_store::types::{LogId, term_of};
use ballast_volume::offline::OfflineVolume;
use serde_json::{Value, json};

use crate::copies::{Copy, entry, entry_json};

const TORN_END: &str =
    "later entries may be missing: the pool's last write is damaged, or a power loss cut it off";

const OPEN_END: &str = "the node did not stop in order: compare the last entry with other disks'";

/// A byte range with a single problem.
struct Gap {
    offset: u64,
    bytes: u64,
    problem: String,
    /// The range is in the file, but may lack later writes.
    kept: bool,
}

pub struct Report {
    node: String,
    replica: String,
    id: String,
    volume: OfflineVolume,
    snapshot: Option<SnapshotId>,
    /// What may be wrong with the copy as a whole.
    doubts: Vec<String>,
    has_open_end: bool,
    gaps: Vec<Gap>,
}

impl Report {
    pub fn new(
        pool: &SalvagedPool,
        copy: &Copy,
        volume: &OfflineVolume,
        snapshot: Option<SnapshotId>,
    ) -> Self {
        let mut doubts = volume.doubts(&copy.replica, snapshot);
        // Later entries do not change a snapshot.
        let ends = |end| snapshot.is_none() && pool.log_end() == end;
        doubts.extend(ends(LogEnd::Torn).then(|| TORN_END.to_owned()));
        Self {
            node: pool.info().node.to_string(),
            replica: copy.replica.id().to_string(),
            id: copy.id(),
            volume: volume.clone(),
            snapshot,
            doubts,
            has_open_end: ends(LogEnd::Open),
            gaps: Vec::new(),
        }
    }

    /// Records a problem with a byte range. Ranges must arrive in ascending order.
    pub fn note(&mut self, offset: u64, bytes: u64, problem: String, kept: bool) {
        match self.gaps.last_mut() {
            Some(last)
                if last.offset + last.bytes == offset
                    && (&last.problem, last.kept) == (&problem, kept) =>
            {
                last.bytes += bytes;
            }
            _ => self.gaps.push(Gap { offset, bytes, problem, kept }),
        }
    }

    pub fn is_complete(&self) -> bool {
        self.doubts.is_empty() && self.gaps.is_empty()
    }

    /// Prints to standard output, or to standard error if the image went to standard output.
    pub fn print(&self, file: &Path, output: &str) {
        let text =
            if output == "json" { format!("{:#}\n", self.json(file)) } else { self.text(file) };
        if file == Path::new("-") { eprint!("{text}") } else { print!("{text}") }
    }

    fn json(&self, file: &Path) -> Value {
        let gap = |gap: &Gap| {
            json!({
                "offset": gap.offset, "bytes": gap.bytes, "problem": gap.problem,
                "in_file": gap.kept,
            })
        };
        let volume = &self.volume;
        json!({
            "volume": volume.name, "id": self.id, "size": volume.size, "node": self.node,
            "replica": self.replica, "file": file.display().to_string(),
            "last_entry": volume.last.map(entry_json),
            "known_on_majority": volume.committed.map(entry_json),
            "voted_in_term": volume.voted, "complete": self.is_complete(),
            "snapshot": self.snapshot.map(|id| id.to_string()), "open_end": self.has_open_end,
            "doubts": self.doubts, "missing": self.gaps.iter().map(gap).collect::<Vec<_>>(),
        })
    }

    fn text(&self, file: &Path) -> String {
        let OfflineVolume { name, size, last, committed, voted, .. } = &self.volume;
        let mut text = format!("volume   {name} ({}), {size} bytes\n", self.id);
        let mut line = |head: &str, rest: String| {
            writeln!(text, "{head:8} {rest}").expect("a string takes everything");
        };
        self.snapshot.iter().for_each(|id| line("snapshot", id.to_string()));
        line("copy", format!("{} of {}", self.replica, self.node));
        line("has", format!("everything up to log entry {}", entry(last)));
        let behind = index(last) - index(committed).min(index(last));
        if behind > 0 && self.snapshot.is_none() {
            line(
                "",
                format!("the last {behind} may never have been answered; they are in the file"),
            );
        }
        let term = last.as_ref().map_or(0, term_of);
        if *voted > term && self.snapshot.is_none() {
            line("note", format!("another copy may have more: there was a vote in term {voted}"));
        }
        if self.has_open_end {
            line("note", OPEN_END.to_owned());
        }
        self.doubts.iter().for_each(|doubt| line("DOUBT", doubt.clone()));
        for Gap { offset, bytes, problem, kept } in &self.gaps {
            let head = if *kept { "OLDER?" } else { "MISSING" };
            line(head, format!("{bytes} bytes at {offset}: {problem}"));
        }
        line("written", format!("{}, {}", file.display(), self.verdict()));
        text
    }

    fn verdict(&self) -> String {
        let bytes = |kept| -> u64 {
            self.gaps.iter().filter(|gap| gap.kept == kept).map(|gap| gap.bytes).sum()
        };
        let (lost, older) = (bytes(false), bytes(true));
        let wrong = [
            (lost > 0).then(|| format!("{lost} bytes are missing")),
            (older > 0).then(|| format!("{older} bytes may be older")),
            (!self.doubts.is_empty()).then(|| "all of it is in doubt".to_owned()),
        ];
        match self.is_complete() {
            true => "complete".to_owned(),
            false => {
                format!("NOT complete: {}", Vec::from_iter(wrong.into_iter().flatten()).join(", "))
            }
        }
    }
}

/// The number of entries up to and including `id`.
fn index(id: &Option<LogId>) -> u64 {
    id.map_or(0, |id| id.index + 1)
}

#[cfg(test)]
mod tests {
    use ballast_raft_store::types::log_id;

    use super::*;

    #[test]
    fn remarks_on_the_end_of_the_log_are_left_out_for_a_snapshot() {
        let text_of = |snapshot| {
            let volume = OfflineVolume {
                name: "db".to_owned(),
                size: 1 << 20,
                snapshots: Default::default(),
                keys: Default::default(),
                sequence: ballast_block::Sequence(5),
                last: Some(log_id(2, 9)),
                committed: Some(log_id(2, 7)),
                voted: 3,
                rolling_back_to: None,
                stopped: None,
            };
            let [node, replica, id] = ["node", "replica", "id"].map(str::to_owned);
            let (doubts, gaps) = (Vec::new(), Vec::new());
            Report { node, replica, id, volume, snapshot, doubts, has_open_end: false, gaps }
                .text(Path::new("db.raw"))
        };
        let (head, snapshot) = (text_of(None), text_of(Some(SnapshotId::from_bytes([1; 16]))));
        for remark in ["the last 2 may never have been answered", "a vote in term 3"] {
            assert!(head.contains(remark) && !snapshot.contains(remark), "{head}{snapshot}");
        }
    }
}
