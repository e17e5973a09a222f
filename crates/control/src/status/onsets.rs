//! When this process first saw each current status reason.

use std::collections::BTreeMap;
use std::sync::Mutex;

use ballast_api::v1 as api;

/// When each reason in the last status began, in wall-clock milliseconds, by code and object.
#[derive(Default)]
pub struct Onsets(Mutex<BTreeMap<(String, String), u64>>);

impl Onsets {
    /// Fills in `since_ms`, and drops reasons that have cleared.
    pub fn date(&self, status: &mut api::GetStatusResponse, now_ms: u64) {
        let mut onsets = self.0.lock().expect("a panic ends the process");
        let before = std::mem::take(&mut *onsets);
        for reason in status.reasons.iter_mut().chain(&mut status.notes) {
            let key = (reason.code.clone(), reason.object.clone());
            reason.since_ms = before.get(&key).copied().unwrap_or(now_ms);
            onsets.insert(key, reason.since_ms);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reason_is_as_old_as_it_has_lasted_without_a_break() {
        let onsets = Onsets::default();
        let at = |now_ms, objects: &[&str]| -> Vec<u64> {
            let about =
                |name: &&str| api::HealthReason { object: (*name).into(), ..Default::default() };
            let reasons = objects.iter().map(about).collect();
            let mut status = api::GetStatusResponse { reasons, ..Default::default() };
            onsets.date(&mut status, now_ms);
            status.reasons.iter().map(|reason| reason.since_ms).collect()
        };
        assert_eq!(at(1, &["a"]), [1]);
        assert_eq!(at(2, &["a", "b"]), [1, 2]);
        assert_eq!(at(3, &["b"]), [2]);
        assert_eq!(at(4, &["a", "b"]), [4, 2]);
    }
}
