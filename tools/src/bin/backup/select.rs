//! Which backups a word such as `db@latest` names.

use std::fmt;
use std::ops::Range;
use std::str::FromStr;

use ballast_repository::limits::DAY_MS;
use ballast_repository::{Backup, Catalog};
use chrono::{DateTime, NaiveDate, NaiveDateTime};

use crate::output::Failure;

/// `NAME`, or `NAME@WHICH`.
#[derive(Clone, Debug)]
pub struct Selector {
    pub name: String,
    pub which: Option<Which>,
    text: String,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Which {
    /// The newest that is not deleted.
    Latest,
    All,
    Unfinished,
    Number(u32),
    /// Within the day, minute or second that was written, in milliseconds since 1970.
    Time(Range<i64>),
}

impl FromStr for Selector {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (name, which) = text.split_once('@').map_or((text, None), |(a, b)| (a, Some(b)));
        let which = which.map(|which| match which {
            "latest" => Ok(Which::Latest),
            "all" => Ok(Which::All),
            "unfinished" => Ok(Which::Unfinished),
            _ => which.parse().map(Which::Number).ok().or_else(|| period(which).map(Which::Time)).ok_or(
                "after the @ write latest, a backup's number, or a time in UTC such as 2026-12-01, \
                 2026-12-01T02:00Z or 2026-12-01T02:00:07Z",
            ),
        });
        Ok(Self { name: name.to_owned(), which: which.transpose()?, text: text.to_owned() })
    }
}

impl fmt::Display for Selector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// Takes a time as `list` shows it, too, and one with an offset.
fn period(text: &str) -> Option<Range<i64>> {
    let text = text.trim_end_matches(" UTC").trim_end_matches('Z').replace(' ', "T");
    if let Ok(day) = NaiveDate::parse_from_str(&text, "%F") {
        let start = day.and_hms_opt(0, 0, 0)?.and_utc().timestamp_millis();
        return Some(start..start + DAY_MS as i64);
    }
    [("%FT%T", 1_000), ("%FT%R", 60_000)].into_iter().find_map(|(format, length)| {
        let in_utc = NaiveDateTime::parse_from_str(&text, format).map(|it| it.and_utc().into());
        let time = in_utc.or_else(|_| DateTime::parse_from_str(&text, &format!("{format}%:z")));
        time.ok().map(|it| it.timestamp_millis()).map(|start| start..start + length)
    })
}

impl Selector {
    /// Those that it names among the backups that `is_meant` allows, oldest first. At least one.
    pub fn several<'a>(
        &self,
        catalog: &'a Catalog,
        is_meant: impl Fn(&Backup) -> bool,
    ) -> Result<Vec<&'a Backup>, Failure> {
        let latest = catalog.backups.iter().rfind(|it| it.deleted_ms.is_none());
        let is_named = |backup: &&Backup| match &self.which {
            None | Some(Which::Unfinished) => false,
            Some(Which::Latest) => Some(*backup) == latest,
            Some(Which::All) => true,
            Some(Which::Number(number)) => backup.number == *number,
            Some(Which::Time(period)) => period.contains(&(backup.time_ms as i64)),
        };
        let (named, others): (Vec<_>, Vec<_>) =
            catalog.backups.iter().filter(is_named).partition(|it| is_meant(it));
        let name = &self.name;
        let problem = match (&named[..], &others[..]) {
            _ if self.which.is_none() => {
                format!("say which backup, as in {name}@latest or {name}@1")
            }
            ([first, .., last], _) if self.which != Some(Which::All) => format!(
                "{self} fits {} backups: choose by number, from {name}@{} to {name}@{}",
                named.len(),
                first.number,
                last.number
            ),
            ([], [.., other]) if other.deleted_ms.is_none() => format!("{self} is not deleted"),
            ([], [.., other]) => format!(
                "{self} is deleted: `ballast-backup undelete {name}@{}` brings it back",
                other.number
            ),
            ([], []) => format!("there is no backup {self}: see `ballast-backup list {name}`"),
            _ => return Ok(named),
        };
        Err(problem.into())
    }

    /// The one that it names, which is not deleted.
    pub fn one<'a>(&self, catalog: &'a Catalog) -> Result<&'a Backup, Failure> {
        match self.several(catalog, |it| it.deleted_ms.is_none())?[..] {
            [backup] => Ok(backup),
            _ => Err(format!("{self} names several: say which, as in {}@latest", self.name).into()),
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
