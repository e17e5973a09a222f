//! Frees a new backup from the older packs in which all data is overwritten, and which the backup
//! needs only for their holes. Deleting the older backups would otherwise free none of that data.

use std::collections::BTreeMap;
use std::ops::Range;

use crate::catalog::{Catalog, Pack};
use crate::error::Error;
use crate::limits::{PACK_RUNS_MAX, PACKS_MAX, Shape};
use crate::merge::Found;
use crate::names::ObjectId;
use crate::pack::{Built, Kind, PackBuilder};
use crate::writer::Writer;

/// Holes that a backup takes over, which then fit into any one pack. The next backup drops the
/// remaining packs as half-empty ones.
const HOLES_MAX: usize = PACK_RUNS_MAX as usize;

pub(crate) struct ShownHoles {
    backup: u32,
    /// Of the backup's own packs, in order. The packs that take the holes must lie between these.
    spans: Vec<Range<u64>>,
    /// Only of the packs that have shown nothing else so far.
    by_pack: BTreeMap<ObjectId, Vec<Range<u64>>>,
    count: usize,
}

impl ShownHoles {
    pub(crate) fn new(catalog: &Catalog, backup: u32) -> Self {
        let own = catalog.packs.iter().filter(|pack| pack.added == backup);
        Self { backup, spans: own.map(Pack::span).collect(), by_pack: BTreeMap::new(), count: 0 }
    }

    /// The number of the backup's own packs that end before these blocks, unless one spans them.
    fn gap_of(&self, blocks: &Range<u64>) -> Option<usize> {
        let gap = self.spans.partition_point(|span| span.end <= blocks.start);
        self.spans.get(gap).is_none_or(|next| blocks.end <= next.start).then_some(gap)
    }

    /// Notes what a pack shows in these blocks. Returns whether the backup must keep the pack,
    /// which is then not to be noted again.
    pub(crate) fn note(&mut self, pack: &Pack, found: &Found, blocks: Range<u64>) -> bool {
        let can_move = matches!(found, Found::Hole)
            && pack.held > 0
            && self.count < HOLES_MAX
            && self.gap_of(&blocks).is_some();
        if can_move {
            self.by_pack.entry(pack.id).or_default().push(blocks);
            self.count += 1;
        } else {
            self.count -= self.by_pack.remove(&pack.id).map_or(0, |holes| holes.len());
        }
        !can_move
    }

    /// Adds packs with the holes to the backup, which drops the packs that showed those holes.
    pub(crate) async fn take_over(self, writer: &mut Writer) -> Result<(), Error> {
        let mut holes = Vec::from_iter(self.by_pack.values().flatten().cloned());
        holes.sort_unstable_by_key(|blocks| blocks.start);
        if holes.is_empty() || writer.catalog.packs.len() + holes.len() > PACKS_MAX {
            return Ok(());
        }
        for together in holes.chunk_by(|one, next| self.gap_of(one) == self.gap_of(next)) {
            let id = writer.name_pack();
            let mut builder =
                PackBuilder::new(&writer.repository, writer.series, id, Shape::default());
            together.iter().for_each(|blocks| builder.add_run(blocks.clone(), Kind::Hole));
            let Built { pack, parts, .. } = builder.finish(self.backup);
            writer.repository.store.put(&writer.series.pack(id), parts).await?;
            let packs = &mut writer.catalog.packs;
            let at = packs
                .partition_point(|other| (other.added, other.first) < (pack.added, pack.first));
            packs.insert(at, pack);
        }
        for pack in &mut writer.catalog.packs {
            if self.by_pack.contains_key(&pack.id) {
                pack.dropped = Some(self.backup);
            }
        }
        Ok(())
    }
}
