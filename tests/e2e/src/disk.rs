//! A disk that is slow, or fails on demand: a file served through nbdkit's filters and mounted by
//! nbdfuse.

use std::path::{Path, PathBuf};

use crate::filesystem::nbdfuse;
use crate::peer::{Peer, free_port, nbdkit};
use crate::process::Running;
use crate::scratch::{Scratch, unmount_below};

/// A disk that works until [`FailingDisk::fail`].
#[derive(Debug)]
pub struct FailingDisk {
    pub path: PathBuf,
    folder: PathBuf,
    trigger: PathBuf,
    _fuse: Running,
    _server: Peer,
}

impl FailingDisk {
    /// Wraps the file `behind` in a disk that can fail.
    #[track_caller]
    pub fn over(scratch: &Scratch, behind: &Path) -> FailingDisk {
        Self::filtered(scratch, behind, &["error-rate=100%"])
    }

    /// Like [`FailingDisk::over`], with these parameters of nbdkit's error and delay filters.
    #[track_caller]
    pub fn filtered(scratch: &Scratch, behind: &Path, parameters: &[&str]) -> FailingDisk {
        let folder = scratch.path().join("failing-disk");
        std::fs::create_dir_all(&folder).expect("a folder can be made");
        let (path, trigger) = (folder.join("disk"), scratch.path().join("disk-fails"));
        let (behind, file) = (behind.display().to_string(), path.display().to_string());
        let errors = format!("error-file={}", trigger.display());
        let plugin = ["--filter=error", "--filter=delay", "file", &behind, "error=EIO", &errors];
        let server = nbdkit(scratch, free_port(), &[&plugin, parameters].concat());
        let fuse = nbdfuse(scratch, &file, &server.uri);
        FailingDisk { path, folder, trigger, _fuse: fuse, _server: server }
    }

    /// Makes later requests fail with EIO, at the filter's rates.
    pub fn fail(&self) {
        std::fs::write(&self.trigger, "").expect("a file can be made");
    }
}

impl Drop for FailingDisk {
    fn drop(&mut self) {
        unmount_below(&self.folder);
    }
}
