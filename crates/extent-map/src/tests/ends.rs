//! The ends in history: with pages of it lost, a version is proven only if it is the right one.

use std::collections::BTreeMap;
use std::rc::Rc;

use ballast_block::{BlockRange, Sequence};

use super::disk::Disk;
use super::random::{Dice, run};
use crate::page::PageKind;
use crate::{ExtentMap, LostBlocks, PageAddress, PageCache, Place};

const BLOCKS: u64 = 12;
const ALL: BlockRange = BlockRange { start: 0, count: BLOCKS as u32 };

struct Volume {
    disk: Rc<Disk>,
    map: ExtentMap<Disk>,
    places: u64,
}

impl Volume {
    fn new(is_old: bool) -> Self {
        let disk = Rc::new(Disk::default());
        disk.is_old.set(is_old);
        Self { map: ExtentMap::new(disk.clone(), &PageCache::new(0)), disk, places: 0 }
    }

    fn write(&mut self, sequence: u64, block: u64) {
        self.places += 1;
        self.disk.accounts.borrow_mut().live.insert(self.places);
        self.map.write(Sequence(sequence), BlockRange::new(block, 1), Place(self.places), &[7]);
    }

    /// Merges, and returns the chunks on disk, oldest first.
    async fn chunks(&self) -> Vec<PageAddress> {
        self.map.settle().await.unwrap();
        self.map.write_frozen(self.map.freeze()).await.unwrap();
        let state = self.map.state.borrow();
        let slots = state.directory.range(0).into_iter().flat_map(|range| range.slots());
        slots.filter(|slot| slot.kind == PageKind::Chunk).map(|slot| slot.at).collect()
    }

    /// Writes block 0 at each sequence, and cuts a snapshot of it. Returns the chunks.
    async fn versions(&mut self, sequences: &[u64]) -> Vec<PageAddress> {
        for &sequence in sequences {
            self.write(sequence, 0);
            self.map.add_snapshot(Sequence(sequence));
            self.chunks().await;
        }
        self.chunks().await
    }

    /// Makes a merge read all history.
    async fn prune_all(&self) {
        self.map.state.borrow_mut().prune_everything();
        self.chunks().await;
    }

    async fn is_proven(&self, at: u64) -> bool {
        self.map.proven(Sequence(at), ALL).await.unwrap()[0]
    }
}

#[test]
fn no_merge_moves_an_end_across_a_lost_page() {
    for was_old in [false, true] {
        run(async {
            let mut volume = Volume::new(was_old);
            let chunks = volume.versions(&[1, 3, 5]).await;
            let versions = chunks.iter().map(|at| volume.disk.pages.borrow()[&at.offset][5]);
            assert!(versions.eq([if was_old { 1 } else { 2 }; 2]));
            volume.disk.is_old.set(false);
            assert!(volume.map.lose(0, chunks[1], false).unwrap().1.has_true_ends);
            for _ in 0..2 {
                assert!(volume.is_proven(1).await && volume.is_proven(5).await);
                assert!(!volume.is_proven(3).await, "it shows the first version");
                volume.prune_all().await;
            }
        });
    }
}

#[test]
fn a_loss_at_the_old_level_or_of_a_head_page_trusts_no_end() {
    run(async {
        let mut volume = Volume::new(true);
        let chunks = volume.versions(&[1, 3, 5]).await;
        assert!(!volume.map.lose(0, chunks[1], false).unwrap().1.has_true_ends);
        volume.disk.is_old.set(false);
        let head = volume.map.state.borrow().directory.range(0).unwrap().slots()[0].at;
        assert!(!volume.map.lose(0, head, false).unwrap().1.has_true_ends);
    });
}

#[test]
fn a_version_that_arrives_late_lowers_the_end_before_it_and_gets_none() {
    run(async {
        let mut volume = Volume::new(false);
        [3, 5].into_iter().for_each(|at| volume.map.add_snapshot(Sequence(at)));
        volume.versions(&[1, 7]).await;
        volume.write(3, 0);
        volume.chunks().await;
        assert!(volume.is_proven(1).await);
        assert!(!volume.is_proven(5).await, "a version of sequence 5 may be lost, or yet to come");
        let mut ends = Vec::new();
        for at in volume.chunks().await {
            let page = volume.disk.pages.borrow()[&at.offset].clone();
            ends.extend(page[32..].chunks(25).map(|record| (record[4], record[19])));
        }
        assert_eq!(ends, [(1, 3), (3, 0)]);
    });
}

/// Hosts write on while chunks are lost, snapshots are deleted and the level rises.
#[test]
fn what_is_proven_is_right_and_stays_proven_until_its_own_page_is_lost() {
    let (mut proven, mut wrong) = (0, 0);
    for seed in 0..30 {
        run(async {
            let (mut dice, mut volume) = (Dice::new(seed), Volume::new(true));
            let mut head = vec![Sequence(0); BLOCKS as usize];
            let mut cuts = BTreeMap::<u64, (Vec<Sequence>, Vec<bool>)>::new();
            for sequence in 1..300 {
                let is_old = sequence < 60 * (seed % 2);
                volume.disk.is_old.set(is_old);
                let block = dice.roll(BLOCKS);
                volume.write(sequence, block);
                head[block as usize] = Sequence(sequence);
                match dice.roll(20) {
                    0..3 => {
                        volume.map.add_snapshot(Sequence(sequence));
                        cuts.insert(sequence, (head.clone(), vec![false; head.len()]));
                    }
                    3 => {
                        let gone = cuts.keys().nth(dice.roll(8) as usize).copied();
                        gone.inspect(|at| _ = volume.map.remove_snapshot(Sequence(*at)));
                        cuts.retain(|at, _| Some(*at) != gone);
                    }
                    4 if !is_old => {
                        let chunks = volume.chunks().await;
                        chunks
                            .get(dice.roll(6) as usize)
                            .inspect(|at| _ = volume.map.lose(0, **at, false));
                        cuts.values_mut().for_each(|(_, was)| was.fill(false));
                    }
                    5..10 => drop(volume.chunks().await),
                    _ => {}
                }
                for (&at, (right, was)) in cuts.iter_mut().filter(|_| !is_old) {
                    let shown = volume.map.sequences(Some(Sequence(at)), ALL).await.unwrap();
                    let is = volume.map.proven(Sequence(at), ALL).await.unwrap();
                    for nth in 0..is.len() {
                        assert!(!is[nth] || shown[nth] == right[nth], "{seed}: {nth} at {at}");
                        assert!(is[nth] || !was[nth], "{seed}: {nth} at {at} was proven");
                        proven += usize::from(is[nth]);
                        wrong += usize::from(shown[nth] != right[nth]);
                    }
                    *was = is;
                }
            }
        });
    }
    assert!(proven > 10_000 && wrong > 10_000, "{proven} proven, {wrong} wrong");
}

/// The tombstone has expired, and hides nothing that the map knows of.
#[test]
fn a_shelved_page_brings_no_trimmed_block_back() {
    run(async {
        let mut volume = Volume::new(false);
        volume.versions(&[1]).await;
        volume.map.trim(Sequence(2), 0, 1);
        let chunks = volume.chunks().await;
        let (blocks, loss) = volume.map.lose(0, chunks[0], true).unwrap();
        let mut lost = LostBlocks::default();
        lost.add(blocks, loss);
        volume.map.expire_tombstones(Sequence(2));
        volume.map.trim(Sequence(3), 0, 1);
        volume.chunks().await;
        assert!(volume.map.restore_shelf(0, || Some(lost.clone())).await.unwrap());
        volume.chunks().await;
        for (at, shown) in [(Some(Sequence(1)), 1), (None, 2)] {
            assert_eq!(volume.map.sequences(at, ALL).await.unwrap()[0], Sequence(shown));
        }
    });
}
