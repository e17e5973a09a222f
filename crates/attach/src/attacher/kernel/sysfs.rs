//! The attributes of the kernel's NBD devices in /sys.

use std::path::{Path, PathBuf};
use std::time::Duration;

use super::super::Attachment;
use crate::host::{files, release};

/// The `backend` attribute that identifies this attachment's device.
pub(super) fn backend(attachment: &Attachment) -> String {
    of_volume(&attachment.owner, &attachment.volume_id) + &attachment.export
}

/// The `backend` prefix for this owner and volume, under any lease.
pub(super) fn of_volume(owner: &str, volume_id: &str) -> String {
    format!("{owner}/{volume_id}/")
}

/// The connected devices, each with its `backend`.
pub(super) fn devices() -> Vec<(u32, String)> {
    let device = |name: String| {
        let number = name.strip_prefix("nbd")?.parse().ok()?;
        let folder = Path::new("/sys/block").join(name);
        let backend = std::fs::read_to_string(folder.join("backend")).ok()?;
        // Only a connected device has a pid.
        folder.join("pid").exists().then(|| (number, backend.trim().to_owned()))
    };
    let mut found = Vec::from_iter(files::names_in("/sys/block").filter_map(device));
    found.sort();
    found
}

/// The connected devices of the attachment's owner and volume, under any lease.
pub(super) fn devices_of(attachment: &Attachment) -> impl Iterator<Item = (u32, String)> {
    let prefix = of_volume(&attachment.owner, &attachment.volume_id);
    devices().into_iter().filter(move |(_, backend)| backend.starts_with(&prefix))
}

/// A device's `backend`, if it is connected or open.
pub(super) fn backend_of(index: u32) -> Option<String> {
    devices().into_iter().find(|(other, _)| *other == index).map(|(_, backend)| backend)
}

pub(super) fn path_of(index: u32) -> PathBuf {
    PathBuf::from(format!("/dev/nbd{index}"))
}

/// Hardware queues of a device: the connections that the kernel uses.
pub(super) fn queues(index: u32) -> u16 {
    let queues = std::fs::read_dir(format!("/sys/block/nbd{index}/mq"));
    queues.map_or(1, |queues| u16::try_from(queues.count()).unwrap_or(1).max(1))
}

/// A device's I/O counters, which change with every request; `None` while requests are in flight.
pub(super) fn quiet_at(index: u32) -> Option<String> {
    let text = std::fs::read_to_string(format!("/sys/block/nbd{index}/stat")).ok()?;
    quiet(&text).then_some(text)
}

/// The ninth number counts the requests under way.
fn quiet(stat: &str) -> bool {
    stat.split_ascii_whitespace().nth(8) == Some("0")
}

/// How many requests a device has completed, including failures; `None` if none is in flight.
pub(super) fn completed_beside_others(index: u32) -> Option<u64> {
    let text = std::fs::read_to_string(format!("/sys/block/nbd{index}/stat")).ok()?;
    (!quiet(&text)).then(|| release::completed(&[path_of(index)])[0])
}

/// Sets how often the kernel checks unanswered requests on a device that has no timeout.
pub(super) fn check_requests_every(device: &Path, every: Duration) {
    /// The default for devices without a timeout; any other value is a real timeout.
    const WITHOUT: &str = "30000";
    let name = device.file_name().unwrap_or_default();
    let path = Path::new("/sys/block").join(name).join("queue/io_timeout");
    let done = std::fs::read_to_string(&path).and_then(|now| match now.trim() {
        WITHOUT => std::fs::write(&path, every.as_millis().to_string()),
        _ => Ok(()),
    });
    if let Err(error) = done {
        tracing::warn!(
            %error, ?path,
            "cannot set the device's io_timeout, so a failover may delay requests by 30 s"
        );
    }
}

/// Whether the kernel can wait for a slow server on a single-connection device, and resends
/// requests in flight after a reconnect. On older kernels a lost connection may cause I/O errors.
pub(super) fn waits_on_one_connection() -> bool {
    let release = std::fs::read_to_string("/proc/sys/kernel/osrelease");
    release.is_ok_and(|release| version(&release) >= Some((5, 10)))
}

/// Major and minor version of a release such as `6.1.0-18-amd64`.
fn version(release: &str) -> Option<(u32, u32)> {
    let mut numbers =
        release.split(|character: char| !character.is_ascii_digit()).map(|part| part.parse().ok());
    Some((numbers.next()??, numbers.next()??))
}

/// The number of possible CPUs, which limits how many queues the kernel gives a device.
pub(super) fn processors() -> u16 {
    let text = std::fs::read_to_string("/sys/devices/system/cpu/possible");
    text.ok().and_then(|text| count(&text)).unwrap_or(1)
}

/// Counts the CPUs up to the last in a list such as `0-3` or `0`.
fn count(list: &str) -> Option<u16> {
    let last: u16 = list.trim().rsplit([',', '-']).next()?.parse().ok()?;
    last.checked_add(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_lists_io_counters_and_kernel_releases_are_parsed() {
        assert_eq!(count("0-3\n"), Some(4));
        assert_eq!(count("0\n"), Some(1));
        assert_eq!(count("0,2-11\n"), Some(12));
        assert_eq!(count("\n"), None);
        assert!(quiet("  1 0 8 3 5 0 40 9 0 12 12 0 0 0 0 0 0\n"));
        assert!(!quiet("  1 0 8 3 5 0 40 9 2 12 12 0 0 0 0 0 0\n"));
        assert!(!quiet(""));
        assert!(processors() >= 1);
        assert_eq!(version("6.1.0-18-amd64\n"), Some((6, 1)));
        assert!(version("5.9.16+") < Some((5, 10)) && version("5.10") == Some((5, 10)));
        assert_eq!(version(""), None);
    }
}
