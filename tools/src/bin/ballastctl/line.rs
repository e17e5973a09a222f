//! The line that shows the progress of a long command.

use std::io::{self, IsTerminal, Write};

/// A line on standard error, if that is a terminal. It is cleared when dropped.
pub struct Line(bool);

impl Line {
    pub fn new() -> Self {
        Self(io::stderr().is_terminal())
    }

    pub fn show(&self, text: &str) {
        if self.0 {
            // The work goes on even if its progress can't be shown.
            let _ = write!(io::stderr(), "\r\x1b[K{text}");
        }
    }
}

impl Drop for Line {
    fn drop(&mut self) {
        self.show("");
    }
}
