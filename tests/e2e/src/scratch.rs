//! Folders for one test each, most of them below `target/e2e`, gone when the test ends well.
//!
//! What an interrupted test left behind (processes, mounts, loop devices, folders) is removed when
//! the next process makes its first folder, and only if its owner is dead.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Once;
use std::time::Duration;

use crate::process;

static CLEAN_UP: Once = Once::new();

/// Marks the folder of a failed test.
const FAILED: &str = "test-failed";

/// How long a failed test's folder is kept. Each test may be a process of its own, so the next one
/// begins before anybody has read the logs.
const KEEP_FAILED: Duration = Duration::from_hours(1);

/// A folder of its own for one test.
#[derive(Debug)]
pub struct Scratch {
    path: PathBuf,
}

impl Scratch {
    /// Creates a folder named after the test and this process.
    pub fn new(test: &str) -> Scratch {
        CLEAN_UP.call_once(clean_up);
        Scratch::below(&root(), test)
    }

    /// Creates a folder that other users can enter; they may have no access to `target`.
    pub fn public(test: &str) -> Scratch {
        CLEAN_UP.call_once(clean_up);
        Scratch::below(&public_root(), test)
    }

    fn below(root: &Path, test: &str) -> Scratch {
        let path = root.join(format!("{test}-{}", std::process::id()));
        fs::create_dir_all(&path).expect("a folder can be made");
        Scratch { path }
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// A path in it, as text for command lines.
    pub fn file(&self, name: &str) -> String {
        self.path.join(name).display().to_string()
    }

    /// Keeps later tests from removing the folder of one that has failed.
    pub(crate) fn keep(&self) {
        // Without the mark the folder is only removed earlier.
        let _ = File::create(self.path.join(FAILED));
        eprintln!("kept for an hour: {}", self.path.display());
    }
}

impl Drop for Scratch {
    /// Keeps the folder of a failed test: its logs say why.
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.keep();
        } else if let Err(error) = fs::remove_dir_all(&self.path) {
            eprintln!("{} stays: {error}", self.path.display());
        }
    }
}

/// The build's `target/e2e`.
pub fn root() -> PathBuf {
    binaries().parent().expect("binaries lie in target/PROFILE").join("e2e")
}

/// Waits for the lock of this name, which all test processes share, and holds it until the file is
/// dropped.
pub fn lock(name: &str) -> File {
    let path = root().join(format!("{name}.lock"));
    let file = fs::create_dir_all(root()).and_then(|()| File::create(&path));
    let locked = file.and_then(|file| file.lock().map(|()| file));
    locked.unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

fn public_root() -> PathBuf {
    std::env::temp_dir().join("ballast-e2e")
}

/// The folder of the built binaries, derived from the path of the running test or benchmark.
/// `BALLAST_PROGRAMS` names another folder of `target`, such as that of a release build.
pub fn binaries() -> PathBuf {
    if let Some(folder) = std::env::var_os("BALLAST_PROGRAMS") {
        return folder.into();
    }
    let test = std::env::current_exe().expect("a process knows its program");
    let folder = test.parent().expect("a program lies in a folder");
    // Tests lie in target/PROFILE/build/PACKAGE/HASH/out.
    let levels = if folder.ends_with("out") { 4 } else { 0 };
    folder.ancestors().nth(levels).expect("it is in cargo's folder").to_path_buf()
}

/// A program of this project.
pub fn program(name: &str) -> PathBuf {
    let path = binaries().join(name);
    assert!(path.exists(), "{} is missing: cargo build --workspace --bins", path.display());
    path
}

/// Cleans up after interrupted runs.
fn clean_up() {
    // A second process might detach a loop device whose number a running test has got meanwhile.
    let _alone = lock("clean-up");
    let entries = [root(), public_root()].into_iter().filter_map(|root| fs::read_dir(root).ok());
    for entry in entries.flatten().flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        let owner = name.rsplit('-').next().and_then(|pid| pid.parse().ok());
        if owner.is_some_and(|pid| !process::is_alive(pid)) && !has_just_failed(&entry.path()) {
            clear(&entry.path());
        }
    }
}

fn has_just_failed(folder: &Path) -> bool {
    let failed = fs::metadata(folder.join(FAILED)).and_then(|mark| mark.modified());
    failed.is_ok_and(|time| time.elapsed().is_ok_and(|age| age < KEEP_FAILED))
}

fn clear(folder: &Path) {
    for pid in process::with_argument_below(folder) {
        process::kill_and_wait(pid);
    }
    unmount_below(folder);
    // A folder that cannot be removed now is tried again by the next run.
    let _ = fs::remove_dir_all(folder);
}

/// Unmounts everything below a folder, the innermost first, with its loop devices.
pub fn unmount_below(folder: &Path) {
    let folder = folder.display().to_string();
    let loops = Command::new("losetup").args(["-nO", "NAME,BACK-FILE"]).output();
    let loops = loops.map_or_default(|o| String::from_utf8_lossy_owned(o.stdout));
    let loops = loops.lines().filter_map(|line| line.split_once(' '));
    let loops: Vec<(&str, &str)> = loops.map(|(device, file)| (device, file.trim())).collect();
    // The driver names a read-only device after the volume, which is also in its link's path.
    let is_above_ours = |file: &str| {
        let volume = file.strip_prefix("/dev/ballast-ro-").and_then(|rest| rest.get(..36));
        let is_link =
            |link: &str| link.starts_with(&folder) && volume.is_some_and(|id| link.contains(id));
        loops.iter().any(|(_, link)| is_link(link))
    };
    let ours = loops.iter().filter(|(_, file)| file.starts_with(&folder) || is_above_ours(file));
    let ours: Vec<&str> = ours.map(|(device, _)| *device).collect();
    let mounts = fs::read_to_string("/proc/self/mounts").unwrap_or_default();
    // Detach first, which takes effect at the last close. Unmounting may free a device by itself,
    // and its number may then be another test's.
    for device in &ours {
        let _ = Command::new("losetup").args(["-d", device]).status();
    }
    for line in mounts.lines().rev() {
        let mut words = line.split(' ');
        let (source, target) = (words.next().unwrap_or(""), words.next().unwrap_or(""));
        if ours.contains(&source) || target.starts_with(&folder) {
            let _ = Command::new("umount").args(["-l", target]).status();
        }
    }
}
