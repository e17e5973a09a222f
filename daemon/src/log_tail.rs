//! Keeps the end of the log in memory, for support bundles.

use std::collections::VecDeque;
use std::io::{self, Write};
use std::sync::Mutex;

use crate::limits::LOG_TAIL_BYTES_MAX;

static TAIL: Mutex<VecDeque<u8>> = Mutex::new(VecDeque::new());

pub struct Tail;

impl Write for Tail {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut tail = TAIL.lock().expect("a panic ends the process");
        tail.extend(bytes);
        let surplus = tail.len().saturating_sub(LOG_TAIL_BYTES_MAX);
        tail.drain(..surplus);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// What was logged last. Its first line may be cut.
pub fn text() -> String {
    String::from_utf8_lossy(TAIL.lock().expect("a panic ends the process").make_contiguous()).into()
}
