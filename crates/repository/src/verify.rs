//! Reads every byte of a series, and says which backups the damage costs how many blocks. Changes
//! nothing.

use std::collections::{BTreeMap, BTreeSet};

use crate::catalog::{Backup, Pack};
use crate::error::{Damage, Error, Problem, split_damage};
use crate::limits::RANGE_BYTES_MAX;
use crate::merge::{Found, Merge};
use crate::names::{ObjectId, SeriesId};
use crate::pack::Opening;
use crate::repository::Repository;
use crate::series::{Newest, catalogs};

#[derive(Debug, Default)]
pub struct Report {
    /// Bytes of the packs that were read.
    pub bytes: u64,
    /// The first problem of each damaged object.
    pub damage: Vec<Damage>,
    /// The packs among those.
    pub packs: BTreeMap<ObjectId, Damage>,
    /// The catalogs among those, except withheld ones.
    pub catalogs: BTreeSet<ObjectId>,
    /// For each backup that a restore would not get whole, the blocks that it would lack.
    pub lost: BTreeMap<u32, u64>,
}

/// Checks the packs of one backup, or all packs and catalogs.
pub async fn verify(
    repository: &Repository,
    series: SeriesId,
    newest: &Newest,
    only: Option<u32>,
) -> Result<Report, Error> {
    let (mut report, mut bad_frames) = (Report::default(), BTreeSet::new());
    let catalog = &newest.catalog;
    if only.is_none() {
        let listed = repository.list_catalogs(series).await?;
        for id in catalogs(&listed) {
            match split_damage(repository.read_catalog(series, id).await)? {
                // A writer may have deleted it since it was listed.
                Err(damage) if damage.problem != Problem::Missing => {
                    report.catalogs.extend((!damage.problem.is_withheld()).then_some(id));
                    report.damage.push(damage);
                }
                _ => {}
            }
        }
        let copy = newest.copy().filter(|_| catalogs(&listed).next_back() == newest.id);
        report.damage.extend(copy.map(|id| Problem::Missing.of(&series.catalog(id))));
    }
    report.damage.extend(newest.lost().filter(|damage| !report.damage.contains(damage)).cloned());
    for pack in catalog.packs.iter().filter(|pack| only.is_none_or(|number| pack.is_in(number))) {
        report.bytes += u64::from(pack.bytes);
        if let Some(damage) = read_pack(repository, series, pack, &mut bad_frames).await? {
            report.packs.insert(pack.id, damage.clone());
            report.damage.push(damage);
        }
    }
    let asked = only.or(catalog.backups.last().map(|backup| backup.number)).unwrap_or(0);
    for backup in
        catalog.backups.iter().filter(|backup| only.is_none_or(|only| only == backup.number))
    {
        // Merging all packs for each of 5,000 backups would read each index 5,000 times.
        let is_wanted = |pack: &Pack| backup.number == asked || report.packs.contains_key(&pack.id);
        let mut lost = backup.unreadable;
        if backup.number == asked || !report.packs.is_empty() {
            let merge =
                Merge::new(repository, series, catalog.packs_over(backup.number, is_wanted));
            let (damaged, uncovered) = count_lost(merge, backup, &bad_frames).await?;
            lost += damaged + if backup.number == asked { uncovered } else { 0 };
        }
        report.lost.extend((lost > 0).then_some((backup.number, lost)));
    }
    Ok(report)
}

pub(crate) async fn read_pack(
    repository: &Repository,
    series: SeriesId,
    pack: &Pack,
    bad_frames: &mut BTreeSet<(ObjectId, usize)>,
) -> Result<Option<Damage>, Error> {
    let (name, end) = (series.pack(pack.id), u64::from(pack.bytes));
    // It begins inside the object, because stores refuse a range beyond the end.
    let last = repository.store.get(&name, end - 1..end + 1);
    let opened = Opening::begin(repository, series, *pack).finish(repository).await;
    let mut reader = match split_damage(opened)? {
        Ok(reader) => reader,
        Err(damage) => return Ok(Some(damage)),
    };
    let mut first = None;
    for frame in 0..reader.index.frames() {
        let read = reader.frame(&*repository.store, frame, RANGE_BYTES_MAX).await;
        if let Err(damage) = split_damage(read)? {
            bad_frames.insert((pack.id, frame));
            first.get_or_insert(damage);
        }
    }
    let is_too_long = last.await?.is_ok_and(|bytes| bytes.len() > 1);
    Ok(first.or(is_too_long.then(|| Problem::TooLong.of(&name))))
}

/// The blocks that damage costs, and those that none of the merged packs has.
async fn count_lost(
    mut merge: Merge,
    backup: &Backup,
    bad_frames: &BTreeSet<(ObjectId, usize)>,
) -> Result<(u64, u64), Error> {
    let (mut block, mut damaged, mut uncovered) = (0, 0, 0);
    while block < backup.blocks() {
        let shown = merge.at(block).await?;
        let mut count = shown.end.min(backup.blocks()) - block;
        match shown.by {
            None => uncovered += count,
            Some((_, Found::Hole | Found::Unreadable)) => {}
            Some((_, Found::NoIndex(_))) => damaged += count,
            Some((pack, Found::Data(data))) => {
                let (frame, within) = merge.frame_of(&pack, data);
                count = count.min(within.len() as u64);
                damaged += if bad_frames.contains(&(pack.id, frame)) { count } else { 0 };
            }
        }
        block += count;
    }
    Ok((damaged, uncovered))
}
