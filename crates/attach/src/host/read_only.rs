//! Devices that refuse writes, each a loop device over a device that accepts them.
//!
//! A read-only mount of a device node does not keep anybody from writing to the device, and the
//! device's own flag would hold for all its users.
//!
//! Each has a name that its maker chooses. The loop device is made on a device node of that name,
//! so the kernel keeps it as the name of the backing file. The disk's own name would not do: it can
//! pass to another disk, and its folder is gone once the container that opened it is.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use nix::sys::stat::{Mode, SFlag, mknod};

use super::{HostError, disks, files};

/// The devices whose names begin with `prefix`, except those that end with their last close.
pub fn find(prefix: &str) -> Result<Vec<PathBuf>, HostError> {
    let is_named = |file: &Path| {
        file.file_name().is_some_and(|name| name.to_string_lossy().starts_with(prefix))
    };
    let mut found = disks::loops_whose_file(is_named)?;
    found.retain(|device| attribute(device, "loop/autoclear").as_deref() == Some("0"));
    Ok(found)
}

/// Finds or makes the device of this name over `device`. It reads past the cache of `device`.
pub fn make(device: &Path, name: &str) -> Result<PathBuf, HostError> {
    if let Some(found) = find(name)?.pop() {
        return Ok(found);
    }
    let sector = attribute(device, "queue/logical_block_size").and_then(|text| text.parse().ok());
    let gone = || HostError::Unexpected(format!("{} is gone: try again", device.display()));
    let sector = sector.ok_or_else(gone)?;
    let number = fs::metadata(device).map_err(HostError::file(device, "looked at"))?.rdev();
    let node = node(name);
    files::remove_target(&node)?;
    mknod(&node, SFlag::S_IFBLK, Mode::S_IRUSR, number)
        .map_err(|error| HostError::file(&node, "made")(error.into()))?;
    let made = disks::make_loop(&node, true, sector);
    files::remove_target(&node)?;
    made
}

/// Removes the devices whose names begin with `prefix`. One that is open ends with its last close.
///
/// # Errors
/// When losetup fails, or waits for a read that no server answers.
pub fn remove(prefix: &str) -> Result<(), HostError> {
    // A process that was killed within `make` has left its node.
    for name in files::names_in(node("")).filter(|name| name.starts_with(prefix)) {
        files::remove_target(&node(&name))?;
    }
    find(prefix)?.iter().try_for_each(|device| disks::detach_loop(device))
}

/// Other folders may be mounted with `nodev`.
fn node(name: &str) -> PathBuf {
    Path::new("/dev").join(name)
}

fn attribute(device: &Path, name: &str) -> Option<String> {
    let path = Path::new("/sys/block").join(device.file_name()?).join(name);
    Some(fs::read_to_string(path).ok()?.trim().to_owned())
}
