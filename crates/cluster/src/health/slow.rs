//! Whether a pool's disk is slow. Only its partners are a fair measure: they share its volumes.

use super::Observation;
use crate::Pool;
use crate::limits::SLOW_WRITE_MICROS;

/// How many times as long as its partners' a slow disk's writes take. Models of one class differ by
/// less.
const SLOW_DISK_FACTOR: u64 = 5;

impl Observation {
    /// Whether a pool's writes take long, and several times as long as the median of the pools that
    /// share a volume and its class.
    pub fn is_slow(&self, pool: &Pool) -> bool {
        let micros = |pool: &Pool| self.live_pool(pool)?.write_micros;
        let Some(own) = micros(pool).filter(|&micros| micros > SLOW_WRITE_MICROS) else {
            return false;
        };
        let partners = self.state.partners_of(pool.id);
        let alike = partners.filter(|partner| partner.disk.class == pool.disk.class);
        let mut theirs = Vec::from_iter(alike.filter_map(micros));
        theirs.sort_unstable();
        // Of two, the faster one counts: the other may be slow as well.
        let median = theirs.get(theirs.len().saturating_sub(1) / 2);
        median.is_some_and(|median| own > median.saturating_mul(SLOW_DISK_FACTOR))
    }
}
