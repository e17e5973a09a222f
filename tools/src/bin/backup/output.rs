//! How a command ends, and what it prints. Results go to standard output, all else to standard
//! error.

use std::fmt::Display;
use std::io::{self, IsTerminal, Write};
use std::path::Path;
use std::time::{Duration, Instant};

use ballast_block::show::show_size;
use ballast_repository::Error;
use ballast_tools::table::printable;
use ballast_worker::select::SelectError;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Outcome {
    Whole,
    Damaged,
}

#[derive(Debug, thiserror::Error)]
pub enum Failure {
    /// It is shown behind the repository's URL.
    #[error(transparent)]
    Repository(Error),
    /// What was given can't be used; the text has the cause and the remedy.
    #[error("{0}")]
    Input(String),
}

impl Outcome {
    pub fn damaged_if(is_damaged: bool) -> Self {
        if is_damaged { Self::Damaged } else { Self::Whole }
    }
}

impl Failure {
    /// For `map_err`.
    pub fn at<E: Display>(path: &Path) -> impl Fn(E) -> Self {
        move |error| Self::Input(format!("{}: {error}", path.display()))
    }

    pub fn at_url(self, url: &str) -> Self {
        match self {
            Self::Repository(error) => Self::Input(format!("{url}: {error}")),
            other => other,
        }
    }
}

impl From<SelectError> for Failure {
    fn from(error: SelectError) -> Self {
        match error {
            SelectError::Unknown(text) => Self::Input(text),
            SelectError::CatalogLost(_) => Self::Input(error.to_string()),
            SelectError::Repository(error) => error.into(),
        }
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        match error {
            Error::Source(_) => Self::Input(error.to_string()),
            _ => Self::Repository(error),
        }
    }
}

impl From<String> for Failure {
    fn from(text: String) -> Self {
        Self::Input(text)
    }
}

/// Prints a result, and ends its line.
pub fn print(text: &str) -> Result<(), Failure> {
    match writeln!(io::stdout(), "{}", text.trim_end()) {
        // A reader such as `head` has seen enough.
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
            Err(format!("standard output: {error}").into())
        }
        _ => Ok(()),
    }
}

/// Prints a remark, over a line of progress if there is one.
pub fn say(text: &str) {
    let wipe = if io::stderr().is_terminal() { "\r\x1b[K" } else { "" };
    // Nothing is left to be done if standard error is closed.
    let _ = writeln!(io::stderr(), "{wipe}{text}");
}

pub fn warn(text: impl Display) {
    say(&format!("warning: {}", printable(&text.to_string())));
}

/// One line on a terminal that says how far a command is.
pub struct Progress {
    bytes: u64,
    /// `None` without a terminal.
    shown: Option<Instant>,
}

impl Progress {
    const EVERY: Duration = Duration::from_secs(1);

    pub fn up_to(bytes: u64) -> Self {
        Self { bytes, shown: io::stderr().is_terminal().then(Instant::now) }
    }

    pub fn at(&mut self, done: u64) {
        if self.shown.is_some_and(|shown| shown.elapsed() >= Self::EVERY) {
            self.shown = Some(Instant::now());
            let _ =
                write!(io::stderr(), "\r\x1b[K{} of {}", show_size(done), show_size(self.bytes));
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if self.shown.is_some() {
            let _ = write!(io::stderr(), "\r\x1b[K");
        }
    }
}
