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

    assert_refused(&cluster, "snapshot create good --volume demo", "--if-absent");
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
    use std::ops::Range;

    use ballast_e2e::cluster::Cluster;
    use ballast_e2e::process::Running;

    use super::*;

    /// Starts fio on these MiBs of a volume. Each block has, or gets, `stamp` and its own offset.
    fn fio(cluster: &Cluster, volume: &str, mib: Range<u64>, stamp: &str, work: &str) -> Running {
        let (uri, offset, size) = (cluster.uri_of(1, volume), mib.start, mib.end - mib.start);
        let line = format!(
            "fio --name=job --ioengine=nbd --uri={uri} --offset={offset}m --size={size}m --bs=4k \
             --iodepth=8 --verify=pattern --verify_pattern=\"{stamp}\"%o --verify_fatal=1 \
             --verify_state_save=0 --rw={work}"
        );
        let log = cluster.scratch.path().join("fio.log");
        Running::start(&log, &Vec::from_iter(line.split(' ')), false)
    }

    #[track_caller]
    fn assert_passes(mut fio: Running) {
        assert_eq!(fio.wait(300), 0, "{}", fio.log());
    }

    #[test]
    fn a_clone_is_flattened_under_fio_while_its_leader_dies_and_then_moves_alone() {
        let mut cluster = start("flatten-fio", 4, 8);
        ctl(&cluster, "volume delete demo --yes");
        ctl(&cluster, "volume create source --size 64MiB --prefer 1,2,3 --wait");
        cluster.wait_known("source");
        assert_passes(fio(&cluster, "source", 0..64, "inherit.", "write"));
        ctl(&cluster, "volume create copy --from-volume source --wait");
        cluster.wait_known("copy");

        let commands = || cluster.metric(1, "ballast_command_seconds_count");
        let before = commands();
        let load = fio(&cluster, "copy", 0..32, "written.", "randwrite --rate_iops=800");
        wait::until_true("fio writes", 60, || commands() > before + 100);
        cluster.move_leader("copy", 2);
        ctl(&cluster, "volume flatten copy");
        cluster.kill(2);
        ctl(&cluster, "volume flatten copy --wait");
        cluster.restart(2);
        assert_passes(load);

        ctl(&cluster, "volume delete source --yes");
        let is_gone = || names(&cluster, "snapshot list --all", "snapshots").is_empty();
        wait::until_true("nothing is kept for the clone", 60, is_gone);
        wait_for_number(&cluster, "volume show copy", "/volume/used_bytes", 64 * MIB);
        ctl(&cluster, "volume move copy --from 1 --to 4 --wait");
        cluster.wait_in_sync("copy");
        for node in [2, 3, 4] {
            ctl(&cluster, &format!("volume move-leader copy --node {node} --stay"));
            assert_passes(fio(&cluster, "copy", 0..32, "written.", "read"));
            assert_passes(fio(&cluster, "copy", 32..64, "inherit.", "read"));
            assert_eq!(cluster.leader("copy"), node);
        }
    }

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
