//! Records of each device's connections that survive a process restart: one file per volume.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Mutex;

use super::locked;
use crate::address::{Address, parse_addresses};
use crate::host::{HostError, files};
use crate::names::is_volume_id;

/// A device's record: four lines of text (two or three if an older driver wrote it).
///
/// Written before the kernel is configured, so it covers every connection the kernel has, provided
/// that the disk accepts writes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Kept {
    /// Where the volume is served over TCP.
    pub(super) addresses: Vec<Address>,
    /// Endpoints of the TCP connections that the device has or may have.
    pub(super) ends: Vec<Ends>,
    /// The server of those connections, if known. Older drivers read a Unix socket as unknown.
    pub(super) server: Option<Address>,
    /// The device's number and the host's boot id, if the device was abandoned (`given_up`).
    pub(super) given_up: Option<(u32, String)>,
}

/// A connection's local and remote endpoints. Older drivers did not record the remote one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Ends {
    pub(super) near: String,
    pub(super) far: Option<String>,
}

impl Ends {
    fn text(&self) -> String {
        let far = self.far.iter().map(|far| format!(">{far}"));
        far.fold(self.near.clone(), |text, far| text + &far)
    }

    fn parse(text: &str) -> Ends {
        match text.split_once('>') {
            Some((near, far)) => Ends { near: near.to_owned(), far: Some(far.to_owned()) },
            None => Ends { near: text.to_owned(), far: None },
        }
    }
}

/// Stores the records.
pub(super) struct Keeper {
    folder: PathBuf,
    /// Volumes being detached. Jobs still running for them may no longer write records.
    ended: Mutex<BTreeSet<String>>,
    /// Records that could not be written to disk, by volume. Changed only while `ended` is locked.
    unwritten: Mutex<BTreeMap<String, Kept>>,
}

impl Keeper {
    /// Stores records in `folder`, which must exist.
    pub(super) fn new(folder: PathBuf) -> Keeper {
        Keeper { folder, ended: Mutex::default(), unwritten: Mutex::default() }
    }

    /// The ids of the volumes that have a record on disk.
    pub(super) fn volumes(&self) -> Vec<String> {
        let entries = std::fs::read_dir(&self.folder).into_iter().flatten().flatten();
        let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
        names.filter(|name| is_volume_id(name)).collect()
    }

    /// A volume's record; empty if it has none.
    pub(super) fn read(&self, volume_id: &str) -> Kept {
        if let Some(kept) = locked(&self.unwritten).get(volume_id) {
            return kept.clone();
        }
        let path = self.folder.join(volume_id);
        Kept::parse(&std::fs::read_to_string(path).unwrap_or_default())
    }

    /// Writes the record of a device that is about to be created.
    ///
    /// # Errors
    /// When the file can't be written.
    pub(super) fn begin(&self, volume_id: &str, kept: &Kept) -> Result<(), HostError> {
        let mut ended = locked(&self.ended);
        ended.remove(volume_id);
        self.store(volume_id, kept)
    }

    /// Updates the record of an existing device. The device must be able to reconnect even if the
    /// host's disk is full or read-only, so a record that can't be written stays in memory.
    ///
    /// # Errors
    /// When the device is being detached.
    pub(super) fn write(&self, volume_id: &str, kept: &Kept) -> Result<(), HostError> {
        let ended = locked(&self.ended);
        if ended.contains(volume_id) {
            let what = format!("the device of volume {volume_id} is being taken away");
            return Err(HostError::Unexpected(what));
        }
        if let Err(error) = self.store(volume_id, kept)
            && locked(&self.unwritten).insert(volume_id.to_owned(), kept.clone()).is_none()
        {
            tracing::warn!(%error, volume_id, "kept in memory until the disk takes it");
        }
        Ok(())
    }

    fn store(&self, volume_id: &str, kept: &Kept) -> Result<(), HostError> {
        files::write_atomically(&self.folder.join(volume_id), kept.text().as_bytes())?;
        locked(&self.unwritten).remove(volume_id);
        Ok(())
    }

    /// Retries the records that could not be written.
    pub(super) fn catch_up(&self) {
        let ended = locked(&self.ended);
        let unwritten = locked(&self.unwritten).clone();
        for (volume_id, kept) in unwritten.iter().filter(|(id, _)| !ended.contains(*id)) {
            // The first failure is in the log.
            let _ = self.store(volume_id, kept);
        }
    }

    /// Marks the volume as being detached, which blocks updates to its record.
    pub(super) fn end(&self, volume_id: &str) {
        locked(&self.ended).insert(volume_id.to_owned());
    }

    /// Whether the volume is being detached.
    pub(super) fn has_ended(&self, volume_id: &str) -> bool {
        locked(&self.ended).contains(volume_id)
    }

    /// Forgets a device that is gone.
    ///
    /// # Errors
    /// When the file can't be removed.
    pub(super) fn remove(&self, volume_id: &str) -> Result<(), HostError> {
        files::remove(&self.folder.join(volume_id))?;
        let mut ended = locked(&self.ended);
        locked(&self.unwritten).remove(volume_id);
        ended.remove(volume_id);
        Ok(())
    }
}

impl Kept {
    fn text(&self) -> String {
        let addresses: Vec<&str> = self.addresses.iter().map(Address::as_str).collect();
        let server = self.server.as_ref().map_or("", Address::as_str);
        let ends: Vec<String> = self.ends.iter().map(Ends::text).collect();
        let given_up = self.given_up.as_ref().map(|(index, boot)| format!("{index} {boot}"));
        let given_up = given_up.unwrap_or_default();
        format!("{}\n{}\n{server}\n{given_up}\n", addresses.join(","), ends.join(","))
    }

    fn parse(text: &str) -> Kept {
        let mut lines = text.lines();
        let mut line = || lines.next().unwrap_or_default();
        let addresses = parse_addresses(line()).unwrap_or_default();
        let ends = line().split(',').filter(|ends| !ends.is_empty()).map(Ends::parse).collect();
        let server = Address::parse_server(line());
        let given_up = line().split_once(' ');
        let given_up = given_up.and_then(|(index, boot)| Some((index.parse().ok()?, boot.into())));
        Kept { addresses, ends, server, given_up }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_round_trip_and_older_formats_are_read() {
        let addresses = parse_addresses("10.0.0.1:10809,10.0.0.2:10809").unwrap();
        let ends = vec![Ends::parse("10.0.0.9:4000>10.0.0.2:10809"), Ends::parse("[fd00::9]:4001")];
        assert_eq!(ends[0].far.as_deref(), Some("10.0.0.2:10809"));
        let server = addresses.last().cloned();
        let given_up = Some((7, "a boot".to_owned()));
        let kept = Kept { addresses, ends, server, given_up };
        assert_eq!(Kept::parse(&kept.text()), kept);
        let none = Kept { given_up: None, ..kept.clone() };
        assert_eq!(Kept::parse(&none.text()), none);
        let earlier = |lines| kept.text().lines().take(lines).collect::<Vec<&str>>().join("\n");
        assert_eq!(Kept::parse(&earlier(3)), none);
        assert_eq!(Kept::parse(&earlier(2)), Kept { server: None, ..none });
        assert_eq!(Kept::parse(""), Kept::default());
    }

    #[test]
    fn a_socket_is_recorded_as_the_server() {
        let addresses = parse_addresses("10.0.0.1:10809").unwrap();
        let kept = Kept { addresses, server: Address::of_socket("/run/a,b c"), ..Kept::default() };
        assert_eq!(kept.text(), "10.0.0.1:10809\n\nunix:/run/a,b c\n\n");
        assert_eq!(Kept::parse(&kept.text()), kept);
    }

    #[test]
    fn a_disk_that_takes_no_writes_stops_no_repair() {
        let folder = std::env::temp_dir().join(format!("ballast-kept-{}", std::process::id()));
        let keeper = Keeper::new(folder.clone());
        let kept = Kept { ends: vec![Ends::parse("127.0.0.1:4000")], ..Kept::default() };
        keeper.begin("v", &kept).expect_err("a new device needs its file");
        keeper.write("v", &kept).unwrap();
        assert_eq!(keeper.read("v"), kept);
        files::make_folder(&folder).unwrap();
        keeper.catch_up();
        let in_a_later_life = Keeper::new(folder.clone()).read("v");
        std::fs::remove_dir_all(folder).unwrap();
        assert_eq!(in_a_later_life, kept);
        keeper.end("v");
        keeper.write("v", &kept).expect_err("it is being taken away");
    }
}
