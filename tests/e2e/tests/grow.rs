//! A cluster grows from one node to three and five, following `docs/guide/grow.md`, and keeps its
//! data.

use ballast_e2e::plain::Plain;
use ballast_e2e::wait::until_true;

/// Grows the cluster from `before` nodes to `after`, following the guide.
fn grow(plain: &mut Plain, before: usize, after: usize) {
    plain.describe(after);
    for node in before + 1..=after {
        plain.format(node, &[]);
        plain.start(node);
    }
    for node in 1..=before {
        plain.stop(node);
        plain.start(node);
        until_true("it answers again", 60, || plain.ctl(node, &["status"]).status.success());
    }
    plain.wait_well(after, after);
}

#[test]
fn a_cluster_grows_from_one_node_to_three_and_five() {
    let mut plain = Plain::running("grow", 1);
    plain.create(1, "first", "1");
    plain.io(1, "first", "write -P 1 0 1M");

    grow(&mut plain, 1, 3);
    plain.io(2, "first", "read -P 1 0 1M");
    plain.create(3, "second", "3");
    plain.io(3, "second", "write -P 2 0 1M");

    grow(&mut plain, 3, 5);
    plain.create(5, "third", "5");
    plain.io(4, "third", "write -P 3 0 1M");
    for node in [2, 4] {
        plain.kill(node);
    }
    for (volume, pattern) in [("second", 2), ("third", 3)] {
        plain.io(5, volume, &format!("read -P {pattern} 0 1M"));
    }
}

#[test]
fn nodes_that_were_dropped_from_the_files_get_no_new_volume() {
    let mut plain = Plain::running("dropped", 5);
    // Put data on nodes 1 to 3, so that placement would prefer the emptier nodes 4 and 5.
    plain.say(1, "volume create first --size 64MiB --prefer 1,2,3 --wait");
    plain.io(1, "first", "write 0 32M");
    (1..=5).for_each(|node| plain.stop(node));
    plain.describe(3);
    (1..=3).for_each(|node| plain.start(node));
    plain.wait_status(1, "Volumes:     1, 1 ok");
    plain.wait_status(1, "node host-5 is not in the configuration");
    plain.create(1, "second", "3");
    let shown = plain.say(1, "volume show second");
    assert!(!shown.contains("host-4") && !shown.contains("host-5"), "{shown}");
}
