//! Unmerged moves of a version whose page is lost.

use std::rc::Rc;

use ballast_block::{BlockRange, Sequence};

use super::disk::Disk;
use super::random::run;
use crate::{ExtentMap, Move, PageAddress, PageCache, Place};

#[test]
fn only_the_last_copy_of_a_lost_version_is_freed() {
    for places in [&[10, 20][..], &[10, 20, 30], &[10, 20, 30, 40], &[10, 20, 30, 20]] {
        run(async {
            let (disk, sequence) = (Rc::new(Disk::default()), Sequence(1));
            let map = ExtentMap::new(disk.clone(), &PageCache::new(1 << 20));
            let allocate = |place| {
                assert!(disk.accounts.borrow_mut().live.insert(place));
                Place(place)
            };
            map.write(sequence, BlockRange::new(7, 1), allocate(places[0]), &[0]);
            map.merge(0).await.unwrap();
            map.write_frozen(map.freeze()).await.unwrap();
            for pair in places.windows(2) {
                let (from, to) = (Place(pair[0]), allocate(pair[1]));
                map.relocate(&[Move { block: 7, sequence, from, to }]);
            }
            let (offset, head) = disk.pages.borrow_mut().pop_first().unwrap();
            map.lose(0, PageAddress { offset, length: head.len() as u32 }, false).unwrap();

            // The disk panics at a second free, which in a pool could hit a reused place.
            map.merge(0).await.unwrap();
            assert!(disk.accounts.borrow().live.is_empty(), "{places:?}");
        });
    }
}
