//! A backup job: check, copy, compare, retention, commit.
//!
//! The cluster hears of a backup only once its catalog is committed.

use std::collections::BTreeSet;
use std::time::Duration;

use ballast_block::geometry::BLOCK_SIZE_U64;
use ballast_block::show::show_size;
use ballast_cluster::SnapshotContent;
use ballast_cluster::backups::calendar::time_zone;
use ballast_cluster::backups::protocol::{Assignment, Cut};
use ballast_cluster::backups::{BackupWork, Finish, Outcome};
use ballast_repository::checks::{self, Compared};
use ballast_repository::{Backup, Catalog, Origin, Request, SeriesId, State, Writer, back_up};

use crate::attempt::{Attempt, find, generation, id_of};
use crate::edit::check_a_little;
use crate::error::Stop;
use crate::findings;
use crate::give_way::Patience;
use crate::source::{self, Snapshot};
use crate::world::Purpose;

pub(crate) async fn run(attempt: &Attempt<'_>, work: &BackupWork) -> Result<Finish, Stop> {
    let cut = attempt.assignment.cut.as_ref().ok_or_else(source::garbled)?;
    let Assignment { keep, zone, .. } = &attempt.assignment;
    if keep.is_some() && time_zone(zone).is_none() {
        return Err(Stop::Later(format!(
            "cannot determine which backups have expired: the worker's machine lacks the time \
             zone {zone}. Install or update the package tzdata there, and restart the worker"
        )));
    }
    let mut writer = attempt.writer(Purpose::Add).await?;
    let request = request(attempt, work, cut);
    let is_own = |backup: &&Backup| backup.deleted_ms.is_none() && backup.origin == request.origin;
    // The last worker may have committed it, and ended before it could say so.
    let backup = match writer.catalog().backups.last().filter(is_own) {
        Some(backup) => backup.clone(),
        None => make(attempt, work, &mut writer, request).await?,
    };
    let is_whole = writer.catalog().states().any(|listed| listed == (&backup, State::Stored));
    if is_whole {
        for number in expired(attempt, writer.catalog(), &work.schedule, None).await? {
            writer.delete(number, false)?;
        }
    }
    writer.set_final(work.is_final && is_whole);
    let found = findings::found(attempt, &attempt.commit(writer).await?);
    {
        let progress = &mut *attempt.progress.borrow_mut();
        (progress.position, progress.blocks) = (backup.blocks(), backup.blocks());
        progress.lost = backup.unreadable;
    }
    let mut finish = match backup.unreadable {
        _ if is_whole => attempt.done(),
        0 => attempt.end(
            Outcome::Damaged,
            "the backup has a damaged pack. Run the backup again".to_owned(),
        ),
        blocks => {
            let size = show_size(blocks * BLOCK_SIZE_U64);
            let problem = format!(
                "the backup is incomplete: {size} of the volume is unreadable on every reachable \
                 replica. See `ballastctl volume verify`"
            );
            attempt.end(Outcome::Damaged, problem)
        }
    };
    (finish.end.backup, finish.found) = (Some(id_of(&backup)), Some(found));
    Ok(finish)
}

fn request(attempt: &Attempt<'_>, work: &BackupWork, cut: &Cut) -> Request {
    let job = attempt.job();
    let origin = Origin {
        job: job.id.uuid(),
        snapshot: work.snapshot.unwrap_or_default().0,
        content: match &cut.content {
            SnapshotContent::Blank => None,
            SnapshotContent::Raw => Some(String::new()),
            SnapshotContent::Filesystem(fs_type) => Some(fs_type.clone()),
        },
        is_encrypted: cut.is_encrypted,
        schedule: work.schedule.clone(),
        claim: cut.claim.clone(),
    };
    Request {
        job: origin.job,
        name: job.name.clone(),
        time_ms: cut.time_ms,
        size: cut.size_bytes,
        since: None,
        shape: attempt.settings().shape,
        origin: Some(origin),
    }
}

async fn make(
    attempt: &Attempt<'_>,
    work: &BackupWork,
    writer: &mut Writer,
    request: Request,
) -> Result<Backup, Stop> {
    let last_ms = writer.catalog().backups.last().map(|backup| backup.time_ms);
    // A series that this job has begun to add to was checked then.
    if writer.catalog().unfinished.as_ref().is_none_or(|begun| begun.job != request.job) {
        check_a_little(attempt, writer).await?;
    }
    // Retention must not give an old backup up for one that lacks a pack.
    let to_go = expired(attempt, writer.catalog(), &work.schedule, Some(request.time_ms)).await?;
    writer.find_missing_packs(to_go.into_iter().min()).await?;
    let since_last =
        last_ms.map(|last_ms| Duration::from_millis(request.time_ms.saturating_sub(last_ms)));
    let patience = Patience::of(attempt.settings().give_way, since_last, work.is_final);
    let backup = copy(attempt, writer, request.clone(), patience).await?;
    let Some(period) = attempt.settings().check.filter(|_| last_ms.is_some()) else {
        return Ok(backup);
    };
    let mut snapshot = Snapshot::new(attempt, false, patience);
    let compared = checks::compare(writer, &backup, period.as_millis() as u64, &mut snapshot).await;
    let note = match compared.map_err(|error| snapshot.explain(error))? {
        Compared::Same => return Ok(backup),
        Compared::Damaged(damage) => format!("{damage}, so its blocks are copied again"),
        Compared::Differs(block) => format!(
            "the backups differed from the volume at byte {}. This is a bug in Ballast: please \
             report it. The whole volume is copied again, and the older backups are marked as \
             doubted",
            block * BLOCK_SIZE_U64
        ),
    };
    drop(snapshot);
    attempt.log(&format!("found that {note}"));
    attempt.progress.borrow_mut().note = note;
    writer.delete(backup.number, true)?;
    copy(attempt, writer, request, patience).await
}

async fn copy(
    attempt: &Attempt<'_>,
    writer: &mut Writer,
    mut request: Request,
    patience: Patience,
) -> Result<Backup, Stop> {
    let (catalog, mut snapshot) = (writer.catalog(), Snapshot::new(attempt, true, patience));
    let last = attempt.assignment.last;
    if last.is_some() {
        snapshot.first_changes = source::changes(attempt, 0, true).await?;
    }
    let why_all = match last {
        _ if catalog.backups.is_empty() => None,
        None => Some("the cluster has no record of the volume's last backup"),
        Some(last) if find(catalog, last).is_none() => {
            Some("the volume's last backup is missing from the repository")
        }
        Some(_) if snapshot.first_changes.is_none() => {
            Some("the volume has no record of the changed blocks")
        }
        Some(_) => None,
    };
    if let Some(why) = why_all {
        attempt.progress.borrow_mut().note = format!("everything is copied, because {why}");
    }
    request.since = last.filter(|_| snapshot.first_changes.is_some()).map(generation);
    let begun = catalog.unfinished.as_ref().filter(|begun| begun.job == request.job);
    attempt.begin_at(begun.map_or(0, |begun| begun.position), request.size / BLOCK_SIZE_U64);
    let made = back_up(writer, &request, &mut snapshot).await;
    made.map_err(|error| snapshot.explain(error))
}

/// The schedule's backups in a catalog, oldest first.
fn of_schedule<'a>(catalog: &'a Catalog, schedule: &str) -> Vec<(&'a Backup, State)> {
    let is_its =
        |backup: &Backup| backup.origin.as_ref().is_some_and(|origin| origin.schedule == schedule);
    catalog.states().filter(|(backup, _)| is_its(backup)).collect()
}

/// Those of `times_ms` for which another volume of the group has no whole backup.
///
/// A backup of a group is good only while all of the group can be restored. The catalogs of the
/// other volumes say that, whoever has deleted a backup there or found it damaged. `None` if one of
/// those catalogs cannot be read, which that volume's own job reports.
async fn incomplete(
    attempt: &Attempt<'_>,
    schedule: &str,
    times_ms: &[u64],
) -> Result<Option<BTreeSet<u64>>, Stop> {
    let (gaps, mut incomplete) = (&attempt.assignment.gaps, BTreeSet::new());
    incomplete.extend(times_ms.iter().filter(|time| gaps.iter().any(|gap| gap.has(**time))));
    if attempt.assignment.others.is_empty() {
        return Ok(Some(incomplete));
    }
    let repository = attempt.open(Purpose::Read).await?;
    for series in &attempt.assignment.others {
        let newest = repository.newest_listed(SeriesId(series.uuid())).await;
        let Some(newest) = newest.ok().filter(|newest| newest.lost().is_none()) else {
            attempt.log(&format!("deletes no backups: the catalog of {series} cannot be read"));
            return Ok(None);
        };
        let all = of_schedule(&newest.catalog, schedule);
        // It may have joined later. To count the groups before its first does no harm if it has
        // not: they can only displace older ones, which lack it too.
        let Some(first_ms) = all.iter().map(|(backup, _)| backup.time_ms).min() else { continue };
        let whole = all.iter().filter(|(_, state)| *state == State::Stored);
        let whole = BTreeSet::from_iter(whole.map(|(backup, _)| backup.time_ms));
        incomplete
            .extend(times_ms.iter().filter(|time| **time >= first_ms && !whole.contains(*time)));
    }
    Ok(Some(incomplete))
}

/// The numbers of the schedule's backups that it no longer keeps, also once it has a good one more
/// of the time `next_ms`. One whose group lacks a backup counts as a bad one.
async fn expired(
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
    let Some(incomplete) = incomplete(attempt, schedule, &times_ms).await? else {
        return Ok(Vec::new());
    };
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
