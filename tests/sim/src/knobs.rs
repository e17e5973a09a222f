//! The values that a seed gives to the product's knobs.

use std::collections::BTreeMap;

use ballast_env::knobs::Knob;

use crate::rng::Rng;

/// Knobs that differ from their production values.
pub type Knobs = BTreeMap<Knob, u64>;

const CHOICES: [(Knob, &[u64]); 15] = [
    (Knob::LogCacheBytes, &[0, 256 << 10]),
    (Knob::MapCacheBytes, &[0, 16 << 10]),
    (Knob::UnmergedBlocks, &[16, 128]),
    (Knob::CheckpointLogBytes, &[256 << 10, 1 << 20]),
    (Knob::SealIdleMs, &[2, 20]),
    (Knob::AppendBytes, &[1, 64 << 10]),
    (Knob::ResyncPageBytes, &[4 << 10, 64 << 10]),
    (Knob::InstallRecordBytes, &[0]),
    (Knob::InstallPauseMs, &[2, 30]),
    (Knob::RenewalMs, &[1_000, 4_000]),
    (Knob::ReadCacheBytes, &[64 << 10, 16 << 20]),
    (Knob::PrewriteStepBytes, &[256 << 10, 1 << 20]),
    (Knob::GroupsAwake, &[0, 1]),
    (Knob::StatePartBytes, &[64, 512]),
    (Knob::TurnsDepthBytes, &[1, 256 << 10]),
];

/// A third of the seeds override none, and the others each knob with probability 1/2. The read
/// cache and writing ahead are off unless their knob is set, as on a device with the cache turned
/// off.
pub fn of(seed: u64) -> Knobs {
    let rng = Rng::named(seed, "knobs", 0);
    let rate = *rng.pick(&[0, 500_000, 500_000]);
    let turned = CHOICES.iter().filter(|_| rng.chance(rate));
    turned.map(|(knob, values)| (*knob, *rng.pick(values))).collect()
}
