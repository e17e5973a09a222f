//! One call at a time for a volume, in this process.
//!
//! The specification lets a plugin answer a second one with ABORTED; the orchestrator tries again.
//! Between processes the cluster and the kernel decide.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use ballast_attach::host::locked;

use crate::error::CallError;

/// The volumes with a running call.
#[derive(Clone, Debug, Default)]
pub struct Locks(Arc<Mutex<BTreeSet<String>>>);

/// Lets the next call in when dropped.
#[derive(Debug)]
pub struct Held {
    locks: Locks,
    volume: String,
}

impl Locks {
    /// Takes the lock of a volume (its id, or the name it is to have).
    pub fn hold(&self, volume: &str) -> Result<Held, CallError> {
        let new = locked(&self.0).insert(volume.to_owned());
        match new {
            true => Ok(Held { locks: self.clone(), volume: volume.to_owned() }),
            false => Err(CallError::CallRunning(volume.to_owned())),
        }
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        locked(&self.locks.0).remove(&self.volume);
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn a_second_call_for_a_volume_is_turned_away_until_the_first_ends() {
        let locks = Locks::default();
        let held = locks.hold("a").unwrap();
        assert_matches!(locks.hold("a"), Err(CallError::CallRunning(volume)) if volume == "a");
        let _other = locks.hold("b").unwrap();
        drop(held);
        locks.hold("a").unwrap();
    }
}
