//! Which backups a word such as `db@latest` names.

use std::ops::Range;
use std::pin::pin;
use std::str::FromStr;

use ballast_repository::limits::DAY_MS;
use ballast_repository::{Backup, Catalog, Damage, Error, Origin, Repository, SeriesId};
use derive_more::Display;
use futures_util::{StreamExt, stream};
use jiff::fmt::strtime;
use jiff::tz::Offset;
use thiserror::Error;
use uuid::Uuid;

use crate::limits::CATALOGS_AT_ONCE;

#[derive(Debug, Error)]
pub enum SelectError {
    /// It fits none, or too many. The text has the remedy.
    #[error("{0}")]
    Unknown(String),
    /// What it names is not known.
    #[error(
        "{0}, and may have listed a later backup. Restore the catalog, or select an older backup \
         by its number"
    )]
    CatalogLost(Damage),
    #[error(transparent)]
    Repository(#[from] Error),
}

/// How the user's commands are written, for remedies.
#[derive(Clone, Copy, Debug)]
pub struct Words<'a> {
    /// What comes before `list` and `undelete`.
    pub program: &'a str,
    /// What comes before a name, with a slash.
    pub repository: Option<&'a str>,
}

impl Words<'_> {
    fn whole(&self, name: &str) -> String {
        self.repository.map_or_else(|| name.to_owned(), |repository| format!("{repository}/{name}"))
    }
}

/// `NAME`, or `NAME@WHICH`.
#[derive(Clone, Debug, Display)]
#[display("{text}")]
pub struct Selector {
    /// Of a volume, its claim or an image, or a series' id.
    pub name: String,
    /// What follows the `@`.
    pub which: Option<Which>,
    text: String,
}

/// Some backups of a series.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Which {
    /// The newest that is not deleted.
    Latest,
    All,
    /// Those that schedules of another cluster have made, which no schedule here deletes.
    Foreign,
    /// What a failed one has left.
    Unfinished,
    Number(u32),
    /// The one of the snapshot with this id.
    Snapshot(Uuid),
    /// Within the day, minute or second that was written, in milliseconds since 1970.
    Time(Range<i64>),
}

/// What a series is called in messages.
pub fn name_of(series: SeriesId, catalog: &Catalog) -> String {
    if catalog.name.is_empty() { series.to_string() } else { catalog.name.clone() }
}

/// The series that a command over several has left out, because reading them failed.
#[derive(Debug, Default)]
pub struct Unread {
    pub series: Vec<(SeriesId, Error)>,
}

impl Unread {
    /// Notes a failure that concerns one series. Returns the failure if the whole store is in
    /// trouble, because each further series would then take as long to fail.
    pub async fn add(
        &mut self,
        repository: &Repository,
        series: SeriesId,
        error: Error,
    ) -> Result<(), Error> {
        if matches!(error, Error::Store(_))
            && (self.store_errors().count() >= CATALOGS_AT_ONCE || repository.keys().await.is_err())
        {
            return Err(error);
        }
        self.series.push((series, error));
        Ok(())
    }

    fn store_errors(&self) -> impl Iterator<Item = &Error> {
        self.series.iter().map(|(_, error)| error).filter(|error| matches!(error, Error::Store(_)))
    }
}

/// Whether a series goes by `name`, and if so, whether the series has backups.
async fn fits(repository: &Repository, id: SeriesId, name: &str) -> Result<Option<bool>, Error> {
    // A volume's series has its name only in its catalog. An image's is found without one.
    if id == repository.series_of_images(name) {
        return Ok(Some(true));
    }
    let newest = repository.newest_listed(id).await?;
    if let Some(error) = newest.why_lost(id).filter(|_| newest.id.is_none()) {
        return Err(error);
    }
    let catalog = newest.catalog;
    let origin = catalog.backups.last().and_then(|backup| backup.origin.as_ref());
    let is_its = catalog.name == name
        || origin.is_some_and(|origin| origin.claim == name && !name.is_empty());
    Ok(is_its.then_some(!catalog.backups.is_empty()))
}

/// The series with this id, or all with this name. At least one. The series whose names are unknown
/// are added to `unread`.
pub async fn all_series(
    repository: &Repository,
    name: &str,
    words: Words<'_>,
    unread: &mut Unread,
) -> Result<Vec<SeriesId>, SelectError> {
    let all = repository.series().await?;
    if let Some(id) = Uuid::try_parse(name).ok().map(SeriesId).filter(|id| all.contains(id)) {
        return Ok(vec![id]);
    }
    let read = async |id| (id, fits(repository, id, name).await);
    let mut reads = pin!(stream::iter(all).map(read).buffer_unordered(CATALOGS_AT_ONCE));
    let mut found = Vec::new();
    while let Some((id, fit)) = reads.next().await {
        match fit {
            Ok(fit) => found.extend(fit.map(|has_backups| (id, has_backups))),
            Err(error) => unread.add(repository, id, error).await?,
        }
    }
    found.sort_unstable();
    if let Some(error) = unread.store_errors().next().filter(|_| found.is_empty()) {
        return Err(error.clone().into());
    }
    // A series stays when its backups are gone, and must not make the name ambiguous for ever.
    let has_backups = found.iter().any(|(_, has_backups)| *has_backups);
    match Vec::from_iter(
        found.iter().filter(|series| series.1 == has_backups).map(|series| series.0),
    ) {
        ids if ids.is_empty() => {
            let list = format!("{} list {}", words.program, words.repository.unwrap_or_default());
            // `ballastctl` prints names with their repository, and people copy them.
            let hint = if words.repository.is_none() && name.contains('/') {
                ". If the name begins with a repository, pass the repository with --repository \
                 instead"
            } else {
                ""
            };
            let unknown = unread.series.first().map_or_default(|(id, error)| {
                format!(". Series {id} may have that name, but cannot be read: {error}")
            });
            Err(SelectError::Unknown(format!(
                "no backup is called {name:?}: see `{}`{hint}{unknown}",
                list.trim_end()
            )))
        }
        ids => Ok(ids),
    }
}

/// The one series with this name or id.
pub async fn one_series(
    repository: &Repository,
    name: &str,
    words: Words<'_>,
    unread: &mut Unread,
) -> Result<SeriesId, SelectError> {
    match &all_series(repository, name, words, unread).await?[..] {
        [one] => Ok(*one),
        several => Err(SelectError::Unknown(format!(
            "several volumes were called {name:?} (see `{} list {}`). Instead of the name, use \
             one of {}",
            words.program,
            words.whole(name),
            Vec::from_iter(several.iter().map(ToString::to_string)).join(", ")
        ))),
    }
}

impl FromStr for Selector {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (name, which) = text.split_once('@').map_or((text, None), |(a, b)| (a, Some(b)));
        let which = which.map(|which| match which {
            "latest" => Ok(Which::Latest),
            "all" => Ok(Which::All),
            "foreign" => Ok(Which::Foreign),
            "unfinished" => Ok(Which::Unfinished),
            _ if let Ok(number) = which.parse() => Ok(Which::Number(number)),
            _ if let Ok(snapshot) = Uuid::try_parse(which) => Ok(Which::Snapshot(snapshot)),
            _ => period(which).map(Which::Time).ok_or(
                "after the @ write latest, a backup's number, or a time in UTC such as 2026-12-01, \
                 2026-12-01T02:00Z or 2026-12-01T02:00:07Z",
            ),
        });
        Ok(Self { name: name.to_owned(), which: which.transpose()?, text: text.to_owned() })
    }
}

/// Takes a time as `list` shows it, too, and one with an offset. In milliseconds since 1970.
pub fn period(text: &str) -> Option<Range<i64>> {
    let text = text.trim_end_matches(" UTC").trim_end_matches('Z').replace(' ', "T");
    let formats = [("%F", DAY_MS as i64), ("%FT%T", 1_000), ("%FT%R", 60_000)];
    formats.into_iter().find_map(|(format, length)| {
        let with_offset = |_| strtime::parse(format!("{format}%:z"), &text);
        let time = strtime::parse(format, &text).or_else(with_offset).ok()?;
        let offset = time.offset().unwrap_or(Offset::UTC);
        let start = offset.to_timestamp(time.to_datetime().ok()?).ok()?.as_millisecond();
        Some(start..start + length)
    })
}

impl Selector {
    /// Those that it names among the backups that `is_meant` allows, oldest first. At least one.
    pub fn several<'a>(
        &self,
        catalog: &'a Catalog,
        words: Words<'_>,
        is_meant: impl Fn(&Backup) -> bool,
    ) -> Result<Vec<&'a Backup>, SelectError> {
        let latest = catalog.backups.iter().rfind(|backup| backup.deleted_ms.is_none());
        let is_named = |backup: &&Backup| match &self.which {
            None | Some(Which::Unfinished) => false,
            Some(Which::Latest) => Some(*backup) == latest,
            Some(Which::All) => true,
            Some(Which::Foreign) => backup.origin.as_ref().is_some_and(Origin::is_foreign),
            Some(Which::Number(number)) => backup.number == *number,
            Some(Which::Snapshot(id)) => {
                backup.origin.as_ref().is_some_and(|origin| origin.snapshot == *id)
            }
            Some(Which::Time(period)) => period.contains(&(backup.time_ms as i64)),
        };
        let (named, others): (Vec<_>, Vec<_>) =
            catalog.backups.iter().filter(is_named).partition(|backup| is_meant(backup));
        let (name, program) = (words.whole(&self.name), words.program);
        let problem = match (&named[..], &others[..]) {
            _ if self.which.is_none() => {
                format!("specify a backup, as in {name}@latest or {name}@1")
            }
            ([first, .., last], _) if !matches!(self.which, Some(Which::All | Which::Foreign)) => {
                format!(
                    "{self} matches {} backups: choose by number, from {name}@{} to {name}@{}",
                    named.len(),
                    first.number,
                    last.number
                )
            }
            ([], [.., other]) if other.deleted_ms.is_none() => format!("{self} is not deleted"),
            ([], [.., other]) => format!(
                "{self} is deleted. To recover it, run `{program} undelete {name}@{}`",
                other.number
            ),
            ([], []) => {
                let earlier = self.last_before(catalog, &is_meant).map(|backup| backup.number);
                let hint = earlier
                    .map(|number| format!(". The last backup before that time is {name}@{number}"));
                let hint = hint.unwrap_or_default();
                format!("there is no backup {self}: see `{program} list {name}`{hint}")
            }
            _ => return Ok(named),
        };
        Err(SelectError::Unknown(problem))
    }

    /// What somebody is likely to want who gives a time at which no backup was made.
    fn last_before<'a>(
        &self,
        catalog: &'a Catalog,
        is_meant: impl Fn(&Backup) -> bool,
    ) -> Option<&'a Backup> {
        let Some(Which::Time(period)) = &self.which else { return None };
        let is_earlier =
            |backup: &&Backup| is_meant(backup) && (backup.time_ms as i64) < period.start;
        catalog.backups.iter().filter(is_earlier).max_by_key(|backup| backup.time_ms)
    }

    /// The one that it names, which is not deleted.
    pub fn one<'a>(
        &self,
        catalog: &'a Catalog,
        words: Words<'_>,
    ) -> Result<&'a Backup, SelectError> {
        match self.several(catalog, words, |backup| backup.deleted_ms.is_none())?[..] {
            [backup] => Ok(backup),
            _ => {
                let name = words.whole(&self.name);
                Err(SelectError::Unknown(format!(
                    "{self} matches several backups. Specify one, as in {name}@latest"
                )))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_means_as_long_as_its_last_part() {
        let day = 1_796_083_200_000;
        assert_eq!(period("2026-12-01"), Some(day..day + 86_400_000));
        let two = day + 7_200_000;
        for text in ["2026-12-01T02:00Z", "2026-12-01 02:00", "2026-12-01T03:00+01:00"] {
            assert_eq!(period(text), Some(two..two + 60_000), "{text}");
        }
        for text in ["2026-12-01T02:00:07Z", "2026-12-01 02:00:07 UTC"] {
            assert_eq!(period(text), Some(two + 7_000..two + 8_000), "{text}");
        }
        for text in ["", "yesterday", "2026-02-30", "01.12.2026", "2026-12-01T25:00"] {
            assert_eq!(period(text), None, "{text}");
        }
    }
}
