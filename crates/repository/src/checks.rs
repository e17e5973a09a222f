//! Checks a series a little at a time, so that all of it is checked once in a period.
//!
//! Packs are read to find damage. The newest backup is compared with its source to find a change
//! that was not reported, which every later backup would lack (hazard **missed-change**).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use futures_util::{StreamExt, TryStreamExt, stream};

use crate::backup::Source;
use crate::catalog::{Backup, Checks, Pack};
use crate::error::{Damage, Error};
use crate::reader::Reader;
use crate::store::random;
use crate::verify::read_pack;
use crate::writer::Writer;

/// Packs of the newest backup that each check tries to read: all of 4 GiB, and a sample of more.
const PROBES_MAX: usize = 64;

const PROBES_AT_ONCE: usize = 16;

/// Finds the packs of the newest backup that the store lists but does not return, and marks them.
/// A policy or an encryption key affects many packs, so all are tried if one of a sample fails.
pub async fn probe_packs(writer: &mut Writer) -> Result<(), Error> {
    let (repository, series, catalog) = (&writer.repository, writer.series, &writer.catalog);
    let packs = catalog.packs_of(catalog.last_number).filter(|pack| !pack.is_damaged);
    let step = packs.clone().count().div_ceil(PROBES_MAX).max(1);
    let first = usize::from_le_bytes(random(&*repository.system)) % step;
    let probe = async |pack: &Pack| {
        let name = series.pack(pack.id);
        let problem = repository.store.get(&name, 0..1).await?.err();
        Ok::<_, Error>(problem.map(|problem| (pack.id, problem.of(&name))))
    };
    let probe_every = async |first, step| {
        let probes = stream::iter(packs.clone().skip(first).step_by(step)).map(probe);
        let failed = probes.buffered(PROBES_AT_ONCE).try_filter_map(async |found| Ok(found));
        failed.try_collect::<BTreeMap<_, _>>().await
    };
    let mut failed = probe_every(first, step).await?;
    if step > 1 && !failed.is_empty() {
        failed = probe_every(0, 1).await?;
    }
    drop(packs);
    writer.mark_damaged(&failed);
    Ok(())
}

/// Begins the first period now. A wrong clock or a long pause costs at most one whole check.
fn checks(writer: &mut Writer, period_ms: u64) -> (&mut Checks, u64) {
    let now_ms = writer.repository.system.now_ms();
    let first = Checks { packs_ms: now_ms, blocks_ms: now_ms, ..Checks::default() };
    let checks = writer.catalog.upkeep.checks.get_or_insert(first);
    for time_ms in [&mut checks.packs_ms, &mut checks.blocks_ms] {
        *time_ms = (*time_ms).clamp(now_ms.saturating_sub(period_ms), now_ms);
    }
    (checks, now_ms)
}

/// `part` of `whole`, applied to `amount`.
fn share(amount: u64, part: u64, whole: u64) -> u64 {
    (u128::from(amount) * u128::from(part) / u128::from(whole.max(1))) as u64
}

/// Reads the packs whose turn it is, and marks those that are damaged. `before` is told the bytes
/// of each, and may delay it.
pub async fn read_packs(
    writer: &mut Writer,
    period_ms: u64,
    before: impl AsyncFn(u64),
) -> Result<Vec<Damage>, Error> {
    let (&mut mut done, now_ms) = checks(writer, period_ms);
    let (packs, mut found) = (&mut writer.catalog.packs, Vec::new());
    let all_bytes = packs.iter().map(|pack| u64::from(pack.bytes)).sum();
    let next = (done.pack_added, done.pack_first);
    let first = packs.partition_point(|pack| (pack.added, pack.first) < next);
    for at in (first..packs.len()).chain(0..first) {
        let pack = &mut packs[at];
        let due_ms = done.packs_ms + share(period_ms, pack.bytes.into(), all_bytes);
        if due_ms > now_ms {
            break;
        }
        before(pack.bytes.into()).await;
        let damage =
            read_pack(&writer.repository, writer.series, pack, &mut BTreeSet::new()).await?;
        pack.note(damage.as_ref().map(|damage| &damage.problem));
        found.extend(damage);
        (done.packs_ms, done.pack_added, done.pack_first) = (due_ms, pack.added, pack.end);
    }
    writer.catalog.upkeep.checks = Some(done);
    Ok(found)
}

/// What [`compare`] has found. After any but the first, the backup must be made again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Compared {
    Same,
    /// A pack is damaged, and is marked.
    Damaged(Damage),
    /// This block differs. All backups are marked, and the next one copies everything.
    Differs(u64),
}

/// Compares those blocks of a backup whose turn it is with what it was made from. It asks the
/// source for no changes.
pub async fn compare(
    writer: &mut Writer,
    backup: &Backup,
    period_ms: u64,
    source: &mut impl Source,
) -> Result<Compared, Error> {
    let (checks, now_ms) = checks(writer, period_ms);
    let start = if checks.block < backup.blocks() { checks.block } else { 0 };
    let due = share(backup.blocks(), now_ms - checks.blocks_ms, period_ms);
    let blocks = start..backup.blocks().min(start + due);
    checks.blocks_ms += share(period_ms, blocks.end - start, backup.blocks());
    checks.block = blocks.end;
    let mut reader = Reader::new(&writer.repository, writer.series, &writer.catalog, backup.number);
    if let Some(block) = first_difference(&mut reader, source, blocks).await? {
        writer.mark_doubted();
        return Ok(Compared::Differs(block));
    }
    writer.mark_damaged(reader.damaged());
    Ok(reader.damaged().values().next().cloned().map_or(Compared::Same, Compared::Damaged))
}

async fn first_difference(
    reader: &mut Reader,
    source: &mut impl Source,
    Range { start: mut block, end }: Range<u64>,
) -> Result<Option<u64>, Error> {
    source.expect(block..end);
    while block < end {
        let mut right = source.read(block..end).await?;
        let end = block + right.blocks();
        while block < end {
            let stored = reader.read(block..end).await?;
            if let Some(nth) = stored.first_difference(&right.split_to(stored.blocks())) {
                return Ok(Some(block + nth));
            }
            block += stored.blocks();
        }
    }
    Ok(None)
}
