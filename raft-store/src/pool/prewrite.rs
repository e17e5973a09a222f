//! Writes a pool file's free segments before the streams do. Not on the path of a write.
//!
//! The first write to an extent makes the next flush commit the file system's journal. This task
//! pays for that in large writes, ahead of the hosts. It writes zeroes only where the file reads as
//! zeroes already, so recovery can't tell what it has done, and a crash can't tear it. A device has
//! no such places.

use std::rc::Rc;
use std::time::Duration;

use ballast_block::AlignedBuf;
use ballast_env::knobs::Knob;
use bytes::Bytes;

use crate::limits::{
    KEEPER_PERIOD, PREWRITE_BUSY_BYTES_PER_SECOND, PREWRITE_FAR_BYTES_MAX, PREWRITE_NEAR_SEGMENTS,
    PREWRITE_ROUND_STEPS, PREWRITE_STEP_BYTES,
};
use crate::pool::budget::Pressure;
use crate::pool::shared::Shared;
use crate::stream::StreamId;

const ROUNDS_PER_SECOND: u64 = 10;
const ROUND: Duration = Duration::from_millis(1000 / ROUNDS_PER_SECOND);

pub(crate) async fn prewrite(shared: Rc<Shared>) {
    if let Err(error) = run(&shared).await
        && shared.check().is_ok()
    {
        tracing::warn!(%error, "cannot prewrite the pool file; first writes will be slower");
    }
}

async fn run(shared: &Shared) -> std::io::Result<()> {
    let (streams, segments) = (&shared.streams, shared.streams.segments());
    if streams.wants_discards() {
        return Ok(());
    }
    let (env, mut offset) = (streams.env(), 0);
    while let Some(range) = streams.next_unwritten(offset..u64::MAX).await? {
        offset = range.end.max(segments.note_unwritten(range.clone()));
    }
    if offset == 0 {
        return Ok(());
    }
    let step = env.knob(Knob::PrewriteStepBytes, PREWRITE_STEP_BYTES);
    let zeroes = AlignedBuf::zeroed(step as usize).freeze();
    while shared.check().is_ok() {
        if !shared.wants_prewrite(Load::Idle) {
            env.sleep(KEEPER_PERIOD).await;
        }
        let before = shared.activity();
        env.sleep(ROUND).await;
        for _ in 0..PREWRITE_ROUND_STEPS {
            if !shared.wants_prewrite(shared.load_since(before)) {
                break;
            }
            shared.prewrite_step(&zeroes).await?;
        }
    }
    Ok(())
}

/// How much hosts have asked of the pool in this round.
#[derive(Clone, Copy)]
enum Load {
    Idle,
    Light,
    Heavy,
}

impl Shared {
    /// Bytes of log written, and hosts' reads begun.
    pub(super) fn activity(&self) -> (u64, u64) {
        (self.streams.stats(StreamId::Hot).bytes, self.host_reads.get())
    }

    fn load_since(&self, before: (u64, u64)) -> Load {
        match self.activity() {
            now if now == before => Load::Idle,
            (bytes, _)
                if (bytes - before.0) * ROUNDS_PER_SECOND < PREWRITE_BUSY_BYTES_PER_SECOND =>
            {
                Load::Light
            }
            _ => Load::Heavy,
        }
    }

    fn wants_prewrite(&self, load: Load) -> bool {
        let segments = self.streams.segments();
        let far = self.activity().0.min(PREWRITE_FAR_BYTES_MAX);
        let wanted = match load {
            Load::Idle => PREWRITE_NEAR_SEGMENTS.max(far / segments.geometry().segment_bytes()),
            Load::Light => PREWRITE_NEAR_SEGMENTS,
            Load::Heavy => 0,
        };
        // Under pressure the streams may need every free segment.
        u64::from(segments.written_free()) < wanted.min(segments.counts().free.into())
            && self.pressure() == Pressure::None
    }

    /// Writes the next unwritten part of a free segment, or finds that it has none left.
    async fn prewrite_step(&self, zeroes: &Bytes) -> std::io::Result<()> {
        let Some(segment) = self.streams.segments().lend_unwritten() else { return Ok(()) };
        let bytes = segment.bytes();
        let Some(range) = self.streams.next_unwritten(bytes.clone()).await? else {
            segment.finish();
            return Ok(());
        };
        let length = (range.end - range.start).min(zeroes.len() as u64);
        let written = self.streams.write_zeroes(range.start, zeroes.slice(..length as usize)).await;
        written.map_err(std::io::Error::other)?;
        self.counters.borrow_mut().prewritten_bytes += length;
        if range.start + length == bytes.end {
            segment.finish();
        }
        Ok(())
    }
}
