//! A mapping's state on the host's disk: a record in a folder named after the volume.
//!
//! The record is written before the lease is requested and removed after it is released, so a
//! killed command never leaks a lease. The device is always looked up in the kernel.

use std::fs::{self, DirBuilder, File};
use std::io::ErrorKind;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use ballast_secure::Certificates;
use serde::{Deserialize, Serialize};

use super::{MapError, warn};
use crate::address::Address;
use crate::attacher::{Attachment, Protocol};
use crate::cluster::Cluster;
use crate::host::{HostError, files, poll};
use crate::names::export_name;

const RECORD: &str = "mapping.json";

/// A mapping's record. Other versions read it: fields may be added, never changed.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Record {
    /// Where the record lies.
    #[serde(skip)]
    pub(super) folder: PathBuf,
    pub volume: String,
    pub volume_id: String,
    /// `None` in records from older versions.
    pub cluster_id: Option<String>,
    /// The owner of the device, and the lease's host unless that is `given_to`.
    pub holder: String,
    /// The host whose lease it uses. An administrator has granted that, and ends it.
    pub given_to: Option<String>,
    /// The folder of the certificate that it connects with.
    pub tls_dir: Option<PathBuf>,
    /// 0 until the lease is granted.
    pub epoch: u64,
    pub read_only: bool,
    /// By the kernel's NBD client, not by a link.
    pub kernel: bool,
    /// The size that the supervisor grows the device to.
    pub size_bytes: u64,
    pub endpoints: Vec<String>,
    pub addresses: Vec<String>,
    /// The Unix socket of this host's storage node, as `unix:PATH`.
    pub socket: Option<String>,
    /// The device has been created, and its removal has not begun.
    pub whole: bool,
}

impl Record {
    pub(super) fn read(folder: &Path) -> Result<Option<Record>, MapError> {
        let path = folder.join(RECORD);
        let bytes = match fs::read(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            bytes => bytes.map_err(HostError::file(&path, "read"))?,
        };
        let stored: Option<Record> =
            serde_json::from_slice(&bytes).map_err(|why| MapError::Record(path, why))?;
        Ok(stored.map(|record| Record { folder: folder.to_owned(), ..record }))
    }

    pub(super) fn write(&self) -> Result<(), HostError> {
        let bytes = serde_json::to_vec_pretty(self).expect("keys are strings");
        files::write_atomically(&self.folder.join(RECORD), &bytes)
    }

    pub(super) fn remove(&self) -> Result<(), HostError> {
        files::remove(&self.folder.join(RECORD))
    }

    pub fn lease_host(&self) -> &str {
        self.given_to.as_deref().unwrap_or(&self.holder)
    }

    pub(super) fn own(&self) -> Result<Option<Arc<Certificates>>, MapError> {
        Ok(self.tls_dir.as_deref().map(Certificates::open).transpose()?)
    }

    pub(super) fn cluster(&self) -> Result<Cluster, MapError> {
        Ok(Cluster::new(&self.endpoints, self.own()?)?)
    }

    pub(super) fn attachment(&self) -> Attachment {
        Attachment {
            owner: self.holder.clone(),
            volume_id: self.volume_id.clone(),
            epoch: self.epoch,
            protocol: Protocol::Nbd,
            export: export_name(&self.volume, self.read_only, self.epoch),
            addresses: self.addresses.iter().filter_map(|text| Address::parse(text).ok()).collect(),
            read_only: self.read_only,
        }
    }
}

/// All mappings, sorted by name. Skips unreadable records with a warning.
pub(super) fn all(state: &Path) -> Result<Vec<Record>, HostError> {
    let entries = match fs::read_dir(state) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.map_err(HostError::file(state, "read"))?,
    };
    let mut folders: Vec<_> =
        entries.flatten().map(|entry| entry.path()).filter(|path| path.is_dir()).collect();
    folders.sort();
    Ok(folders.iter().filter_map(|folder| Record::read(folder).inspect_err(warn).ok()?).collect())
}

/// A volume's folder, locked for one command. Removed on drop if it is empty.
pub(super) struct Locked {
    pub folder: PathBuf,
    _lock: File,
}

impl Locked {
    /// Creates the folder and waits up to `time` for its lock.
    pub(super) fn new(state: &Path, volume: &str, time: Duration) -> Result<Locked, MapError> {
        let folder = state.join(volume);
        let lock = poll(time, || try_lock(&folder).transpose());
        let lock = lock.ok_or_else(|| MapError::Busy(volume.to_owned()))?;
        Ok(Locked { _lock: lock.map_err(HostError::file(&folder, "locked"))?, folder })
    }
}

fn try_lock(folder: &Path) -> std::io::Result<Option<File>> {
    DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
    // The current lock holder may remove the folder during any of these steps.
    let lock = match File::open(folder) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        opened => opened?,
    };
    match lock.try_lock() {
        Err(fs::TryLockError::WouldBlock) => return Ok(None),
        locked => locked?,
    }
    let locked = lock.metadata()?.ino();
    Ok(folder.metadata().is_ok_and(|now| now.ino() == locked).then_some(lock))
}

impl Drop for Locked {
    fn drop(&mut self) {
        if !self.folder.join(RECORD).exists() {
            // A folder that is not empty holds foreign files, and stays.
            let _ = fs::remove_dir(self.folder.join("attach"));
            let _ = fs::remove_dir(&self.folder);
        }
    }
}
