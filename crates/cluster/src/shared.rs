//! Values that the copies of the cluster's state share until one copy changes them.
//!
//! Shard 0 copies the state for the other shards at every change. A copy of a [`SharedMap`] costs
//! one reference count, and the next change copies one chunk and the list of chunks. What two
//! copies still share need not be compared, so their difference is cheap to find, too.

use std::borrow::Borrow;
use std::fmt;
use std::ops::{Deref, DerefMut, Index, IndexMut};
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

/// A chunk is split above this size, but has at least and at most these numbers of entries then.
const CHUNK_BYTES_MAX: usize = 4096;

const CHUNK_ENTRIES: (usize, usize) = (24, 64);

/// Changing it copies it whole, so it is for what is small or seldom changes. Comparing two that
/// still share their value takes no time.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Shared<T: Eq>(Arc<T>);

impl<T: Eq> Shared<T> {
    pub(crate) fn new(value: T) -> Self {
        Self(Arc::new(value))
    }
}

impl<T: Eq> Deref for Shared<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}

impl<T: Clone + Eq> DerefMut for Shared<T> {
    fn deref_mut(&mut self) -> &mut T {
        Arc::make_mut(&mut self.0)
    }
}

/// A question about one volume looks it up dozens of times. Any value is correct, since the next
/// search checks it.
#[derive(Default)]
pub(crate) struct Hint(AtomicUsize);

impl Hint {
    pub(crate) fn get(&self) -> usize {
        self.0.load(Relaxed)
    }

    pub(crate) fn set(&self, at: usize) {
        self.0.store(at, Relaxed);
    }
}

impl Clone for Hint {
    fn clone(&self) -> Self {
        Self::default()
    }
}

type Chunk<K, V> = Arc<Vec<(K, V)>>;

#[derive(Clone)]
pub(crate) struct SharedMap<K, V> {
    /// Sorted by key throughout. No chunk is empty.
    chunks: Arc<Vec<Chunk<K, V>>>,
    len: usize,
    /// The chunk of the last search. A volume's replicas have neighbouring ids, so they share it.
    last_found: Hint,
}

impl<K, V> Default for SharedMap<K, V> {
    fn default() -> Self {
        Self { chunks: Arc::default(), len: 0, last_found: Hint::default() }
    }
}

impl<K, V> SharedMap<K, V> {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn iter(&self) -> impl DoubleEndedIterator<Item = &(K, V)> {
        self.chunks.iter().flat_map(|chunk| chunk.iter())
    }

    pub(crate) fn keys(&self) -> impl DoubleEndedIterator<Item = &K> {
        self.iter().map(|(key, _)| key)
    }

    pub(crate) fn values(&self) -> impl Iterator<Item = &V> {
        self.iter().map(|(_, value)| value)
    }

    /// The chunk that has `key` or would get it, and the result of a search there. `None` if the
    /// map is empty.
    fn search<Q: Ord + ?Sized>(&self, key: &Q) -> Option<(usize, Result<usize, usize>)>
    where
        K: Borrow<Q>,
    {
        let is_reached = |chunk: &Chunk<K, V>| chunk[0].0.borrow() <= key;
        let has_reached = |at: usize| self.chunks.get(at).is_some_and(is_reached);
        let mut at = self.last_found.get();
        if !has_reached(at) || has_reached(at + 1) {
            at = self.chunks.partition_point(is_reached).saturating_sub(1);
            self.last_found.set(at);
        }
        let found = self.chunks.get(at)?.binary_search_by(|(other, _)| other.borrow().cmp(key));
        Some((at, found))
    }

    pub(crate) fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        let (at, found) = self.search(key)?;
        Some(&self.chunks[at][found.ok()?].1)
    }
}

impl<K: Ord, V> Index<&K> for SharedMap<K, V> {
    type Output = V;

    fn index(&self, key: &K) -> &V {
        self.get(key).expect("the key is in the map")
    }
}

impl<K: Clone + Ord, V: Clone> IndexMut<&K> for SharedMap<K, V> {
    fn index_mut(&mut self, key: &K) -> &mut V {
        self.get_mut(key).expect("the key is in the map")
    }
}

impl<K: Ord, V: PartialEq> SharedMap<K, V> {
    /// The values that `older` lacks, or has otherwise.
    pub(crate) fn changed_since<'a>(&'a self, older: &'a Self) -> impl Iterator<Item = &'a V> {
        // Both lists are sorted, so one pass finds the shared chunks, and reads none of them.
        let (mut theirs, mut changed) = (&older.chunks[..], Vec::new());
        let ours = if Arc::ptr_eq(&self.chunks, &older.chunks) { &[] } else { &self.chunks[..] };
        for chunk in ours {
            let is_before = |other: &Chunk<K, V>| {
                !Arc::ptr_eq(other, chunk) && other[other.len() - 1].0 < chunk[0].0
            };
            theirs = &theirs[theirs.iter().take_while(|other| is_before(other)).count()..];
            if theirs.first().is_some_and(|other| Arc::ptr_eq(other, chunk)) {
                theirs = &theirs[1..];
                continue;
            }
            let mut old = theirs.iter().flat_map(|chunk| chunk.iter()).peekable();
            for entry in chunk.iter() {
                while old.next_if(|older| older.0 < entry.0).is_some() {}
                changed.extend((old.peek() != Some(&entry)).then_some(&entry.1));
            }
        }
        changed.into_iter()
    }
}

impl<K: Clone + Ord, V: Clone> SharedMap<K, V> {
    pub(crate) fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        let (at, found) = self.search(key)?;
        let place = found.ok()?;
        Some(&mut Arc::make_mut(&mut Arc::make_mut(&mut self.chunks)[at])[place].1)
    }

    /// Shares nothing with any copy afterwards.
    pub(crate) fn values_mut(&mut self) -> impl Iterator<Item = &mut V> {
        let chunks = Arc::make_mut(&mut self.chunks).iter_mut();
        chunks.flat_map(|chunk| Arc::make_mut(chunk).iter_mut()).map(|(_, value)| value)
    }

    /// Returns the value that the key had.
    pub(crate) fn insert(&mut self, key: K, value: V) -> Option<V> {
        let searched = self.search(&key);
        let chunks = Arc::make_mut(&mut self.chunks);
        let (at, found) = searched.unwrap_or_else(|| {
            chunks.push(Arc::default());
            (0, Err(0))
        });
        let chunk = Arc::make_mut(&mut chunks[at]);
        match found {
            Ok(place) => return Some(std::mem::replace(&mut chunk[place].1, value)),
            Err(place) => chunk.insert(place, (key, value)),
        }
        self.len += 1;
        let most = (CHUNK_BYTES_MAX / size_of::<(K, V)>()).clamp(CHUNK_ENTRIES.0, CHUNK_ENTRIES.1);
        if chunk.len() > most {
            let upper = chunk.split_off(most / 2);
            chunks.insert(at + 1, Arc::new(upper));
        }
        None
    }

    pub(crate) fn remove(&mut self, key: &K) -> Option<V> {
        let (at, found) = self.search(key)?;
        let place = found.ok()?;
        let chunks = Arc::make_mut(&mut self.chunks);
        let (_, value) = Arc::make_mut(&mut chunks[at]).remove(place);
        if chunks[at].is_empty() {
            chunks.remove(at);
        }
        self.len -= 1;
        Some(value)
    }
}

/// Compares entries only: the chunks depend on the order of past changes.
impl<K: PartialEq, V: PartialEq> PartialEq for SharedMap<K, V> {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.chunks, &other.chunks) || self.iter().eq(other.iter())
    }
}

impl<K: Eq, V: Eq> Eq for SharedMap<K, V> {}

impl<K: fmt::Debug, V: fmt::Debug> fmt::Debug for SharedMap<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter().map(|(key, value)| (key, value))).finish()
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::cmp::Ordering;
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    fn entries(map: &SharedMap<u16, u8>) -> Vec<(u16, u8)> {
        map.iter().copied().collect()
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 40, failure_persistence: None, ..Default::default() })]

        #[test]
        fn it_behaves_like_a_btree_map_and_leaves_copies_alone(
            steps in prop::collection::vec((0..400_u16, any::<Option<u8>>()), 1..900),
        ) {
            let (mut map, mut model) = (SharedMap::default(), BTreeMap::new());
            let (mut early, half) = (map.clone(), steps.len() / 2);
            for (step, (key, value)) in steps.into_iter().enumerate() {
                if step == half {
                    early = map.clone();
                }
                let (copy, before) = (map.clone(), entries(&map));
                match value {
                    Some(value) => prop_assert_eq!(map.insert(key, value), model.insert(key, value)),
                    None => prop_assert_eq!(map.remove(&key), model.remove(&key)),
                }
                prop_assert_eq!(entries(&copy), before);
                let changed = value.filter(|value| copy.get(&key) != Some(value));
                prop_assert!(map.changed_since(&copy).copied().eq(changed));
                prop_assert_eq!((map.len(), map.get(&key)), (model.len(), model.get(&key)));
            }
            let changed = model.iter().filter(|(key, value)| early.get(*key) != Some(*value));
            prop_assert!(map.changed_since(&early).eq(changed.map(|(_, value)| value)));
            prop_assert!(entries(&map).into_iter().eq(model));
        }
    }

    thread_local!(static COMPARED: Cell<usize> = const { Cell::new(0) });

    #[derive(Clone, PartialEq, Eq)]
    struct Counted(u32);

    impl Ord for Counted {
        fn cmp(&self, other: &Self) -> Ordering {
            COMPARED.set(COMPARED.get() + 1);
            self.0.cmp(&other.0)
        }
    }

    impl PartialOrd for Counted {
        fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
            Some(self.cmp(other))
        }
    }

    #[test]
    fn finding_one_change_compares_hardly_more_keys_in_a_large_map() {
        let [small, large] = [1_000, 30_000].map(|count| {
            let mut map = SharedMap::default();
            for key in 0..count {
                map.insert(Counted(key), 0_u8);
            }
            let copy = map.clone();
            map.insert(Counted(500), 1);
            COMPARED.set(0);
            assert!(map.changed_since(&copy).eq([&1]));
            COMPARED.get()
        });
        assert!(large < 2 * small, "{small} and {large}");
    }

    #[test]
    fn a_change_copies_one_chunk() {
        let mut map = SharedMap::default();
        for key in 0..15_000_u16 {
            map.insert(key, 0_u8);
        }
        let copy = map.clone();
        map.insert(7_000, 1);
        let pairs = map.chunks.iter().zip(copy.chunks.iter());
        assert_eq!(pairs.filter(|(new, old)| !Arc::ptr_eq(new, old)).count(), 1);
    }
}
