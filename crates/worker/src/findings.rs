//! What a writer has freed and found, for users and for the cluster.

use ballast_block::show::{show_seconds, show_size};
use ballast_cluster::backups::Found;
use ballast_repository::limits::DAY_MS;
use ballast_repository::{Deferred, Finished, State};

use crate::attempt::Attempt;

/// How the space that is left gets freed, as the ends of two sentences.
#[derive(Clone, Copy, Debug)]
pub struct Phrases<'a> {
    /// Follows "The space is not freed yet."
    pub retry: &'a str,
    /// Follows the time after which more is freed.
    pub by: &'a str,
}

/// Names some backups of a series.
pub fn show_backups(name: &str, numbers: &[u32]) -> String {
    match numbers {
        [number] => format!("{name}@{number}"),
        _ => format!("{} backups of {name}", numbers.len()),
    }
}

/// Says which backups a delete has hit, and what has become of their space.
pub fn deleted(name: &str, numbers: &[u32], finished: &Finished, phrases: Phrases<'_>) -> String {
    let Finished { catalog, freed_bytes, deferred, .. } = finished;
    let stays = catalog.backups.iter().any(|backup| numbers.contains(&backup.number));
    let undo = if stays { " `undelete` can undo this for a day." } else { "" };
    let is_shared = *freed_bytes == 0 && *deferred == Deferred::default();
    let shared = if is_shared && !catalog.packs.is_empty() {
        " The remaining backups use the same packs."
    } else {
        ""
    };
    let (which, space) = (show_backups(name, numbers), freed(name, finished, phrases));
    format!("Deleted {which}.{undo} {space}{shared}")
}

/// Says how much a writer has freed, and how much will be freed when.
pub fn freed(name: &str, finished: &Finished, Phrases { retry, by }: Phrases<'_>) -> String {
    let Finished { freed_bytes, not_freed, keeps_versions, deferred, .. } = finished;
    let (Deferred { bytes, after_ms, base_bytes }, size) = (deferred, show_size(*freed_bytes));
    let now = match not_freed {
        Some(_) => format!("The space is not freed yet. {retry}."),
        None if *keeps_versions && *freed_bytes > 0 => format!(
            "The bucket keeps {size} as noncurrent versions, until a lifecycle rule removes them."
        ),
        None => format!("Freed {size}."),
    };
    let later = after_ms.map(|(_, last_ms)| {
        let effect = if *keeps_versions { "become noncurrent versions" } else { "be freed" };
        let (size, time) =
            (show_size(*bytes), show_seconds(last_ms.next_multiple_of(60_000) / 1000));
        format!("Another {size} will {effect} after {time}{by}.")
    });
    let base = (*base_bytes > 0).then(|| {
        format!(
            "Another {} stay until the next backup, which builds on the deleted one. `delete \
             {name}@{} --now` frees them, and the next backup then copies everything.",
            show_size(*base_bytes),
            finished.catalog.last_number
        )
    });
    Vec::from_iter([now].into_iter().chain(later).chain(base)).join(" ")
}

/// What the cluster is to know of the job's series.
pub(crate) fn found(attempt: &Attempt<'_>, finished: &Finished) -> Found {
    let job = attempt.job();
    let states = Vec::from_iter(finished.catalog.states());
    let good = states.iter().rfind(|(_, state)| *state == State::Stored);
    let bad = states.iter().filter(|(_, state)| !matches!(state, State::Stored | State::Deleted));
    let has = |wanted| states.iter().any(|(_, state)| *state == wanted);
    let series = format!("{}/{}", job.repository, job.series);
    let cause = match finished.missing_packs {
        count @ 1.. if has(State::Suspect) => format!(
            "packs are missing from the store ({count}). Find out what deletes objects there, and \
             run `ballastctl backup list {series}` to see which backups need those packs"
        ),
        _ if has(State::Archived) => format!(
            "their packs are archived. Restore the objects under {}, copy them to a storage class \
             that can be read immediately, and run `ballastctl backup verify {series}`. Or delete \
             the backups that `ballastctl backup list {series}` shows as archived",
            attempt.series().packs()
        ),
        _ => String::new(),
    };
    let retry_ms = finished.not_freed.as_ref().map(|_| DAY_MS);
    // Each visit interrupts the owner's backup, so another cluster's series gets only one.
    let is_own = attempt.is_of_this_cluster(&finished.catalog);
    let due_ms = finished.deferred.after_ms.map(|(first, last)| if is_own { first } else { last });
    Found {
        good_ms: good.map(|(backup, _)| backup.time_ms),
        damaged: bad.count() as u32,
        cause,
        frees_after_ms: due_ms.or(retry_ms),
    }
}
