//! Records of each device's connections that survive a process restart: one file per volume.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Mutex;

use crate::address::{Address, join_addresses, parse_addresses};
use crate::host::{HostError, files, locked};
use crate::names::is_volume_id;

/// A device's record: four lines of text (two or three if an older driver wrote it), and a fifth
/// with TLS.
///
/// Written before the kernel is configured, so it covers every connection the kernel has, provided
/// that the disk accepts writes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Record {
    /// Where the volume is served over TCP.
    pub(super) addresses: Vec<Address>,
    /// Endpoints of the TCP connections that the device has or may have.
    pub(super) ends: Vec<Ends>,
    /// The server of those connections, if known. Older drivers read a Unix socket as unknown.
    pub(super) server: Option<Address>,
    /// The device's number and the host's boot id, if the device was abandoned.
    pub(super) abandoned: Option<(u32, String)>,
    /// It must not use plain TCP while this host has a certificate.
    pub(super) needs_tls: bool,
}

/// A connection's local and remote endpoints. Older drivers did not record the remote one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Ends {
    pub(super) near: String,
    pub(super) far: Option<String>,
}

impl Ends {
    fn text(&self) -> String {
        self.far.as_ref().map_or_else(|| self.near.clone(), |far| format!("{}>{far}", self.near))
    }

    fn parse(text: &str) -> Ends {
        match text.split_once('>') {
            Some((near, far)) => Ends { near: near.to_owned(), far: Some(far.to_owned()) },
            None => Ends { near: text.to_owned(), far: None },
        }
    }
}

pub(super) struct Records {
    folder: PathBuf,
    /// Volumes being detached. Jobs still running for them may no longer write records.
    ended: Mutex<BTreeSet<String>>,
    /// Records that could not be written to disk, by volume. Changed only while `ended` is locked.
    unwritten: Mutex<BTreeMap<String, Record>>,
}

impl Records {
    /// Stores records in `folder`, which must exist.
    pub(super) fn new(folder: PathBuf) -> Records {
        Records { folder, ended: Mutex::default(), unwritten: Mutex::default() }
    }

    /// The ids of the volumes that have a record on disk.
    pub(super) fn volumes(&self) -> Vec<String> {
        files::names_in(&self.folder).filter(|name| is_volume_id(name)).collect()
    }

    /// A volume's record; empty if it has none.
    pub(super) fn read(&self, volume_id: &str) -> Record {
        if let Some(record) = locked(&self.unwritten).get(volume_id) {
            return record.clone();
        }
        let path = self.folder.join(volume_id);
        Record::parse(&std::fs::read_to_string(path).unwrap_or_default())
    }

    /// Writes the record of a device that is about to be created.
    pub(super) fn begin(&self, volume_id: &str, record: &Record) -> Result<(), HostError> {
        let mut ended = locked(&self.ended);
        ended.remove(volume_id);
        self.store(volume_id, record)
    }

    /// Updates the record of an existing device. The device must be able to reconnect even if the
    /// host's disk is full or read-only, so a record that can't be written stays in memory.
    ///
    /// # Errors
    /// When the device is being detached.
    pub(super) fn write(&self, volume_id: &str, record: &Record) -> Result<(), HostError> {
        let ended = locked(&self.ended);
        if ended.contains(volume_id) {
            let what = format!("the device of volume {volume_id} is being detached");
            return Err(HostError::Unexpected(what));
        }
        if let Err(error) = self.store(volume_id, record)
            && locked(&self.unwritten).insert(volume_id.to_owned(), record.clone()).is_none()
        {
            tracing::warn!(
                %error, volume_id,
                "cannot write the device's record; keeping it in memory until the disk accepts \
                 writes"
            );
        }
        Ok(())
    }

    fn store(&self, volume_id: &str, record: &Record) -> Result<(), HostError> {
        files::write_atomically(&self.folder.join(volume_id), record.text().as_bytes())?;
        locked(&self.unwritten).remove(volume_id);
        Ok(())
    }

    /// Retries the records that could not be written.
    pub(super) fn catch_up(&self) {
        let ended = locked(&self.ended);
        let unwritten = locked(&self.unwritten).clone();
        for (volume_id, record) in unwritten.iter().filter(|(id, _)| !ended.contains(*id)) {
            // The first failure is in the log.
            let _ = self.store(volume_id, record);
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

    /// Deletes the record of a device that is gone.
    pub(super) fn remove(&self, volume_id: &str) -> Result<(), HostError> {
        files::remove(&self.folder.join(volume_id))?;
        let mut ended = locked(&self.ended);
        locked(&self.unwritten).remove(volume_id);
        ended.remove(volume_id);
        Ok(())
    }
}

impl Record {
    fn text(&self) -> String {
        let addresses = join_addresses(&self.addresses);
        let server = self.server.as_ref().map_or("", Address::as_str);
        let ends: Vec<String> = self.ends.iter().map(Ends::text).collect();
        let abandoned = self.abandoned.as_ref().map(|(index, boot)| format!("{index} {boot}"));
        let abandoned = abandoned.unwrap_or_default();
        let tls = if self.needs_tls { "tls\n" } else { "" };
        format!("{addresses}\n{}\n{server}\n{abandoned}\n{tls}", ends.join(","))
    }

    fn parse(text: &str) -> Record {
        let mut lines = text.lines();
        let mut line = || lines.next().unwrap_or_default();
        let addresses = parse_addresses(line()).unwrap_or_default();
        let ends = line().split(',').filter(|ends| !ends.is_empty()).map(Ends::parse).collect();
        let server = Address::parse_server(line());
        let abandoned = line().split_once(' ');
        let abandoned =
            abandoned.and_then(|(index, boot)| Some((index.parse().ok()?, boot.into())));
        Record { addresses, ends, server, abandoned, needs_tls: line() == "tls" }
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
        let abandoned = Some((7, "a boot".to_owned()));
        let record = Record { addresses, ends, server, abandoned, needs_tls: true };
        assert_eq!(Record::parse(&record.text()), record);
        let none = Record { abandoned: None, needs_tls: false, ..record.clone() };
        assert_eq!(Record::parse(&none.text()), none);
        let earlier = |lines| record.text().lines().take(lines).collect::<Vec<&str>>().join("\n");
        assert_eq!(Record::parse(&earlier(3)), none);
        assert_eq!(Record::parse(&earlier(2)), Record { server: None, ..none });
        assert_eq!(Record::parse(""), Record::default());
    }

    #[test]
    fn a_socket_is_recorded_as_the_server() {
        let addresses = parse_addresses("10.0.0.1:10809").unwrap();
        let record =
            Record { addresses, server: Address::of_socket("/run/a,b c"), ..Record::default() };
        assert_eq!(record.text(), "10.0.0.1:10809\n\nunix:/run/a,b c\n\n");
        assert_eq!(Record::parse(&record.text()), record);
    }

    #[test]
    fn a_disk_that_takes_no_writes_stops_no_repair() {
        let state = tempfile::tempdir().unwrap();
        let folder = state.path().join("missing");
        let records = Records::new(folder.clone());
        let record = Record { ends: vec![Ends::parse("127.0.0.1:4000")], ..Record::default() };
        records.begin("v", &record).expect_err("a new device needs its file");
        records.write("v", &record).unwrap();
        assert_eq!(records.read("v"), record);
        files::make_folder(&folder).unwrap();
        records.catch_up();
        assert_eq!(Records::new(folder).read("v"), record, "after a restart");
        records.end("v");
        records.write("v", &record).expect_err("the device is being detached");
    }
}
