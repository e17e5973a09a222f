//! Rolling a volume back, and flattening a clone.

use ballast_e2e::cluster::MIB;
use ballast_e2e::wait;

use super::image::Image;
use super::{assert_refused, ctl, json, names, start, wait_for_number};

#[test]
fn a_volume_is_rolled_back_and_the_rollback_is_undone() {
    let cluster = start("rollback", 3, 8);
    let mut demo = Image::blank("demo", 8);
    demo.write(&cluster, 1, 0, 3 * MIB);
    let good = demo.snapshot(&cluster, "good");
    demo.write(&cluster, 2, 2 * MIB, 3 * MIB);
    demo.trim(&cluster, 0, MIB);

    assert_refused(&cluster, "snapshot create good --volume demo --new", "exists");
    ctl(&cluster, "volume attach demo --host user");
    assert_refused(&cluster, "volume rollback demo --to good", "--force");
    assert_eq!(names(&cluster, "snapshot list", "snapshots"), ["good"]);
    let said = ctl(&cluster, "volume rollback demo --to good --force");
    assert!(said.contains("is rolled back") && said.contains("demo-before-rollback-1"), "{said}");
    good.named("demo").assert_volume(&cluster);

    let undone = json(&cluster, "volume rollback demo --to demo-before-rollback-1 --discard");
    assert_eq!(undone["volume"]["rollback"]["phase"], "done");
    demo.assert_at(&cluster.uri(1));
    assert_eq!(names(&cluster, "snapshot list", "snapshots").len(), 2);
}

#[test]
fn a_flattened_clone_lets_its_source_go() {
    let cluster = start("flatten", 3, 8);
    let mut demo = Image::blank("demo", 8);
    demo.write(&cluster, 1, 0, 4 * MIB);
    let mut clone = demo.clone_as(&cluster, "volume", "copy", 8);
    clone.write(&cluster, 2, 0, 8192);
    assert_eq!(ctl(&cluster, "volume flatten copy --wait"), "volume copy is flattened\n");
    ctl(&cluster, "volume delete demo --yes");
    let is_gone = || names(&cluster, "snapshot list --all", "snapshots").is_empty();
    wait::until_true("nothing is kept for the clone", 60, is_gone);
    clone.assert_volume(&cluster);
    wait_for_number(&cluster, "volume show copy", "/volume/used_bytes", 4 * MIB);
}

mod long {
    use super::*;

    #[test]
    fn the_hundredth_restore_in_a_row_works_and_keeps_little() {
        let cluster = start("restores", 3, 4);
        let mut volume = Image::blank("demo", 4);
        for round in 0..100 {
            volume.write(&cluster, round + 1, u64::from(round) * 8192, 65536);
            let (old, snapshot) = (volume.name.clone(), volume.snapshot(&cluster, "last"));
            volume = snapshot.clone_as(&cluster, "snapshot", &format!("v{round}"), 4);
            ctl(&cluster, "snapshot delete last --yes");
            ctl(&cluster, &format!("volume delete {old} --yes"));
        }
        volume.assert_volume(&cluster);
        assert!(names(&cluster, "snapshot list --all", "snapshots").len() <= 16);
    }

    #[test]
    fn a_deleted_source_that_its_clone_has_overwritten_is_freed_unasked() {
        let cluster = start("overwritten", 3, 16);
        let mut demo = Image::blank("demo", 16);
        demo.write(&cluster, 1, 0, 16 * MIB);
        let mut clone = demo.clone_as(&cluster, "volume", "copy", 16);
        ctl(&cluster, "volume delete demo --yes");
        clone.write(&cluster, 2, MIB, 15 * MIB);
        let is_gone = || names(&cluster, "snapshot list --all", "snapshots").is_empty();
        wait::until_true("nothing is kept for the clone", 120, is_gone);
        clone.assert_volume(&cluster);
    }
}
