//! Caches payload by its place in the pool: what was written last, so that replication skips the
//! disk, and what hosts have read. Holds references to the buffers, never copies.

use std::cell::Cell;
use std::collections::{BTreeMap, VecDeque};

use ballast_block::Payload;
use ballast_block::geometry::BLOCK_SIZE;
use ballast_extent_map::Place;

/// Payloads that a cache remembers having turned away: a megabyte of memory.
const CACHE_REFUSALS_MAX: usize = 1 << 16;

/// A place in one use of its segment. Its bytes never change, so no entry is ever stale.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct PayloadKey {
    pub generation: u64,
    pub place: Place,
}

#[derive(Debug)]
struct Cached {
    payload: Payload,
    /// The bytes that it counts for.
    charge: usize,
    /// The cache's `offered` when it was added or last found.
    used_at: Cell<u64>,
}

/// Payload by place, bounded in bytes.
#[derive(Debug, Default)]
pub(crate) struct PayloadCache {
    by_key: BTreeMap<PayloadKey, Cached>,
    /// The order of eviction. New payloads join at the back.
    order: VecDeque<PayloadKey>,
    bytes: usize,
    limit: usize,
    /// Recent payloads that [`Self::offer`] has turned away: for each hash, the place and the value
    /// of `offered` then.
    refused: Vec<(Place, u64)>,
    /// Offers so far.
    offered: u64,
}

impl PayloadCache {
    pub fn new(limit: usize) -> Self {
        Self { limit, ..Self::default() }
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn limit(&self) -> usize {
        self.limit
    }

    /// Remembers `payload`, which counts for `charge` bytes; evicts others above the limit.
    pub fn put(&mut self, key: PayloadKey, payload: Payload, charge: usize) {
        if charge > self.limit {
            return;
        }
        self.bytes += charge;
        match self.by_key.insert(key, Cached { payload, charge, used_at: Cell::new(self.offered) })
        {
            Some(replaced) => self.bytes -= replaced.charge,
            None => self.order.push_back(key),
        }
        while self.bytes > self.limit
            && let Some(victim) = self.order.pop_front()
        {
            self.bytes -= self.by_key.remove(&victim).expect("in order means in the map").charge;
        }
    }

    /// Like [`Self::put`], but a full cache takes only what it has turned away before, and only in
    /// the place of what was not read since. A scan of more than the cache holds would otherwise
    /// push everything out, for no gain.
    pub fn offer(&mut self, key: PayloadKey, payload: &Payload, charge: usize) {
        self.offered += 1;
        if self.bytes + charge > self.limit {
            self.refused
                .resize((self.limit / BLOCK_SIZE).clamp(1, CACHE_REFUSALS_MAX), Default::default());
            let hash = key.place.0.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
            let slot = hash as usize % self.refused.len();
            let (place, then) =
                std::mem::replace(&mut self.refused[slot], (key.place, self.offered));
            if place != key.place {
                return;
            }
            let in_use = self.victims(charge).position(|cached| cached.used_at.get() >= then);
            if let Some(position) = in_use {
                // The next offer is compared with others.
                return self.order.rotate_left(position + 1);
            }
        }
        self.put(key, payload.clone(), charge);
    }

    /// What would be evicted to make room for `charge` bytes.
    fn victims(&self, charge: usize) -> impl Iterator<Item = &Cached> {
        let mut bytes = self.bytes + charge;
        self.order.iter().map(|key| &self.by_key[key]).take_while(move |cached| {
            let is_over = bytes > self.limit;
            bytes -= cached.charge;
            is_over
        })
    }

    /// The `count` blocks at `key`, if one payload holds them all.
    pub fn get(&self, key: PayloadKey, count: u32) -> Option<Payload> {
        let (start, Cached { payload, used_at, .. }) = self.by_key.range(..=key).next_back()?;
        let blocks = (start.generation == key.generation).then(|| key.place.0 - start.place.0)?;
        let from = usize::try_from(blocks).ok()?.checked_mul(BLOCK_SIZE)?;
        let to = from.checked_add(count as usize * BLOCK_SIZE)?;
        (to <= payload.len()).then(|| {
            used_at.set(self.offered);
            payload.slice(from..to)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ballast_block::AlignedBuf;

    fn at(place: u64) -> PayloadKey {
        PayloadKey { generation: 7, place: Place(place) }
    }

    fn put(cache: &mut PayloadCache, key: PayloadKey, blocks: usize, fill: u8) {
        let mut buffer = AlignedBuf::zeroed(blocks * BLOCK_SIZE);
        buffer.fill(fill);
        cache.put(key, buffer.freeze(), blocks * BLOCK_SIZE);
    }

    #[test]
    fn holds_the_newest_within_its_limit() {
        let mut cache = PayloadCache::new(4 * BLOCK_SIZE);
        put(&mut cache, at(10), 2, 1);
        put(&mut cache, at(13), 2, 2);
        assert_eq!(cache.get(at(11), 1).unwrap()[0], 1);
        assert!(cache.get(at(11), 2).is_none());
        assert!(cache.get(at(12), 1).is_none());
        put(&mut cache, at(20), 1, 3);
        assert!(cache.get(at(10), 1).is_none(), "the oldest went");
        assert_eq!(cache.get(at(13), 2).unwrap()[0], 2);
        assert_eq!(cache.bytes(), 3 * BLOCK_SIZE);
        put(&mut cache, at(13), 1, 4);
        assert_eq!(cache.bytes(), 2 * BLOCK_SIZE);
        assert_eq!(cache.get(at(13), 1).unwrap()[0], 4);
        assert!(PayloadCache::new(0).get(at(0), 1).is_none());
    }

    #[test]
    fn a_repeated_scan_keeps_what_fits_until_other_blocks_are_read_instead() {
        let mut cache = PayloadCache::new(48 << 20);
        let block = AlignedBuf::zeroed(BLOCK_SIZE).freeze();
        let mut hits = |places: std::ops::Range<u64>| {
            let is_hit = |&place: &u64| {
                let found = cache.get(at(place), 1);
                found.ok_or_else(|| cache.offer(at(place), &block, 1 << 20)).is_ok()
            };
            places.filter(is_hit).count()
        };
        assert_eq!([(); 5].map(|()| hits(0..64)), [0, 48, 48, 48, 48]);
        assert_eq!([(); 3].map(|()| hits(100..104)), [0, 0, 4]);
        assert_eq!([(); 4].map(|()| hits(200..264)), [0, 0, 48, 48]);
    }

    #[test]
    fn a_large_payload_evicts_no_small_one_that_is_in_use() {
        let mut cache = PayloadCache::new(4 * BLOCK_SIZE);
        (0..4).for_each(|place| put(&mut cache, at(place), 1, 1));
        let large = AlignedBuf::zeroed(3 * BLOCK_SIZE).freeze();
        for _ in 0..5 {
            cache.offer(at(100), &large, large.len());
            assert!((1..4).all(|place| cache.get(at(place), 1).is_some()));
        }
        (0..2).for_each(|_| cache.offer(at(100), &large, large.len()));
        assert!(cache.get(at(100), 3).is_some(), "the small ones are no longer read");
    }

    #[test]
    fn a_payload_above_the_limit_is_not_kept() {
        let mut cache = PayloadCache::new(BLOCK_SIZE);
        put(&mut cache, at(1), 2, 1);
        assert_eq!((cache.bytes(), cache.get(at(1), 1)), (0, None));
    }

    #[test]
    fn an_earlier_use_of_a_segment_answers_for_no_later_one() {
        let mut cache = PayloadCache::new(4 * BLOCK_SIZE);
        put(&mut cache, at(10), 2, 1);
        for place in [9, 10, 11] {
            assert_eq!(cache.get(PayloadKey { generation: 8, ..at(place) }, 1), None);
        }
    }
}
