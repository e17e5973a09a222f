//! One node cut off from the others, in each direction, while a client writes.

use std::time::Duration;

use ballast_e2e::cluster::{Cluster, Options};
use ballast_e2e::network::Cut;
use ballast_e2e::times;
use ballast_e2e::verify::{Verify, unix_ms};
use ballast_e2e::wait::until_true;

/// Seconds within which writes must resume.
const GOES_ON: u64 = 15;

/// Cuts node 3 off while it leads, or while node 2 does; the client is on node 1.
fn cut_off(test: &str, cut: Cut, leads: bool) {
    let length = Duration::from_secs(times(6, 20) as u64);
    let mut cluster = Cluster::with(test, &Options::volume(64));
    cluster.move_to_island(3);
    let load = ["--expect-zeroes", "--span-mib", "64"];
    let mut verify = Verify::start(&cluster.scratch, &[&cluster.uri(1)], &load);
    verify.progress(300, 60);
    cluster.move_leader("demo", if leads { 3 } else { 2 });
    let from = unix_ms();
    cluster.island(3).cut(cut, &[]);
    verify.progress(300, GOES_ON);
    let end = from + length.as_millis() as u64;
    until_true("the end of the cut", 60, || unix_ms() >= end);
    verify.progress(50, GOES_ON);
    cluster.island(3).heal();
    cluster.wait_in_sync("demo");
    verify.progress(300, 60);
    assert_eq!(verify.lost, Vec::<u64>::new(), "the client's connection broke");
    let report = verify.finish();
    report.assert_ok();
    let stall = report.longest_stall_between(from, unix_ms());
    println!("{cut:?}, leader {leads}: longest stall {stall} ms");
    cluster.assert_replicas_are_equal();
}

#[test]
fn a_leader_cut_off_both_ways_is_replaced() {
    cut_off("cut-leader-both", Cut::Both, true);
}

mod long {
    use ballast_e2e::cluster::MIB;
    use ballast_e2e::guide::{Section, Shell};

    use super::*;
    use crate::snapshots::image::Image;

    #[test]
    fn a_follower_that_gets_only_small_packets_is_called_stalled() {
        let mut cluster = Cluster::with("small-packets", &Options::volume(16));
        cluster.move_to_island(3);
        cluster.move_leader("demo", 1);
        cluster.island(3).drop_above(1500);
        Image::blank("demo", 16).write(&cluster, 1, 0, 16 * MIB);
        cluster.wait_for_reason("rebuild-stalled", "demo");
        let status = cluster.ballastctl(1, &["status"]);
        assert!(status.contains("(MTU)") && !status.contains("s left"), "{status}");
        let guide = Section::of("trouble", "`rebuild-stalled`, `BallastReplicaCramped`");
        let ping = guide.inline("ping").replace("NODE", "-c 1 -W 1 127.0.0.1");
        let over = |mtu| format!("unshare --net sh -c 'ip link set lo up mtu {mtu} && {ping}'");
        let mut shell = Shell::beside(&cluster);
        shell.run(&over(9000));
        shell.run_failing(&over(8999));
        cluster.island(3).heal();
        cluster.wait_in_sync("demo");
        cluster.assert_replicas_are_equal();
    }

    #[test]
    fn a_follower_cut_off_both_ways_catches_up() {
        cut_off("cut-follower-both", Cut::Both, false);
    }

    #[test]
    fn a_follower_that_cannot_send_catches_up() {
        cut_off("cut-follower-out", Cut::Outgoing, false);
    }

    #[test]
    fn a_follower_that_cannot_receive_catches_up() {
        cut_off("cut-follower-in", Cut::Incoming, false);
    }

    #[test]
    fn a_leader_that_cannot_send_is_replaced() {
        cut_off("cut-leader-out", Cut::Outgoing, true);
    }

    #[test]
    fn a_leader_that_cannot_receive_is_replaced() {
        cut_off("cut-leader-in", Cut::Incoming, true);
    }
}
