//! Remembers since when things have been as they are, by comparing each observation with the last.

use std::collections::BTreeMap;
use std::sync::Mutex;

/// The last mark of each key, and the time `T` at which the key first had that mark.
#[derive(Default)]
pub struct Onsets<K, M, T>(Mutex<BTreeMap<K, (M, T)>>);

impl<K: Clone + Ord, M: PartialEq, T: Copy> Onsets<K, M, T> {
    /// Returns since when each key has had its mark without a break, and forgets all other keys.
    pub fn note(&self, now: T, marks: impl IntoIterator<Item = (K, M)>) -> BTreeMap<K, T> {
        let mut known = self.0.lock().expect("a panic ends the process");
        let before = std::mem::take(&mut *known);
        for (key, mark) in marks {
            let same = before.get(&key).filter(|(last, _)| *last == mark);
            known.insert(key, (mark, same.map_or(now, |(_, since)| *since)));
        }
        known.iter().map(|(key, (_, since))| (key.clone(), *since)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_as_old_as_it_has_lasted_without_a_break() {
        let onsets = Onsets::default();
        let at = |now_ms, keys: &[&'static str]| -> Vec<u64> {
            onsets.note(now_ms, keys.iter().map(|&key| (key, ()))).into_values().collect()
        };
        assert_eq!(at(1, &["a"]), [1]);
        assert_eq!(at(2, &["a", "b"]), [1, 2]);
        assert_eq!(at(3, &["b"]), [2]);
        assert_eq!(at(4, &["a", "b"]), [4, 2]);
    }
}
