//! The host's processes, read from /proc on every call because pids can be reused.

use std::fs;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::Path;

use nix::sys::stat::{major, minor};
use nix::unistd::Pid;

fn all() -> impl Iterator<Item = Pid> {
    super::files::names_in("/proc").filter_map(|name| name.parse().ok()).map(Pid::from_raw)
}

/// The processes that run this subcommand for this path, with their arguments.
pub fn running(subcommand: &str, path: &Path) -> Vec<(Pid, Vec<String>)> {
    let path = path.display().to_string();
    let with_words = |pid| {
        let line = fs::read(format!("/proc/{pid}/cmdline")).ok()?;
        let words: Vec<String> =
            String::from_utf8_lossy(&line).split('\0').map(str::to_owned).collect();
        let runs_it = words.iter().any(|word| word == subcommand);
        (runs_it && words.contains(&path)).then_some((pid, words))
    };
    all().filter_map(with_words).collect()
}

/// Whether a signal or a debugger has stopped a process.
pub fn is_stopped(pid: Pid) -> bool {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    stat.rsplit_once(") ").is_some_and(|(_, state)| state.starts_with(['T', 't']))
}

/// The processes that have a block device or one of its partitions open or mapped, with their
/// names.
pub fn having_open(device: &Path) -> Vec<(Pid, String)> {
    let is_among = |pid: &Pid, list: &str| {
        let mut open = fs::read_dir(format!("/proc/{pid}/{list}")).into_iter().flatten().flatten();
        open.any(|descriptor| is_part_of(&descriptor.path(), device) == Some(true))
    };
    // For most processes, this one read avoids inspecting every mapped library.
    let maps_a_device = |pid: &Pid| {
        let maps = fs::read(format!("/proc/{pid}/maps")).unwrap_or_default();
        String::from_utf8_lossy(&maps).contains(" /dev/")
    };
    let has_it =
        |pid: &Pid| is_among(pid, "fd") || (maps_a_device(pid) && is_among(pid, "map_files"));
    let name = |pid| fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
    all().filter(has_it).map(|pid| (pid, name(pid).trim().to_owned())).collect()
}

fn is_part_of(descriptor: &Path, device: &Path) -> Option<bool> {
    // Do not stat files outside /dev: their file system may block on a server.
    descriptor.read_link().ok().filter(|file| file.starts_with("/dev"))?;
    let number =
        descriptor.metadata().ok().filter(|file| file.file_type().is_block_device())?.rdev();
    let place =
        fs::read_link(format!("/sys/dev/block/{}:{}", major(number), minor(number))).ok()?;
    Some(place.iter().any(|part| Some(part) == device.file_name()))
}
