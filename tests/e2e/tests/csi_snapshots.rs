//! Snapshots, restores and clones through the CSI driver: real processes, real mounts.

use std::fs;

use ballast_csi_shim::steps::Step;
use ballast_csi_shim::v1::volume_capability::access_mode::Mode;
use ballast_e2e::process::{self, run};
use ballast_e2e::wait::until_true;
use nix::sys::signal::Signal;
use tonic::{Code, Status};

use crate::csi_driver::snapshots::{from_snapshot, from_volume};
use crate::csi_driver::{Csi, MIB, Used, block, bytes_of, code, mounted};

const FILE_SYSTEMS: [(&str, i64); 2] = [("ext4", 64), ("xfs", 320)];

/// By how much a restored volume is larger than its snapshot, in MiB.
const MORE: i64 = 64;

/// Writes a small file and syncs only that, so its metadata may be in the journal alone.
fn write(used: &Used, text: &str) {
    let path = format!("{}/file", used.staging);
    fs::write(&path, text).expect("it can be written");
    fs::File::open(&path).and_then(|file| file.sync_all()).expect("it can be synced");
}

fn read(used: &Used) -> String {
    fs::read_to_string(format!("{}/file", used.staging)).expect("the file is there")
}

/// A staged volume whose file says "first".
#[track_caller]
fn source(csi: &Csi, fs_type: &str, mib: i64) -> Used {
    let used = csi.create(fs_type, mib, mounted(Mode::SingleNodeWriter, fs_type));
    csi.stage(&used).expect("it is staged");
    write(&used, "first");
    used
}

#[track_caller]
fn assert_larger(csi: &Csi, copy: &Used, source: &Used) {
    let bytes = |used: &Used| bytes_of(&csi.stats(used, &used.staging));
    let grown = bytes(copy) - bytes(source);
    assert!(grown > (MORE - 14) * MIB, "the file system has grown by {grown} bytes");
}

#[test]
fn copies_are_mounted_beside_their_source_and_outlive_it() {
    let csi = Csi::with_snapshots("csi-copies");
    for (fs_type, mib) in FILE_SYSTEMS {
        let source = source(&csi, fs_type, mib);
        let (id, capability) = (&source.volume.volume_id, &source.capability);
        let snapshot = csi.snapshot(&source, "first").expect("it is taken");
        assert!(snapshot.ready_to_use && snapshot.size_bytes == mib * MIB, "{snapshot:?}");
        write(&source, "second");
        let clone = csi.copy("clone", mib, capability, &from_volume(&source));
        write(&source, "third");
        let first = from_snapshot(&snapshot);
        let small = csi.ask_for_copy("small", mib - 1, capability, &first);
        assert_eq!(code(small), Code::OutOfRange);
        let restored = csi.copy("restored", mib + MORE, capability, &first);
        for copy in [&clone, &restored] {
            csi.stage(copy).expect("it is staged beside its source");
        }
        assert_larger(&csi, &restored, &source);
        assert_eq!([&restored, &clone, &source].map(read), ["first", "second", "third"]);
        write(&restored, "its own");

        csi.finish(&source);
        assert_eq!(csi.snapshots(id), std::slice::from_ref(&snapshot));
        let late = csi.copy("late", mib, capability, &first);
        csi.delete_snapshot(&snapshot).expect("it is deleted under its clones");
        assert_eq!(csi.snapshots(""), []);
        assert_eq!(code(csi.ask_for_copy("none", mib, capability, &first)), Code::NotFound);
        let again = csi.ask_for_copy("late", mib, capability, &first).expect("it is found");
        assert_eq!(again.volume, late.volume);
        for (copy, text) in [(&late, "first"), (&clone, "second"), (&restored, "its own")] {
            // Not from the page cache.
            csi.unstage(copy).expect("it is unstaged");
            csi.stage(copy).expect("it is staged");
            assert_eq!(read(copy), text);
            csi.finish(copy);
        }
    }
    csi.assert_nothing_left();
}

/// What dies while the driver stands between two steps.
#[derive(Clone, Copy)]
enum Victim {
    Driver,
    /// The node that the driver asks first.
    Node,
}

/// Makes a call that is interrupted at `step`, repeats it, and returns the second answer.
#[track_caller]
fn interrupted<T: Send>(
    csi: &mut Csi,
    (step, victim): (Step, Victim),
    call: impl Fn(&Csi) -> Result<T, Status> + Sync,
) -> T {
    csi.start_driver_stopping_at(Some(step));
    let driver = csi.driver().pid();
    std::thread::scope(|scope| {
        let caller = scope.spawn(|| call(csi).map(drop));
        until_true("the step", 60, || {
            assert!(!caller.is_finished(), "the call ended without {step:?}");
            process::is_stopped(driver)
        });
        match victim {
            Victim::Driver => process::kill_and_wait(driver),
            Victim::Node => {
                process::kill_and_wait(csi.cluster.node(1).pid);
                process::send(driver, Signal::SIGCONT);
            }
        }
    });
    csi.start_driver_stopping_at(None);
    let answer = call(csi).unwrap_or_else(|status| panic!("after {step:?}: {status:?}"));
    if matches!(victim, Victim::Node) {
        csi.cluster.restart(1);
    }
    answer
}

mod long {
    use super::*;

    #[test]
    fn a_copy_of_a_mounted_volume_is_read_only_after_it_was_mounted_for_writing() {
        let csi = Csi::with_snapshots("csi-copy-readers");
        for (fs_type, mib) in FILE_SYSTEMS {
            let source = source(&csi, fs_type, mib);
            let readers = mounted(Mode::MultiNodeReaderOnly, fs_type);
            let early = csi.copy("early", mib, &readers, &from_volume(&source));
            let refused = csi.stage(&early).expect_err("the file is in the journal only");
            assert_eq!(refused.code(), Code::FailedPrecondition, "{refused:?}");
            assert!(refused.message().contains("mount it once for writing"), "{refused:?}");
            let replayed = csi.copy("replayed", mib, &source.capability, &from_volume(&early));
            csi.stage(&replayed).expect("its journal is replayed");
            csi.unstage(&replayed).expect("it is unstaged");
            let reader = csi.copy("reader", mib, &readers, &from_volume(&replayed));
            csi.stage(&reader).expect("its journal is clean");
            assert_eq!(read(&reader), "first");
            for used in [&source, &replayed, &early, &reader] {
                csi.finish(used);
            }
        }
        csi.assert_nothing_left();
    }

    /// The driver's side of never-format-data, for volumes that have written nothing themselves.
    #[test]
    fn a_copy_is_formatted_only_if_its_source_was_blank() {
        let csi = Csi::with_snapshots("csi-copy-format");
        let (raw, files) = (block(Mode::SingleNodeWriter), mounted(Mode::SingleNodeWriter, "ext4"));
        let source = csi.create("raw", 32, raw.clone());
        let blank = csi.snapshot(&source, "blank").expect("it is taken");
        csi.stage(&source).expect("it is staged");
        let device = format!("of={}", csi.publish(&source, "device").expect("it is published"));
        // Far from where a probe looks.
        run(
            "dd",
            &["if=/dev/urandom", &device, "bs=1M", "seek=9", "count=1", "conv=notrunc,fsync"],
        );
        csi.unpublish(&source, "device").expect("it is unpublished");

        let written = csi.copy("written", 32, &files, &from_volume(&source));
        let refused = csi.stage(&written).expect_err("it holds data");
        assert!(refused.message().contains("not formatted"), "{refused:?}");
        let empty = csi.copy("empty", 32, &files, &from_snapshot(&blank));
        csi.stage(&empty).expect("it is formatted");
        let xfs = mounted(Mode::SingleNodeWriter, "xfs");
        let other = csi.copy("other", 320, &xfs, &from_volume(&empty));
        let refused = csi.stage(&other).expect_err("it holds another file system");
        assert!(refused.message().contains("it holds ext4"), "{refused:?}");

        let sums = [&source, &written].map(|used| {
            csi.unstage(used).expect("it is unstaged");
            let used = Used { capability: raw.clone(), ..used.clone() };
            csi.stage(&used).expect("it is staged");
            let device = csi.publish(&used, "device").expect("it is published");
            let sum = run("sha256sum", &[&device]);
            csi.unpublish(&used, "device").expect("it is unpublished");
            sum
        });
        assert_eq!(sums[0], sums[1]);
        for used in [&source, &written, &empty, &other] {
            csi.finish(used);
        }
        csi.delete_snapshot(&blank).expect("it is deleted");
        csi.assert_nothing_left();
    }

    #[test]
    fn snapshots_and_copies_are_made_once_whoever_is_killed_meanwhile() {
        let mut csi = Csi::with_snapshots("csi-copy-killed");
        for victim in [Victim::Driver, Victim::Node] {
            let source = source(&csi, "ext4", 32);
            let take = |csi: &Csi| csi.snapshot(&source, "first");
            let snapshot = interrupted(&mut csi, (Step::SnapshotCreated, victim), take);
            assert_eq!(csi.snapshots(""), std::slice::from_ref(&snapshot));
            let sources = [("restored", from_snapshot(&snapshot)), ("clone", from_volume(&source))];
            let copies = sources.map(|(name, from)| {
                let create = |csi: &Csi| csi.ask_for_copy(name, 32, &source.capability, &from);
                interrupted(&mut csi, (Step::VolumeCreated, victim), create)
            });
            write(&source, "second");
            csi.unstage(&source).expect("it is unstaged");
            csi.release(&source).expect("the lease is given back");
            interrupted(&mut csi, (Step::VolumeDeleted, victim), |csi| csi.delete(&source));
            let delete = |csi: &Csi| csi.delete_snapshot(&snapshot);
            interrupted(&mut csi, (Step::SnapshotDeleted, victim), delete);
            assert_eq!(csi.snapshots(""), []);
            for mut copy in copies {
                copy.context = csi.attach(&copy).expect("it is published");
                csi.stage(&copy).expect("it is staged");
                assert_eq!(read(&copy), "first");
                csi.finish(&copy);
            }
            csi.assert_nothing_left();
        }
    }

    /// No NodeExpandVolume follows a restore, so the repeated staging has to finish the growth.
    #[test]
    fn a_larger_restore_grows_although_its_staging_is_killed() {
        let mut csi = Csi::with_snapshots("csi-restore-killed");
        for (fs_type, mib) in FILE_SYSTEMS {
            let source = source(&csi, fs_type, mib);
            let snapshot = csi.snapshot(&source, "first").expect("it is taken");
            for step in [Step::MountStarted, Step::Mounted, Step::GrowthStarted] {
                let name = format!("{fs_type}-{}", step as usize);
                let copy =
                    csi.copy(&name, mib + MORE, &source.capability, &from_snapshot(&snapshot));
                interrupted(&mut csi, (step, Victim::Driver), |csi| csi.stage(&copy));
                assert_larger(&csi, &copy, &source);
                assert_eq!(read(&copy), "first");
                csi.finish(&copy);
            }
            csi.delete_snapshot(&snapshot).expect("it is deleted");
            csi.finish(&source);
        }
        csi.assert_nothing_left();
    }
}
