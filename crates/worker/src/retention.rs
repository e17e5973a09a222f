//! Which backups a schedule no longer keeps. Deletes nothing itself.
//!
//! A backup of a group is good only while all of the group can be restored. The catalogs of the
//! other volumes say that, whoever has deleted a backup there or found it damaged.

use std::collections::BTreeSet;

use ballast_repository::{Backup, Catalog, SeriesId, State};

use crate::attempt::{Attempt, id_of};
use crate::error::Stop;
use crate::world::Purpose;

/// The schedule's backups in a catalog, oldest first.
fn of_schedule<'a>(catalog: &'a Catalog, schedule: &str) -> Vec<(&'a Backup, State)> {
    let is_its =
        |backup: &Backup| backup.origin.as_ref().is_some_and(|origin| origin.schedule == schedule);
    catalog.states().filter(|(backup, _)| is_its(backup)).collect()
}

/// Those of `times_ms` for which another volume of the group has no whole backup.
async fn incomplete(
    attempt: &Attempt<'_>,
    schedule: &str,
    times_ms: &[u64],
) -> Result<BTreeSet<u64>, Stop> {
    let (gaps, mut incomplete) = (&attempt.assignment.gaps, BTreeSet::new());
    incomplete.extend(times_ms.iter().filter(|time| gaps.iter().any(|gap| gap.has(**time))));
    if attempt.assignment.others.is_empty() {
        return Ok(incomplete);
    }
    let repository = attempt.open(Purpose::Read).await?;
    for series in &attempt.assignment.others {
        let newest = repository.newest_listed(SeriesId(series.uuid())).await?;
        let all = of_schedule(&newest.catalog, schedule);
        // It may have joined later. To count the groups before its first does no harm if it has
        // not: they can only displace older ones, which lack it too.
        let Some(first_ms) = all.iter().map(|(backup, _)| backup.time_ms).min() else { continue };
        let whole = all.iter().filter(|(_, state)| *state == State::Stored);
        let whole = BTreeSet::from_iter(whole.map(|(backup, _)| backup.time_ms));
        incomplete
            .extend(times_ms.iter().filter(|time| **time >= first_ms && !whole.contains(*time)));
    }
    Ok(incomplete)
}

/// The numbers of the schedule's backups that it no longer keeps, also once it has a good one more
/// of the time `next_ms`. One whose group lacks a backup counts as a bad one.
pub(crate) async fn expired(
    attempt: &Attempt<'_>,
    catalog: &Catalog,
    schedule: &str,
    next_ms: Option<u64>,
) -> Result<Vec<u32>, Stop> {
    let assignment = &attempt.assignment;
    let Some(keep) = assignment.keep else { return Ok(Vec::new()) };
    let mut all = of_schedule(catalog, schedule);
    all.retain(|(_, state)| *state != State::Deleted);
    let times_ms = Vec::from_iter(all.iter().map(|(backup, _)| backup.time_ms));
    let incomplete = incomplete(attempt, schedule, &times_ms).await?;
    let is_good =
        |backup: &Backup, state| state == State::Stored && !incomplete.contains(&backup.time_ms);
    let times = all.iter().map(|(backup, state)| (backup.time_ms, is_good(backup, *state)));
    let times = Vec::from_iter(times.chain(next_ms.map(|time| (time, true))));
    let expired = keep.expired_of_mixed(&assignment.zone, &times).into_iter();
    let expired = expired.filter_map(|nth| all.get(nth)).map(|(backup, _)| *backup);
    Ok(expired
        .filter(|backup| !assignment.in_use.contains(&id_of(backup)))
        .map(|backup| backup.number)
        .collect())
}
