//! Why an attempt at a job has ended early, and whether another may succeed.

use ballast_cluster::backups::CheckWork;
use ballast_repository::Error;

use crate::world::CallError;

/// The check that follows damage which a reader has found.
pub(crate) const VERIFY: CheckWork = CheckWork { is_whole: true, doubts: false };

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Stop {
    /// The job has ended, or is another worker's.
    Over,
    /// The job waits, and shows these words.
    Later(String),
    /// The job fails with these words.
    Never(String),
    /// So does a restore, whose series needs this check.
    Found(String, CheckWork),
    /// So does a job that has found the series' catalogs lost.
    Lost(String),
    /// So does a backup whose series has another owner.
    TakenOver(String),
}

impl From<CallError> for Stop {
    fn from(error: CallError) -> Self {
        match error {
            CallError::Unanswered(text) | CallError::Refused(text) => Self::Later(text),
            CallError::Impossible(text) => Self::Never(text),
        }
    }
}

impl From<Error> for Stop {
    fn from(error: Error) -> Self {
        match error {
            Error::Store(_)
            | Error::Damaged(_)
            | Error::Source(_)
            | Error::Forgetful(_)
            | Error::CatalogWithheld(_)
            | Error::NewerCatalog(_) => Self::Later(error.to_string()),
            // The error's own advice is for a command.
            Error::Superseded => Self::Later(
                "a command or another worker changed these backups at the same time; the job \
                 retries automatically"
                    .to_owned(),
            ),
            Error::CatalogLost(_) | Error::NoCatalog(_) => Self::Lost(format!(
                "{error}. If the store was emptied or restored to an earlier state, back up with \
                 --new-series"
            )),
            Error::OtherOwner(_) => Self::TakenOver(error.to_string()),
            _ => Self::Never(error.to_string()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn a_job_that_has_lost_its_series_asks_nobody_to_run_it_again() {
        assert_matches!(Error::Superseded.into(), Stop::Later(text) if text.contains("retries"));
    }
}
