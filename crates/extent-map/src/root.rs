//! The root of a map: the part stored in a checkpoint body (docs/internals/extent-map.md, "Root").

use ballast_block::checksum::crc32;
use bytes::{Buf, BufMut};

use crate::charges::Charges;
use crate::holds::Holds;
use crate::label::{LABEL_BYTES, Label, Labels};
use crate::state::Wide;
use crate::types::PageAddress;
use crate::version::{ONLY_BRANCH, UNKNOWN_BRANCH, check_branch};

const MAGIC: u32 = 0x314d_5842;
const VERSION: u16 = 1;
/// The version of a root with snapshots. It has their charges, and labels in place of the flag.
const SNAPSHOTS_VERSION: u16 = 2;
/// History may hold versions that nothing needs after a load, so all of it must be pruned.
const FLAG_UNPRUNED: u16 = 1;

/// The id that a second branch would get.
const NEXT_BRANCH: u32 = ONLY_BRANCH + 1;
/// The only row of the branch table, in 32-bit words: id, no parent, no fork (two words), head.
const BRANCH_ROW: [u32; 5] = [ONLY_BRANCH, 0, 0, 0, 1];

/// Where a page lies, and its checksum.
pub(crate) type PageRef = (PageAddress, u32);

#[derive(Debug)]
pub(crate) struct Root {
    pub generation: u32,
    /// The ends of versions that may be dead after a load.
    pub unpruned: Labels,
    pub charges: Charges,
    pub floor: u64,
    pub holds: Holds,
    /// Trims over many ranges that are not merged yet. Their ids and cursors are not stored.
    pub wide: Vec<Wide>,
    /// Unmerged changes: generation and pages, ascending.
    pub runs: Vec<(u32, Vec<PageRef>)>,
    /// Directory leaves: number and pages, ascending.
    pub leaves: Vec<(u32, Vec<PageRef>)>,
}

fn count(of: usize) -> u32 {
    u32::try_from(of).expect("bounded by the volume's size")
}

fn put_pages(out: &mut Vec<u8>, of: &[(u32, Vec<PageRef>)]) {
    for (number, pages) in of {
        out.put_u32_le(*number);
        out.put_u32_le(count(pages.len()));
        for (at, crc) in pages {
            out.put_u64_le(at.offset);
            out.put_u32_le(at.length);
            out.put_u32_le(*crc);
        }
    }
}

impl Root {
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(64 + self.leaves.len() * 24);
        out.put_u32_le(MAGIC);
        let has_snapshots = self.holds.has_snapshots();
        out.put_u16_le(if has_snapshots { SNAPSHOTS_VERSION } else { VERSION });
        out.put_u16_le(if has_snapshots || self.unpruned.is_empty() { 0 } else { FLAG_UNPRUNED });
        out.put_u32_le(self.generation);
        out.put_u32_le(NEXT_BRANCH);
        out.put_u64_le(self.floor);
        out.put_u32_le(1);
        out.put_u32_le(count(self.holds.snapshots().count()));
        out.put_u32_le(count(self.wide.len()));
        out.put_u32_le(count(self.runs.len()));
        out.put_u32_le(count(self.leaves.len()));
        BRANCH_ROW.iter().for_each(|&word| out.put_u32_le(word));
        for sequence in self.holds.snapshots() {
            out.put_u32_le(ONLY_BRANCH);
            out.put_u64_le(sequence);
            out.put_u64_le(self.charges.of(sequence));
        }
        for wide in &self.wide {
            out.put_u32_le(ONLY_BRANCH);
            out.put_u64_le(wide.sequence);
            out.put_u64_le(wide.start);
            out.put_u64_le(wide.end);
        }
        put_pages(&mut out, &self.runs);
        put_pages(&mut out, &self.leaves);
        if has_snapshots {
            out.put_u32_le(count(self.unpruned.as_slice().len()));
            self.unpruned.as_slice().iter().for_each(|label| out.put_slice(&label.0));
        }
        let crc = crc32(&out);
        out.put_u32_le(crc);
        out
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, &'static str> {
        let (body, mut crc) =
            bytes.split_at_checked(bytes.len().wrapping_sub(4)).ok_or("length")?;
        if crc32(body) != crc.get_u32_le() {
            return Err("checksum");
        }
        let mut input = Input(body);
        if input.u32()? != MAGIC {
            return Err("not a map root");
        }
        let has_charges = match input.u16()? {
            VERSION => false,
            SNAPSHOTS_VERSION => true,
            _ => return Err("unknown version"),
        };
        let flags = input.u16()?;
        if flags & !FLAG_UNPRUNED != 0 {
            return Err("unknown flags");
        }
        let generation = input.u32()?;
        check_branch(input.u32()?, NEXT_BRANCH)?;
        let floor = input.u64()?;
        let counts = [input.u32()?, input.u32()?, input.u32()?, input.u32()?, input.u32()?];
        let row = [input.u32()?, input.u32()?, input.u32()?, input.u32()?, input.u32()?];
        if counts[0] != 1 || row != BRANCH_ROW {
            return Err(UNKNOWN_BRANCH);
        }
        let (mut holds, mut charges) = (Holds::default(), Charges::default());
        for _ in 0..counts[1] {
            check_branch(input.u32()?, ONLY_BRANCH)?;
            let sequence = input.u64()?;
            holds.add_snapshot(sequence);
            charges.add_snapshot(sequence, if has_charges { input.u64()? } else { 0 });
        }
        let mut wide = Vec::new();
        for _ in 0..counts[2] {
            check_branch(input.u32()?, ONLY_BRANCH)?;
            let sequence = input.u64()?;
            wide.push(Wide { sequence, start: input.u64()?, end: input.u64()?, id: 0, cursor: 0 });
        }
        let runs = input.pages(counts[3])?;
        let leaves = input.pages(counts[4])?;
        let mut unpruned = if has_charges { input.labels()? } else { Labels::default() };
        if !input.0.is_empty() {
            return Err("length");
        }
        if flags & FLAG_UNPRUNED != 0 {
            unpruned.insert(Label::ANY);
        }
        Ok(Self { generation, unpruned, charges, floor, holds, wide, runs, leaves })
    }
}

struct Input<'a>(&'a [u8]);

impl Input<'_> {
    fn u16(&mut self) -> Result<u16, &'static str> {
        self.0.try_get_u16_le().map_err(|_| "length")
    }

    fn u32(&mut self) -> Result<u32, &'static str> {
        self.0.try_get_u32_le().map_err(|_| "length")
    }

    fn u64(&mut self) -> Result<u64, &'static str> {
        self.0.try_get_u64_le().map_err(|_| "length")
    }

    fn labels(&mut self) -> Result<Labels, &'static str> {
        let mut labels = Labels::default();
        for _ in 0..self.u32()? {
            let mut label = Label([0; LABEL_BYTES]);
            self.0.try_copy_to_slice(&mut label.0).map_err(|_| "length")?;
            labels.insert(label);
        }
        Ok(labels)
    }

    fn pages(&mut self, count: u32) -> Result<Vec<(u32, Vec<PageRef>)>, &'static str> {
        let mut all = Vec::new();
        for _ in 0..count {
            let (number, count) = (self.u32()?, self.u32()?);
            let mut pages = Vec::new();
            for _ in 0..count {
                let at = PageAddress { offset: self.u64()?, length: self.u32()? };
                pages.push((at, self.u32()?));
            }
            all.push((number, pages));
        }
        Ok(all)
    }
}
