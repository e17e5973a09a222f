//! The benchmark's reads and writes over NBD.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use ballast_e2e::cluster::MIB;
use ballast_e2e::nbd::{Connection, READ, WRITE};

/// Bytes of a small request.
pub const BLOCK: u64 = 4096;
/// Requests in flight, where several are.
pub const DEPTH: u64 = 32;

/// A xorshift generator: every run does the same.
pub struct Random(u64);

impl Random {
    /// The generator at its start.
    pub fn new() -> Random {
        Random(0x9e37_79b9_7f4a_7c15)
    }

    /// A generator that gives other numbers for each `seed`.
    pub fn seeded(seed: u64) -> Random {
        Random(Random::new().0.wrapping_mul(2 * seed + 1))
    }

    /// A number under `limit`.
    pub fn below(&mut self, limit: u64) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0 % limit
    }

    /// Puts the items in a random order.
    pub fn shuffle<T>(&mut self, items: &mut [T]) {
        for last in 1..items.len() {
            items.swap(last, self.below(last as u64 + 1) as usize);
        }
    }
}

/// An open volume.
pub struct Disk {
    connection: Connection,
    mib: u64,
    /// Chooses the blocks of [`Self::scatter`].
    pub random: Random,
    /// What writes are filled with.
    pub byte: u8,
}

impl Disk {
    /// Opens an export of `mib`.
    pub fn open(uri: &str, mib: u64) -> Disk {
        let connection = Connection::open(uri).expect(uri);
        Disk { connection, mib, random: Random::new(), byte: 0x5a }
    }

    /// Reads or writes `bytes` at each offset, [`DEPTH`] at a time.
    pub fn run(&mut self, command: u16, offsets: &[u64], bytes: u64) {
        let data = vec![self.byte; if command == WRITE { bytes as usize } else { 0 }];
        for batch in offsets.chunks(DEPTH as usize) {
            for &offset in batch {
                let sent = self.connection.send_head(command, offset, offset, bytes as u32);
                sent.and_then(|()| self.connection.send_more(&data)).expect("the node listens");
            }
            for _ in batch {
                assert_eq!(self.connection.answer().expect("the node answers").error, 0);
                if command == READ {
                    self.connection.data(bytes as usize).expect("data follows");
                }
            }
        }
    }

    /// Writes the first `bytes` of each MiB.
    pub fn fill(&mut self, bytes: u64) {
        self.run(WRITE, &(0..self.mib).map(|mib| mib * MIB).collect::<Vec<_>>(), bytes);
    }

    /// Reads or writes `count` random blocks.
    pub fn scatter(&mut self, command: u16, count: u64) {
        let blocks = self.mib * MIB / BLOCK;
        let offsets: Vec<u64> = (0..count).map(|_| self.random.below(blocks) * BLOCK).collect();
        self.run(command, &offsets, BLOCK);
    }

    /// Writes one block after the other while `work` runs. Returns the longest that one took.
    pub fn longest_write_during(&mut self, work: impl FnOnce()) -> Duration {
        /// Ends the writer also when `work` panics.
        struct Stop<'a>(&'a AtomicBool);
        impl Drop for Stop<'_> {
            fn drop(&mut self) {
                self.0.store(true, Ordering::Relaxed);
            }
        }
        let stopped = AtomicBool::new(false);
        std::thread::scope(|scope| {
            let writer = scope.spawn(|| {
                let mut longest = Duration::ZERO;
                while !stopped.load(Ordering::Relaxed) {
                    let begun = Instant::now();
                    self.scatter(WRITE, 1);
                    longest = longest.max(begun.elapsed());
                }
                longest
            });
            let stop = Stop(&stopped);
            work();
            drop(stop);
            writer.join().expect("no write fails")
        })
    }
}
