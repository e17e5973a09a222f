//! Discards free segments on the device. Not on the path of a write.
//!
//! Owns the order and the pace. A segment leaves the free list while it is discarded, so no stream
//! can take it. Regular files are never discarded: a write into a hole would wait for the file
//! system.

use std::rc::Rc;
use std::time::Duration;

use crate::limits::{DISCARD_BYTES_PER_SECOND, KEEPER_PERIOD};
use crate::pool::budget::Pressure;
use crate::pool::shared::Shared;

pub(crate) async fn discard(shared: Rc<Shared>) {
    if !shared.streams.wants_discards() {
        return;
    }
    let env = shared.streams.env().clone();
    let segments = shared.streams.segments().clone();
    let part = segments.geometry().segment_bytes() as f64 / DISCARD_BYTES_PER_SECOND as f64;
    let pause = Duration::from_secs_f64(part);
    while shared.check().is_ok() {
        // Under more pressure, every free segment is rewritten soon anyway.
        let has_time = shared.pressure() <= Pressure::Low;
        let Some(segment) = has_time.then(|| segments.take_stale()).flatten() else {
            env.sleep(KEEPER_PERIOD).await;
            continue;
        };
        let discarded = shared.streams.discard_segment(segment).await;
        segments.put_back(segment);
        if let Err(error) = discarded {
            tracing::warn!(%error,
                "the device refused a discard; discards are off until a restart");
            return;
        }
        env.sleep(pause).await;
    }
}
