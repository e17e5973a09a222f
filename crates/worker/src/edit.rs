//! Jobs that only change a catalog: they delete backups, bring them back, or mark damage.

use std::collections::BTreeSet;

use ballast_block::SnapshotId;
use ballast_block::show::show_size;
use ballast_cluster::backups::protocol::Assignment;
use ballast_cluster::backups::{CheckWork, Edit, EditWork, Finish, Found, Outcome};
use ballast_repository::{Backup, Damage, Writer, checks, verify};

use crate::attempt::{Attempt, find, id_of};
use crate::error::Stop;
use crate::findings::{Phrases, deleted, found};
use crate::world::Purpose;

pub(crate) async fn edit(attempt: &Attempt<'_>, work: &EditWork) -> Result<Finish, Stop> {
    let mut writer = attempt.writer(Purpose::Change).await?;
    let is_named = |backup: &&Backup| {
        backup
            .origin
            .as_ref()
            .is_some_and(|origin| work.snapshots.contains(&SnapshotId(origin.snapshot)))
    };
    let named = Vec::from_iter(writer.catalog().backups.iter().filter(is_named).map(id_of));
    let numbers = Vec::from_iter(work.backups.iter().chain(&named).map(|id| id.number));
    for id in work.backups.iter().chain(&named) {
        match (work.edit, find(writer.catalog(), *id).is_some()) {
            (Edit::Undelete, true) => writer.undelete(id.number)?,
            (Edit::Undelete, false) => {
                return Err(Stop::Never(format!(
                    "backup {} has been permanently deleted",
                    id.number
                )));
            }
            (edit, true) => writer.delete(id.number, edit == Edit::DeleteAtOnce)?,
            // An earlier attempt has done it.
            (_, false) => {}
        }
    }
    free_leftovers(attempt, &mut writer);
    // A user who deletes all backups of another cluster means that cluster's unfinished one too.
    let are_all_deleted = writer.catalog().backups.iter().all(|backup| backup.deleted_ms.is_some());
    if are_all_deleted && !work.backups.is_empty() {
        writer.discard_unfinished();
    }
    writer.survey().await?;
    let finished = attempt.commit(writer).await?;
    if work.edit != Edit::Undelete {
        let phrases = Phrases { retry: "The series' next job tries again", by: "" };
        let name = format!("{}/{}", attempt.job().repository, attempt.job().name);
        attempt.progress.borrow_mut().note = deleted(&name, &numbers, &finished, phrases);
    }
    Ok(Finish { found: Some(found(attempt, &finished)), ..attempt.done() })
}

/// Frees what no backup will need, if the series is this cluster's. A cluster runs the jobs of a
/// series one at a time, so whichever job has left an unfinished backup has ended.
fn free_leftovers(attempt: &Attempt<'_>, writer: &mut Writer) {
    match (attempt.is_of_this_cluster(writer.catalog()), attempt.assignment.is_orphan) {
        (true, true) => writer.abandon(),
        (true, false) => writer.discard_unfinished(),
        (false, _) => {}
    }
}

/// Tries a sample of the packs, and reads those whose turn it is, unless checks are off.
pub(crate) async fn check_a_little(
    attempt: &Attempt<'_>,
    writer: &mut Writer,
) -> Result<Vec<Damage>, Stop> {
    let Some(period) = attempt.settings().check else { return Ok(Vec::new()) };
    checks::probe_packs(writer).await?;
    let pace = async |bytes| attempt.pace(bytes).await;
    let found = checks::read_packs(writer, period.as_millis() as u64, pace).await?;
    found.iter().for_each(|damage| attempt.log(&format!("found that {damage}")));
    Ok(found)
}

pub(crate) async fn check(attempt: &Attempt<'_>, work: &CheckWork) -> Result<Finish, Stop> {
    let is_orphan = attempt.assignment.is_orphan;
    if work.is_whole {
        let (verified, damage) = verify_all(attempt).await?;
        return Ok(verdict(attempt, verified, &damage));
    }
    if has_no_work(attempt).await? {
        return Ok(Finish { is_series_over: is_orphan, ..attempt.done() });
    }
    let mut writer = attempt.writer(Purpose::Check).await?;
    if work.doubts {
        writer.mark_doubted();
    }
    free_leftovers(attempt, &mut writer);
    writer.survey().await?;
    let damage = check_a_little(attempt, &mut writer).await?;
    let finished = attempt.commit(writer).await?;
    let (catalog, found) = (&finished.catalog, found(attempt, &finished));
    let is_empty = catalog.backups.is_empty() && found.frees_after_ms.is_none();
    let is_series_over = is_orphan && (is_empty || catalog.owner != attempt.owner());
    Ok(Finish { is_series_over, ..verdict(attempt, Some(found), &damage) })
}

fn verdict(attempt: &Attempt<'_>, found: Option<Found>, damage: &[Damage]) -> Finish {
    let problem = match (damage, found.as_ref().map_or(0, |found| found.damaged)) {
        ([], 0) => return Finish { found, ..attempt.done() },
        ([], count) => format!("{count} of the backups may be incomplete"),
        ([one], _) => one.to_string(),
        ([first, more @ ..], _) => format!("{first}, and {} more objects are damaged", more.len()),
    };
    let problem = format!("{problem}: see docs/guide/backups.md#troubleshooting");
    Finish { found, ..attempt.end(Outcome::Damaged, problem) }
}

/// Whether the series was never begun, or is another owner's and has nothing to be freed. A claim
/// would begin the series, or interrupt the other owner's backups.
async fn has_no_work(attempt: &Attempt<'_>) -> Result<bool, Stop> {
    let Assignment { is_orphan, found: before, last, .. } = &attempt.assignment;
    if last.is_some() {
        return Ok(false);
    }
    let series = attempt.series();
    let newest = attempt.open(Purpose::Read).await?.newest_catalog(series).await?;
    match newest.id {
        _ if newest.lost().is_some() => Ok(false),
        // A series keeps its last catalog even after its last backup is deleted.
        None if before.good_ms.is_some() || before.damaged > 0 => Err(Stop::Lost(format!(
            "all objects under series/{series} are missing from the store. Find out what has \
             deleted them, and restore them from a copy or from old versions. To do without these \
             backups, run `ballastctl backup delete {}/{series}@all`",
            attempt.job().repository
        ))),
        None => Ok(true),
        Some(_) => Ok(*is_orphan
            && newest.catalog.owner != attempt.owner()
            && before.frees_after_ms.is_none()),
    }
}

/// Reads before it claims, so that the series' owner can go on meanwhile.
async fn verify_all(attempt: &Attempt<'_>) -> Result<(Option<Found>, Vec<Damage>), Stop> {
    let (repository, series) = (attempt.open(Purpose::Read).await?, attempt.series());
    let newest = repository.newest_catalog(series).await?;
    let report = verify(&repository, series, &newest, None).await?;
    let harmed = Vec::from_iter(report.lost.keys().map(|number| format!("@{number}"))).join(", ");
    let harmed = if harmed.is_empty() { harmed } else { format!("; incomplete: {harmed}") };
    attempt.progress.borrow_mut().note = format!("read {}{harmed}", show_size(report.bytes));
    if attempt.settings().is_read_only {
        return Ok((None, report.damage));
    }
    let read = newest.catalog.packs.iter().map(|pack| pack.id);
    let whole: BTreeSet<_> = read.filter(|id| !report.packs.contains_key(id)).collect();
    drop(newest);
    let mut writer = attempt.writer(Purpose::Change).await?;
    writer.mark_verified(&report, &whole);
    Ok((Some(found(attempt, &attempt.commit(writer).await?)), report.damage))
}
