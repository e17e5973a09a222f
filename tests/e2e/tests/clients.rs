//! Other projects' NBD clients on three nodes: bytes in, the same bytes out.

use ballast_e2e::cluster::{Cluster, Options};
use ballast_e2e::filesystem::{self, EXT4, XFS};
use ballast_e2e::{clients, process};

/// Creates a volume with space for a file system's image, and returns its URI.
fn fresh_volume(cluster: &Cluster, node: u32, name: &str) -> String {
    cluster.ballastctl(node, &["volume", "create", name, "--size", "256MiB", "--wait"]);
    cluster.uri_of(node, name)
}

#[test]
fn the_tools_of_qemu_and_libnbd_read_back_what_they_wrote() {
    let cluster = Cluster::start("tools");
    clients::map_shows_holes(&cluster.uri(1), 4096);
    let listed = process::run("nbdinfo", &["--list", &cluster.node(3).nbd]);
    assert!(listed.contains("demo"), "{listed}");
    clients::qemu_io_odd_patterns(&cluster.uri(3));
    clients::qemu_img_round_trip(&fresh_volume(&cluster, 1, "qemu-img"), &cluster.scratch);
    clients::nbdcopy_round_trip(&fresh_volume(&cluster, 2, "nbdcopy"), &cluster.scratch);
}

#[test]
fn fio_verifies_4k_to_1m_mixed_with_trims() {
    let cluster = Cluster::with("fio", &Options::volume(256).large_pools());
    clients::fio_verifies(&cluster.uri(1), &cluster.scratch);
}

#[test]
fn ext4_is_clean_after_it_was_filled() {
    let cluster = Cluster::with("ext4", &Options::volume(1024));
    let (make, check) = EXT4;
    filesystem::holds_files(&cluster.scratch, &cluster.uri(1), make, check);
}

mod long {
    use super::*;

    #[test]
    fn xfs_is_clean_after_it_was_filled() {
        let cluster = Cluster::with("xfs", &Options::volume(1024));
        let (make, check) = XFS;
        filesystem::holds_files(&cluster.scratch, &cluster.uri(2), make, check);
    }

    #[test]
    fn a_single_node_serves_too() {
        let cluster = Cluster::with("single", &Options { nodes: 1, ..Options::default() });
        clients::qemu_io_odd_patterns(&cluster.uri(1));
    }
}
