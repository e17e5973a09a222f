//! A failed page read is retried once, both at load and in a look-up.

use ballast_block::{BlockRange, Sequence};

use super::disk::Mishap;
use super::formats::{reboot, sample};
use super::random::run;
use crate::{ExtentMap, MapError, PageCache};

#[test]
fn a_page_of_any_kind_counts_as_damaged_when_its_second_read_fails_too() {
    run(async {
        let (disk, root) = sample().await;
        let read_all = async |offset: u64, mishaps: &[Mishap]| {
            let disk = reboot(&disk);
            disk.mishaps.borrow_mut().insert(offset, mishaps.to_vec());
            let map = ExtentMap::load(&root, disk.clone(), &PageCache::new(1 << 20)).await?;
            let mut runs = Vec::new();
            for at in [None, Some(Sequence(300))] {
                runs.push(map.lookup(at, BlockRange::new(0, 512)).await?);
            }
            Ok::<_, MapError>((runs, disk.reads.get()))
        };
        let (whole, reads) = read_all(0, &[]).await.unwrap();
        let offsets: Vec<u64> = disk.pages.borrow().keys().copied().collect();
        assert_eq!(offsets.len(), 5, "two heads, a chunk, a leaf, changes");
        for offset in offsets {
            for mishap in [Mishap::Error, Mishap::FlippedBit] {
                let once = read_all(offset, &[mishap]).await.unwrap();
                assert_eq!((&once.0, once.1), (&whole, reads + 1), "{mishap:?} at {offset}");
                match (mishap, read_all(offset, &[mishap; 2]).await.unwrap_err()) {
                    (Mishap::Error, MapError::ReadPage { at, .. })
                    | (Mishap::FlippedBit, MapError::DamagedPage { at, .. }) => {
                        assert_eq!(at.offset, offset);
                    }
                    other => panic!("at {offset}: {other:?}"),
                }
            }
        }
    });
}
