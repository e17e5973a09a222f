//! Tests that need a real kernel, mainly the CSI driver with the kernel's NBD and NVMe clients. The
//! Node service runs in a Debian guest (`ballast_e2e::vm`); three nodes and the controller run on
//! this host.
//!
//! These tests share one boot, so they run in one process, one at a time.

mod long;
mod nvme;
mod tls;

use ballast_csi_shim::v1::volume_capability::access_mode::Mode;
use ballast_csi_shim::v1::volume_usage::Unit;
use tonic::Code;

use crate::csi_driver::{MIB, bytes_of, code, mounted};
use crate::guest_driver::{InGuest, Writer};

#[test]
fn ext4_is_staged_published_written_grown_and_unstaged() {
    live("ext4", 64);
}

/// The life of a volume with a file system, by NBD.
fn live(fs_type: &str, mib: i64) {
    let host = InGuest::start(&format!("vm-{fs_type}"));
    let used = host.create("data", mib, mounted(Mode::SingleNodeMultiWriter, fs_type));
    for _ in 0..2 {
        host.stage(&used).expect("it is staged");
    }
    let target = host.publish(&used, "pod-1").expect("it is published");
    host.publish(&used, "pod-2").expect("a second pod of this host");
    assert_eq!(code(host.unstage(&used)), Code::FailedPrecondition, "it is in use");

    let before = host.stats(&used, &target);
    let connections = host.connections();
    let writer = Writer::start(&host, &target);
    for more in [32, 64] {
        assert_eq!(host.expand(&used, mib + more, &target), (mib + more) * MIB);
        assert_eq!(host.expand_here(&used, mib + more, &target), (mib + more) * MIB);
    }
    writer.goes_on();
    assert_eq!(host.connections(), connections, "the kernel takes a size alone");
    writer.stop(&format!("growing {fs_type}"));
    let after = host.stats(&used, &target);
    let grown = bytes_of(&after) - bytes_of(&before);
    assert!(grown > 50 * MIB, "{before:?} {after:?}");
    assert!(after.iter().any(|usage| usage.unit == Unit::Inodes as i32 && usage.total > 0));

    let sum = host.run(&format!("sha256sum <{target}/blocks"));
    for target in ["pod-1", "pod-2", "pod-2"] {
        host.unpublish(&used, target).expect("it is unpublished");
    }
    host.unstage(&used).expect("it is unstaged");
    host.stage(&used).expect("it is staged once more");
    assert_eq!(host.run(&format!("sha256sum <{}/blocks", used.staging)), sum);
    for _ in 0..2 {
        host.finish(&used);
    }
    host.end();
}
