//! Restores: how long a rollback takes, and how fast a clone of a clone of a clone is.

use std::time::Instant;

use ballast_benches::turn_read_cache_off;
use ballast_e2e::cluster::MIB;
use ballast_e2e::nbd::WRITE;

use crate::bench::{Nodes, share};
use crate::disk::{BLOCK, Random};
use crate::many::{CHANGED, heads};
use crate::{Wanted, compare, median, timed};

/// The size of the volume that is rolled back: 1 TiB.
const LARGE_MIB: u64 = 1 << 20;
/// Rollbacks of each kind of change.
const ROUNDS: u8 = 3;
/// The size of each generation. A flatten copies all of it every few generations.
const GENERATION_MIB: u64 = 16;

/// A host changes a volume, and a rollback undoes that, in turns.
pub fn rollback(wanted: &Wanted, _end: Instant) {
    let mib = wanted.changed_mib;
    let nodes = Nodes::with_pools_of(wanted, wanted.pool_mib.max(6 * mib));
    let large: Vec<u64> = (0..mib).map(|nth| nth * (LARGE_MIB / mib).max(1) * MIB).collect();
    let blocks = large.iter().flat_map(|start| (*start..start + MIB).step_by(BLOCK as usize));
    let mut small: Vec<u64> = blocks.collect();
    Random::new().shuffle(&mut small);
    small.truncate(small.len() / 8);
    nodes.create("rolled", LARGE_MIB).run(WRITE, &large, MIB);
    nodes.admin.create_snapshot("rolled", "before");
    for (offsets, bytes, name) in [(&large, MIB, "1 MiB"), (&small, BLOCK, "4 KiB")] {
        let (mut writes, mut rollbacks) = (Vec::new(), Vec::new());
        for round in 1..=ROUNDS {
            let mut disk = nodes.open("rolled", LARGE_MIB);
            disk.byte = round;
            writes.push(timed(|| disk.run(WRITE, offsets, bytes)));
            drop(disk);
            rollbacks.push(timed(|| nodes.admin.roll_back("rolled", "before")));
        }
        let changed = offsets.len() as u64 * bytes / MIB;
        let what = format!("a rollback of {changed} MiB, written {name} at a time");
        compare(&what, median(&rollbacks), (median(&writes), "writing them"), "2");
    }
}

/// Each volume is restored from a snapshot of the one before, which is then deleted.
pub fn generations(wanted: &Wanted, end: Instant) {
    let mut nodes = Nodes::start(wanted);
    let (admin, made_by) = (&nodes.admin, share(end, 80));
    nodes.create("generation-0", GENERATION_MIB).fill(MIB);
    admin.create_snapshot("generation-0", "origin");
    admin.create_volume("first", GENERATION_MIB, Some("origin"));
    nodes.open("first", GENERATION_MIB).scatter(WRITE, CHANGED);
    let mut count = 0;
    while count == 0 || count < wanted.generations && Instant::now() < made_by {
        let [old, new] = [count, count + 1].map(|it| format!("generation-{it}"));
        admin.create_snapshot(&old, "between");
        admin.create_volume(&new, GENERATION_MIB, Some("between"));
        admin.delete_snapshot("between");
        admin.delete_volume(&old);
        count += 1;
        let mut disk = nodes.open(&new, GENERATION_MIB);
        disk.random = Random::seeded(count);
        disk.scatter(WRITE, CHANGED);
    }
    // The restart also empties the log cache, which holds what the last flatten has written.
    turn_read_cache_off(&mut nodes.cluster);
    let [mut last, mut first] = [&format!("generation-{count}"), "first"].map(|name| {
        nodes.cluster.wait_in_sync(name);
        nodes.open(name, GENERATION_MIB)
    });
    let what = format!("in the last of a chain of {count} clones");
    heads(&what, [&mut last, &mut first], ("the first", wanted.turns));
}
