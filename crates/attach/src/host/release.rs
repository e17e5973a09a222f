//! Waits until the kernel has released devices.
//!
//! An unmount removes the file system from the mount table before writing back, and continues even
//! if its caller is killed. So the table does not show when a device is safe to detach. The
//! kernel's exclusive claim on the device does: it ends after the last write.

use std::fs::{self, File};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::fcntl::OFlag;

use super::files::names_in;
use super::{HostError, within};

/// How often a device is polled until the kernel has released it.
const RELEASE_POLL_TIME: Duration = Duration::from_millis(20);

/// How long an exclusive open may take. A kernel that reads partitions first waits for a server.
const CLAIM_TIME: Duration = Duration::from_secs(20);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Release {
    /// Nothing holds the devices.
    Free,
    /// The devices are still held, and completed no request for `Patience::silence`.
    Stalled,
    /// The devices are still held, but requests are completing.
    Slow,
}

#[derive(Clone, Copy, Debug)]
pub struct Patience {
    /// Limit on the time without a completed request.
    pub silence: Duration,
    pub time: Duration,
}

/// Runs `work`, which blocks until write-back is complete, and waits until nothing holds the
/// devices. After a timeout the work continues, and a repeated call finds the devices held.
pub fn wait(
    devices: impl Fn() -> Result<Vec<PathBuf>, HostError>,
    work: impl FnOnce() -> Result<(), HostError> + Send + 'static,
    patience: Patience,
) -> Result<Release, HostError> {
    let (done, ended) = mpsc::channel();
    std::thread::spawn(move || {
        // The caller may have timed out.
        let _ = done.send(work());
    });
    let start = Instant::now();
    let (mut moved, mut before) = (start, completed(&devices()?));
    let mut working = true;
    loop {
        if working {
            match ended.recv_timeout(RELEASE_POLL_TIME) {
                Ok(result) => {
                    result?;
                    working = false;
                }
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => {
                    return Err(HostError::Unexpected(
                        "the thread of an unmount ended without a result: try again".to_owned(),
                    ));
                }
            }
        } else {
            std::thread::sleep(RELEASE_POLL_TIME);
        }
        let devices = devices()?;
        if !working && !any_held(&devices)? {
            return Ok(Release::Free);
        }
        let now = completed(&devices);
        if now != before {
            (moved, before) = (Instant::now(), now);
        }
        if moved.elapsed() >= patience.silence {
            return Ok(Release::Stalled);
        }
        if start.elapsed() >= patience.time {
            return Ok(Release::Slow);
        }
    }
}

fn any_held(devices: &[PathBuf]) -> Result<bool, HostError> {
    for device in devices {
        match is_held(device) {
            Ok(false) => {}
            // If the check times out, assume that the device is held.
            Ok(true) | Err(HostError::Slow { .. }) => return Ok(true),
            Err(error) => return Err(error),
        }
    }
    Ok(false)
}

/// Whether a device is held exclusively: by a file system that is mounted anywhere or still being
/// unmounted, or by mkfs or fsck.
pub fn is_held(device: &Path) -> Result<bool, HostError> {
    let owned = device.to_owned();
    // Close on the other thread too: the last close of a device blocks on write-back.
    let open =
        move || File::options().read(true).custom_flags(OFlag::O_EXCL.bits()).open(owned).map(drop);
    let opened = within(&format!("opening {}", device.display()), CLAIM_TIME, open)?;
    match opened.as_ref().map_err(|error| error.raw_os_error().map(Errno::from_raw)) {
        Ok(()) => Ok(false),
        Err(Some(Errno::EBUSY)) => Ok(true),
        Err(Some(Errno::ENOENT | Errno::ENXIO | Errno::ENODEV)) => Ok(false),
        Err(_) => opened.map(|()| false).map_err(HostError::file(device, "opened")),
    }
}

/// The devices that the host has built on a device or its partitions, such as "md127 on nvme0n1p1".
pub fn holders(device: &Path) -> Vec<String> {
    let name = device.file_name().unwrap_or_default().to_string_lossy();
    holders_in(Path::new("/sys/block"), &name)
}

fn holders_in(disks: &Path, disk: &str) -> Vec<String> {
    let folder = disks.join(disk);
    let partitions = names_in(&folder).filter(|name| name.starts_with(disk));
    let parts = partitions.map(|name| (folder.join(&name), name));
    let mut found = Vec::new();
    for (folder, part) in parts.chain([(folder.clone(), disk.to_owned())]) {
        for holder in names_in(folder.join("holders")) {
            // The device mapper's tools do not take the kernel's name.
            let name = fs::read_to_string(disks.join(&holder).join("dm/name")).unwrap_or(holder);
            found.push(format!("{} on {part}", name.trim()));
        }
    }
    found.sort();
    found
}

/// Requests completed by each device since it was made, with or without an error.
pub fn completed(devices: &[PathBuf]) -> Vec<u64> {
    let count =
        |device: &PathBuf| completed_in(Path::new("/sys/block"), device.file_name()?.to_str()?);
    // A device that is gone counts as having completed everything.
    devices.iter().map(|device| count(device).unwrap_or(u64::MAX)).collect()
}

/// Older kernels count the requests of the NVMe disk `nvme0n1` only on its hidden paths, such as
/// `nvme0c1n1`. So those are added.
fn completed_in(disks: &Path, name: &str) -> Option<u64> {
    // The kernel's Documentation/block/stat.rst: reads, writes, discards, flushes.
    const COUNTS: [usize; 4] = [0, 4, 11, 15];
    let count = |name: &str| {
        let text = fs::read_to_string(disks.join(name).join("stat")).ok()?;
        let words: Vec<u64> =
            text.split_whitespace().filter_map(|word| word.parse().ok()).collect();
        Some(COUNTS.iter().filter_map(|at| words.get(*at)).sum::<u64>())
    };
    let own = count(name)?;
    let Some((subsystem, _)) = name.strip_prefix("nvme").and_then(|rest| rest.split_once('n'))
    else {
        return Some(own);
    };
    let prefix = format!("nvme{subsystem}c");
    let paths = names_in(disks).filter(|disk| disk.starts_with(&prefix));
    Some(own + paths.filter_map(|path| count(&path)).sum::<u64>())
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHORT: Patience =
        Patience { silence: Duration::from_millis(50), time: Duration::from_secs(10) };

    #[test]
    fn the_requests_of_an_nvme_disk_include_those_of_its_paths() {
        let disks = tempfile::tempdir().unwrap();
        let writes =
            [("nbd1", 2), ("nvme1n1", 0), ("nvme1c1n1", 10), ("nvme1c7n1", 5), ("nvme12c1n1", 99)];
        for (name, writes) in writes {
            fs::create_dir_all(disks.path().join(name)).unwrap();
            fs::write(disks.path().join(name).join("stat"), format!("0 0 0 0 {writes} 0")).unwrap();
        }
        let counts = ["nbd1", "nvme1n1", "nvme12n1"].map(|name| completed_in(disks.path(), name));
        assert_eq!(counts, [Some(2), Some(15), None]);
    }

    #[test]
    fn the_holders_of_a_disk_and_of_its_partitions_are_named() {
        let disks = tempfile::tempdir().unwrap();
        for folder in [
            "nvme0n1/holders/bcache0",
            "nvme0n1/nvme0n1p1/holders/md127",
            "nvme0n1/nvme0n1p2/holders/dm-3",
            "nvme1n1/holders",
            "dm-3/dm",
        ] {
            fs::create_dir_all(disks.path().join(folder)).unwrap();
        }
        fs::write(disks.path().join("dm-3/dm/name"), "guest-root\n").unwrap();
        let [held, free] = ["nvme0n1", "nvme1n1"].map(|name| holders_in(disks.path(), name));
        assert_eq!(held, ["bcache0 on nvme0n1", "guest-root on nvme0n1p2", "md127 on nvme0n1p1"]);
        assert_eq!(free, [""; 0]);
    }

    #[test]
    fn hung_work_counts_as_stalled_and_errors_are_returned() {
        let none = || Ok(Vec::new());
        assert_eq!(wait(none, || Ok(()), SHORT).unwrap(), Release::Free);
        let (end, ended) = mpsc::channel::<()>();
        let hang = move || {
            let _ = ended.recv();
            Ok(())
        };
        assert_eq!(wait(none, hang, SHORT).unwrap(), Release::Stalled);
        drop(end);
        let fail = || Err(HostError::Unexpected("in use".to_owned()));
        assert!(wait(none, fail, SHORT).is_err());
        let gone = || Ok(vec![PathBuf::from("/dev/no such device")]);
        assert_eq!(wait(gone, || Ok(()), SHORT).unwrap(), Release::Free);
    }
}
