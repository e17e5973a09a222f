//! What nightly backups upload, store and read over a long time. Counted in blocks, so without
//! compression, on a volume of 256 small packs.

use std::collections::BTreeSet;

use ballast_repository::limits::DAY_MS;
use ballast_repository::{Shape, Terms};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use crate::volume::{Volume, catalog, change};
use crate::world::{World, now};

const BLOCKS: usize = 32_768;
const SHAPE: Shape = Shape { pack_blocks: 128, frame_blocks: 128, depth: 128 };

#[derive(Clone, Copy, Debug)]
enum Load {
    /// 1% a day, in pages of 8 KiB anywhere.
    Scattered,
    /// 3% a day, nine of ten pages in a tenth of the volume.
    Skewed,
    /// 2% a day, in order.
    Sequential,
}

#[derive(Debug, Default)]
struct Costs {
    uploaded_per_changed: f64,
    stored_per_volume: f64,
    restored_per_volume: f64,
}

impl Load {
    fn pages_a_day(self) -> usize {
        BLOCKS / 2 * [1, 3, 2][self as usize] / 100
    }

    fn page(self, count: usize, random: &mut SmallRng) -> usize {
        match self {
            Self::Sequential => count % (BLOCKS / 2),
            Self::Skewed if random.random_bool(0.9) => random.random_range(0..BLOCKS / 20),
            _ => random.random_range(0..BLOCKS / 2),
        }
    }
}

/// The last 7, one for each of 4 weeks before those, and one for each of 12 months before those.
fn kept(newest: u32) -> BTreeSet<u32> {
    let mut kept = BTreeSet::new();
    for (period, count) in [(1, 7), (7, 4), (28, 12)] {
        let below = kept.first().copied().unwrap_or(newest + 1);
        kept.extend((1..below).rev().filter(|number| number % period == 0).take(count));
    }
    kept
}

fn run(load: Load, days: usize) -> Costs {
    let (world, repository) = World::with_repository(1);
    let (mut random, mut volume) = (SmallRng::seed_from_u64(1), Volume::full(BLOCKS));
    let (mut pages, mut changed, mut uploaded, mut costs) = (0, 0, 0, Costs::default());
    for round in 0..=days {
        let due = round * load.pages_a_day();
        let written: BTreeSet<usize> =
            (pages..due).map(|nth| load.page(nth, &mut random)).collect();
        written.iter().for_each(|page| volume.write(2 * page..2 * page + 2));
        world.pass(DAY_MS);
        let mut snapshot = volume.snapshot(&world, SHAPE);
        let backup = now(snapshot.back_up(&repository, Terms::default())).unwrap();
        volume.report(&snapshot, &backup);
        change(&repository, |writer| {
            let kept = kept(backup.number);
            for old in writer
                .catalog()
                .backups
                .clone()
                .iter()
                .filter(|backup| !kept.contains(&backup.number))
            {
                writer.delete(old.number, true).unwrap();
            }
        });
        let catalog = catalog(&repository);
        let held: u32 = catalog.packs_of(backup.number).map(|pack| pack.held).sum();
        costs.restored_per_volume = costs.restored_per_volume.max(f64::from(held) / BLOCKS as f64);
        if round > 0 {
            assert!(snapshot.read <= BLOCKS as u64 / 10, "{load:?} copied {}", snapshot.read);
            (pages, changed, uploaded) =
                (due, changed + 2 * written.len(), uploaded + snapshot.read);
        }
        if round == days {
            assert_eq!(snapshot.lost(&repository), []);
            let stored: u32 = catalog.packs.iter().map(|pack| pack.held).sum();
            costs.stored_per_volume = f64::from(stored) / BLOCKS as f64;
        }
    }
    costs.uploaded_per_changed = uploaded as f64 / changed as f64;
    println!("{load:?}: {costs:.2?}");
    costs
}

mod long {
    use super::*;

    const MARGIN: f64 = 1.2;

    #[test]
    fn two_years_of_nightly_backups_stay_near_the_model() {
        for (load, uploaded, stored) in
            [(Load::Scattered, 1.9, 7.5), (Load::Skewed, 1.7, 5.7), (Load::Sequential, 1.0, 7.4)]
        {
            let costs = run(load, 730);
            assert!(costs.uploaded_per_changed <= uploaded * MARGIN, "{load:?}: {costs:?}");
            assert!(costs.stored_per_volume <= stored * MARGIN, "{load:?}: {costs:?}");
            assert!(costs.restored_per_volume <= 1.6 * MARGIN, "{load:?}: {costs:?}");
        }
    }
}
