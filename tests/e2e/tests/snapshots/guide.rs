//! The procedures of `docs/guide/snapshots.md`, as they are printed.

use ballast_e2e::cluster::MIB;
use ballast_e2e::guide::{Section, Shell};

use super::image::Image;
use super::{ctl, start};

#[test]
fn snapshots_and_clones_are_made_as_the_guide_says() {
    let cluster = start("snapshot-guide", 3, 4);
    let mut shell = Shell::beside(&cluster);
    ctl(&cluster, "volume create db --size 16MiB --wait");
    let mut db = Image::blank("db", 16);
    db.write(&cluster, 1, 0, 4 * MIB);

    let listed = shell.follow(&mut Section::of("snapshots", "Take a snapshot"), 2);
    assert!(listed.lines().any(|line| line.starts_with("db-monday ")), "{listed}");
    let monday = db.clone();
    db.write(&cluster, 3, MIB, 6 * MIB);
    shell.follow(&mut Section::of("snapshots", "Read a snapshot"), 3);
    monday.assert_in(&cluster.scratch.file("db-monday.raw"));

    shell.follow(&mut Section::of("snapshots", "Restore or clone"), 2);
    monday.assert_at(&cluster.uri_of(1, "db-again"));
    cluster.wait_known("db-test");
    db.assert_at(&cluster.uri_of(1, "db-test"));
    shell.follow(&mut Section::of("snapshots", "Roll a volume back"), 1);
    monday.assert_at(&cluster.uri_of(1, "db"));
    shell.follow(&mut Section::of("snapshots", "Flatten a clone"), 1);
    db.assert_at(&cluster.uri_of(1, "db-test"));
}
