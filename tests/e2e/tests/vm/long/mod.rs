//! The guest's tests of the long tier.

mod boot;
mod by_hand;
mod limits;
mod nbd;
mod nvme_driver;
mod udev;

#[test]
fn xfs_is_staged_published_written_grown_and_unstaged() {
    super::live("xfs", 320);
}
