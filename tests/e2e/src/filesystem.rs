//! Mounts a volume locally: nbdfuse exposes it as a file, which backs a loop device.

use std::path::{Path, PathBuf};

use crate::process::{Running, output, run};
use crate::scratch::{Scratch, unmount_below};
use crate::wait;

/// Makes `file`, and has nbdfuse serve the export at `uri` there.
#[track_caller]
pub(crate) fn nbdfuse(scratch: &Scratch, file: &str, uri: &str) -> Running {
    std::fs::write(file, "").expect("a file can be made");
    let log = scratch.path().join("nbdfuse.log");
    let mut fuse = Running::start(&log, &["nbdfuse", file, uri], false);
    wait::until_true("the file of nbdfuse", 20, || {
        assert!(fuse.is_running(), "nbdfuse ended: {}", fuse.log());
        std::fs::metadata(file).is_ok_and(|file| file.len() > 0)
    });
    fuse
}

/// A volume as a block device.
#[derive(Debug)]
pub struct BlockDevice {
    /// `/dev/loopN`.
    pub path: String,
    folder: PathBuf,
    fuse: Running,
}

impl BlockDevice {
    /// Attaches the volume at this address.
    #[track_caller]
    pub fn attach(scratch: &Scratch, uri: &str) -> BlockDevice {
        let folder = scratch.path().join("fuse");
        std::fs::create_dir_all(&folder).expect("a folder can be made");
        let file = folder.join("volume").display().to_string();
        let fuse = nbdfuse(scratch, &file, uri);
        let path = run("losetup", &["--find", "--show", &file]).trim().to_string();
        BlockDevice { path, folder, fuse }
    }

    /// Detaches cleanly, so that all writes reach the server.
    #[track_caller]
    pub fn detach(mut self) {
        run("losetup", &["-d", &self.path]);
        let file = self.folder.join("volume").display().to_string();
        wait::until_true("the release of the loop device", 20, || {
            output("umount", &[&file]).status.success()
        });
        assert_eq!(self.fuse.wait(20), 0, "nbdfuse: {}", self.fuse.log());
    }
}

impl Drop for BlockDevice {
    fn drop(&mut self) {
        unmount_below(&self.folder);
    }
}

#[derive(Debug)]
pub struct Mounted {
    folder: PathBuf,
    mounted: bool,
}

impl Mounted {
    /// Creates `folder` and mounts the device there.
    #[track_caller]
    pub fn mount(device: &str, folder: &Path) -> Mounted {
        std::fs::create_dir_all(folder).expect("a folder can be made");
        run("mount", &[device, &folder.display().to_string()]);
        Mounted { folder: folder.to_path_buf(), mounted: true }
    }

    /// Unmounts, with everything written.
    #[track_caller]
    pub fn unmount(mut self) {
        run("umount", &[&self.folder.display().to_string()]);
        self.mounted = false;
    }
}

impl Drop for Mounted {
    fn drop(&mut self) {
        if self.mounted {
            unmount_below(&self.folder);
        }
    }
}

/// Makes a file system, fills it, unmounts, checks it, mounts it again and compares every file.
#[track_caller]
pub fn holds_files(scratch: &Scratch, uri: &str, make: &[&str], check: &[&str]) {
    let device = BlockDevice::attach(scratch, uri);
    let with_device = |command: &[&str]| {
        let arguments = [&command[1..], &[device.path.as_str()]].concat();
        run(command[0], &arguments)
    };
    with_device(make);
    let folder = scratch.path().join("mounted");
    let files = folder.join("files").display().to_string();
    let mounted = Mounted::mount(&device.path, &folder);
    run("cp", &["-a", "/usr/share/perl", &files]);
    let big = folder.join("big").display().to_string();
    run("dd", &["if=/dev/urandom", &format!("of={big}"), "bs=1M", "count=64", "status=none"]);
    let sum = run("sha256sum", &[&big]);
    run("rm", &["-r", &files]);
    run("cp", &["-a", "/usr/share/perl", &files]);
    mounted.unmount();
    with_device(check);
    device.detach();

    // Read back through a new attachment, to catch data that was only in a cache.
    let device = BlockDevice::attach(scratch, uri);
    let mounted = Mounted::mount(&device.path, &folder);
    run("diff", &["-r", "--no-dereference", "/usr/share/perl", &files]);
    assert_eq!(run("sha256sum", &[&big]), sum, "the big file");
    mounted.unmount();
    device.detach();
}

pub const EXT4: (&[&str], &[&str]) =
    (&["mkfs.ext4", "-q", "-F", "-E", "nodiscard"], &["e2fsck", "-f", "-n"]);
pub const XFS: (&[&str], &[&str]) = (&["mkfs.xfs", "-q", "-f", "-K"], &["xfs_repair", "-n"]);
