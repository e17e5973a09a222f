//! The guest's tests of the long tier.

mod by_hand;
mod nbd;
mod nvme_driver;

#[test]
fn xfs_is_staged_published_written_grown_and_unstaged() {
    super::live("xfs", 320);
}
