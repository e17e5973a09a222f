//! Chooses the packs that a new backup does without. It copies again what they show, so that their
//! space is freed with the older backups, and so that a restore reads little that it does not need.

use std::collections::BTreeMap;

use crate::catalog::{Backup, Catalog, Pack};
use crate::error::{Error, Problem};
use crate::holes::ShownHoles;
use crate::limits::{DAY_MS, Shape};
use crate::merge::{Found, Merge};
use crate::writer::Writer;

/// Percent of the data that may change before all indexes are read to count what each pack shows.
const RECOUNT_PERCENT: u64 = 5;

/// Percent of the data that backups may copy in a day to free half-empty packs, however little has
/// changed.
const DAILY_COPY_PERCENT: u64 = 4;

/// Marks packs of the newest backup as dropped by the next, which is `elapsed_ms` newer.
pub(crate) fn choose(catalog: &mut Catalog, elapsed_ms: u64, shape: Shape) {
    let next = Some(catalog.next_number());
    for pack in live(catalog).filter(|pack| pack.is_damaged) {
        pack.dropped = next;
    }
    let daily = data(catalog) * DAILY_COPY_PERCENT / 100;
    let by_time = daily * elapsed_ms.min(DAY_MS) / DAY_MS;
    let earned = by_time.max(catalog.upkeep.changed.saturating_mul(2));
    // Frequent backups save up, or none could ever afford a pack.
    let most = earned.max(daily).max(shape.pack_blocks.into());
    catalog.upkeep.credit = catalog.upkeep.credit.saturating_add(earned).min(most);
    let copied = drop_deep(catalog, shape.depth);
    catalog.upkeep.credit = catalog.upkeep.credit.saturating_sub(copied);
    drop_half_empty(catalog);
}

fn live(catalog: &mut Catalog) -> impl Iterator<Item = &mut Pack> {
    catalog.packs.iter_mut().filter(|pack| pack.dropped.is_none())
}

/// At least the blocks of data of the newest backup.
pub(crate) fn data(catalog: &Catalog) -> u64 {
    catalog.packs_of(catalog.last_number).map(|pack| u64::from(pack.shown)).sum()
}

/// What a recount has found of one pack. A job may hold a million of these.
#[derive(Default)]
struct Tally {
    data: u32,
    is_kept: bool,
    is_damaged: bool,
    is_archived: bool,
}

/// Once enough has changed, reads all indexes of the backup that has just been made. It does
/// without the packs that show nothing, or only holes that it can take over.
pub(crate) async fn recount(writer: &mut Writer, newest: &Backup) -> Result<(), Error> {
    let uncounted = writer.catalog.upkeep.uncounted;
    if uncounted == 0 || uncounted < data(&writer.catalog) * RECOUNT_PERCENT / 100 {
        return Ok(());
    }
    let packs = writer.catalog.packs_of(newest.number).collect();
    let mut merge = Merge::new(&writer.repository, writer.series, packs);
    let (mut block, mut tallies) = (0, BTreeMap::<_, Tally>::new());
    let mut holes = ShownHoles::new(&writer.catalog, newest.number);
    while block < newest.blocks() {
        let shown = merge.at(block).await?;
        let end = shown.end.min(newest.blocks());
        if let Some((pack, found)) = shown.by {
            let tally = tallies.entry(pack.id).or_default();
            tally.is_kept = tally.is_kept || holes.note(&pack, &found, block..end);
            match found {
                Found::Data(_) => tally.data += (end - block) as u32,
                Found::NoIndex(damage) => {
                    tally.is_damaged = true;
                    tally.is_archived = damage.problem == Problem::Archived;
                }
                Found::Hole | Found::Unreadable => {}
            }
        }
        block = end;
    }
    // A pack without an index only seems to hide all below it, and may be put back.
    let is_exact = tallies.values().all(|tally| !tally.is_damaged);
    for pack in live(&mut writer.catalog) {
        match tallies.get(&pack.id) {
            Some(tally) if tally.is_damaged => {
                (pack.is_damaged, pack.is_archived) = (true, tally.is_archived);
            }
            Some(tally) if is_exact => pack.shown = tally.data,
            None if is_exact => (pack.shown, pack.dropped) = (0, Some(newest.number)),
            _ => {}
        }
    }
    drop(tallies);
    writer.catalog.upkeep.uncounted = if is_exact { 0 } else { uncounted };
    if is_exact { holes.take_over(writer).await } else { Ok(()) }
}

/// The emptiest first, as far as the credit goes.
fn drop_half_empty(catalog: &mut Catalog) {
    let (next, mut credit) = (Some(catalog.next_number()), catalog.upkeep.credit);
    let mut packs: Vec<&mut Pack> =
        live(catalog).filter(|pack| pack.shown * 2 < pack.held).collect();
    packs.sort_by(|a, b| (a.shown * b.held).cmp(&(b.shown * a.held)));
    for pack in packs {
        let Some(left) = credit.checked_sub(pack.shown.into()) else { break };
        (credit, pack.dropped) = (left, next);
    }
    catalog.upkeep.credit = credit;
}

/// Where `depth` packs span one block, the quarter of them that shows least, whatever the credit.
/// Returns the blocks that this costs.
fn drop_deep(catalog: &mut Catalog, depth: usize) -> u64 {
    let (next, mut copied) = (Some(catalog.next_number()), 0);
    let mut packs: Vec<&mut Pack> = live(catalog).collect();
    packs.sort_by_key(|pack| pack.first);
    let mut spanning: Vec<&mut Pack> = Vec::new();
    for pack in packs {
        spanning.retain(|other| other.end > pack.first);
        spanning.push(pack);
        if spanning.len() >= depth {
            spanning.sort_by_key(|pack| pack.shown);
            for pack in spanning.drain(..depth.div_ceil(4)) {
                pack.dropped = next;
                copied += u64::from(pack.shown);
            }
        }
    }
    copied
}
