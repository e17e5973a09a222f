//! A mapping's device as a command sees it: which it is, who uses it, and how it is taken away. Asks no cluster.

use std::fs::File;
use std::io::ErrorKind;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::fcntl::OFlag;

use super::record::Record;
use super::{MapError, keeper};
use crate::attach::fuse::FuseAttacher;
use crate::attach::kernel::{self, KernelAttacher};
use crate::attach::{Attacher, State};
use crate::cli::Nbd;
use crate::host::{HostError, disks, mounts, poll, processes, release, tools, within};
use crate::limits::{DEVICE_TIME, GLANCE_TIME};

/// Whether a new device is to be one of the kernel's NBD client. Loads its module if need be.
pub(super) fn is_by_kernel(nbd: Nbd) -> Result<bool, MapError> {
    let load = || match kernel::is_there() {
        true => Ok(()),
        false => tools::must("modprobe", &["nbd"], DEVICE_TIME).map(drop),
    };
    match nbd {
        Nbd::Kernel => load().map(|()| true).map_err(MapError::NoModule),
        Nbd::Auto if load().is_ok() && kernel::is_there() => Ok(true),
        _ if Path::new("/dev/fuse").exists() => Ok(false),
        _ => Err(MapError::NoFuse),
    }
}

fn attacher(folder: &Path, record: &Record) -> Result<Box<dyn Attacher>, HostError> {
    Ok(match record.kernel {
        true => Box::new(KernelAttacher::unwatching(&record.holder, folder)),
        false => Box::new(FuseAttacher::new(folder, &keeper::program()?)),
    })
}

/// The device, in order or not.
pub(super) fn any(folder: &Path, record: &Record) -> Result<Option<PathBuf>, HostError> {
    Ok(attacher(folder, record)?.devices(&record.attachment())?.pop())
}

/// The device, if all of it is there.
pub(super) fn working(folder: &Path, record: &Record) -> Result<Option<PathBuf>, HostError> {
    Ok(match attacher(folder, record)?.state(&record.attachment())? {
        State::Attached(device) if record.whole => Some(device),
        _ => None,
    })
}

/// Bytes of a device, without opening it; none when it is disconnected.
pub(super) fn size(device: &Path) -> Option<u64> {
    let path = Path::new("/sys/block").join(device.file_name()?).join("size");
    let sectors: u64 = std::fs::read_to_string(path).ok()?.trim().parse().ok()?;
    // In /sys a sector has 512 bytes, whatever the device's own have.
    (sectors > 0).then_some(sectors * 512)
}

/// Takes the device and its keeper away, if nobody uses it and what was written gets to a node within this time.
pub(super) fn remove(folder: &Path, record: &Record, time: Duration) -> Result<(), MapError> {
    let mut claimed = None;
    if let Some(device) = any(folder, record)? {
        refuse_used(folder, record, &device)?;
        // By another process: one that waits for a server can't end. An error means that no write will ever land.
        match tools::run("blockdev", &["--flushbufs", &device.display().to_string()], time) {
            Err(HostError::Slow { .. }) => return Err(MapError::Unwritten(record.volume.clone())),
            ended => drop(ended?),
        }
        claimed = claim(&device)?;
    }
    let attacher = cut_off(folder, record)?;
    drop(claimed);
    Ok(attacher.detach(&record.attachment())?)
}

/// Makes all requests fail, which frees whoever waits for one, and takes the device away once nobody uses it.
pub(super) fn remove_by_force(folder: &Path, record: &Record) -> Result<(), MapError> {
    let attacher = cut_off(folder, record)?;
    if let Some(device) = any(folder, record)? {
        refuse_used(folder, record, &device).map_err(|used| MapError::Dead(used.into()))?;
    }
    Ok(attacher.detach(&record.attachment())?)
}

fn cut_off(folder: &Path, record: &Record) -> Result<Box<dyn Attacher>, HostError> {
    if record.whole {
        let ending = Record { whole: false, ..record.clone() };
        match ending.write(folder) {
            // A full disk of this host must not keep the volume from all others.
            Err(HostError::File { error, .. }) if error.kind() == ErrorKind::StorageFull => {}
            written => written?,
        }
    }
    // First the keeper, which would connect the device again.
    keeper::stop(folder)?;
    let attacher = attacher(folder, record)?;
    attacher.abort(&record.attachment())?;
    Ok(attacher)
}

/// While this is open nobody can mount the device.
fn claim(device: &Path) -> Result<Option<File>, HostError> {
    let owned = device.to_owned();
    let open = move || File::options().read(true).custom_flags(OFlag::O_EXCL.bits()).open(owned);
    match within(&format!("opening {}", device.display()), DEVICE_TIME, open)? {
        Err(error) if error.kind() == ErrorKind::ResourceBusy => {
            Err(HostError::file(device, "taken away")(error))
        }
        // What can't be opened can't be mounted either.
        opened => Ok(opened.ok()),
    }
}

fn refuse_used(folder: &Path, record: &Record, device: &Path) -> Result<(), MapError> {
    let mut found = Ok(None);
    poll(GLANCE_TIME, || {
        found = user(folder, device);
        (!matches!(found, Ok(Some(_)))).then_some(())
    });
    let Some(user) = found? else { return Ok(()) };
    Err(MapError::InUse { volume: record.volume.clone(), device: device.to_owned(), user })
}

/// Who uses a device, in words. The kernel's claim is not enough to go by: QEMU and `dd` make none.
fn user(folder: &Path, device: &Path) -> Result<Option<String>, HostError> {
    let numbers = mounts::device_numbers(device).ok();
    if let Some(mount) = mounts::all()?.iter().find(|mount| Some(mount.device) == numbers) {
        return Ok(Some(format!("mounted at {}", mount.target.display())));
    }
    let (open, keepers) = (processes::having_open(device), keeper::find(folder));
    if let Some((pid, name)) = open.iter().find(|(pid, _)| !keepers.contains(pid)) {
        return Ok(Some(format!("open in process {pid}, {name:?}")));
    }
    if let Some(above) = disks::loops_on(device)?.first() {
        return Ok(Some(format!("under {}", above.display())));
    }
    let claimed = "by a partition's or a container's mount, LVM, swap or the like: see `lsblk`";
    Ok(release::is_held(device)?.then(|| claimed.to_owned()))
}
