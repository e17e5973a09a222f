//! The qualified names (NQNs) of subsystems and hosts, and the options that hosts connect with.
//!
//! Hosts remember these names for as long as they have a device, so they never change.

use std::fmt;

use ballast_block::{Epoch, VolumeId};
use uuid::Uuid;

/// The port that IANA assigns to NVMe over Fabrics.
pub const PORT: u16 = 4420;

/// The well-known name of the discovery subsystem.
pub const DISCOVERY: &str = "nqn.2014-08.org.nvmexpress.discovery";

/// The model that all of Ballast's controllers report.
pub const MODEL: &str = "Ballast";

/// Linux's options for a path, as name and value. docs/reference/nvme.md has the reason for each.
pub const OPTIONS: [(&str, i32); 4] =
    [("nr_io_queues", 1), ("keep_alive_tmo", 3), ("reconnect_delay", 2), ("ctrl_loss_tmo", -1)];

const PREFIX: &str = "nqn.2026-01.storage.ballast:";
const LEASE: &str = ":lease:";

/// A volume under one lease. The epoch is part of the name so that the device of an ended lease,
/// which may hold dirty pages, never comes back to life.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Subsystem {
    pub volume: VolumeId,
    /// The lease; `None` only where leases are optional.
    pub lease: Option<Epoch>,
}

impl Subsystem {
    /// Reads exactly what [`fmt::Display`] writes: hosts would take another spelling for another
    /// subsystem.
    pub fn parse(nqn: &str) -> Option<Self> {
        let rest = nqn.strip_prefix(PREFIX)?;
        let (volume, lease) = match rest.split_once(LEASE) {
            Some((volume, epoch)) => (volume, Some(Epoch::new(epoch.parse().ok()?)?)),
            None => (rest, None),
        };
        let parsed = Self { volume: VolumeId(Uuid::try_parse(volume).ok()?), lease };
        (parsed.to_string() == nqn).then_some(parsed)
    }

    /// The subsystem of a volume's id and a lease's epoch, as the admin API gives them.
    pub fn of_lease(volume_id: &str, epoch: u64) -> Option<Self> {
        let volume = VolumeId(Uuid::try_parse(volume_id).ok()?);
        Some(Self { volume, lease: Some(Epoch::new(epoch)?) })
    }
}

impl fmt::Display for Subsystem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{PREFIX}{}", self.volume)?;
        self.lease.map_or(Ok(()), |epoch| write!(f, "{LEASE}{}", epoch.get()))
    }
}

/// The host identifier that goes with a lease's host name.
pub fn host_id(host: &str) -> Uuid {
    Uuid::new_v5(&Uuid::NAMESPACE_DNS, host.as_bytes())
}

/// The name under which a lease's host must connect.
pub fn host_nqn(host: &str) -> String {
    format!("nqn.2014-08.org.nvmexpress:uuid:{}", host_id(host))
}

#[cfg(test)]
mod tests {
    use super::*;

    const VOLUME: &str = "nqn.2026-01.storage.ballast:7e0ec0a1-47d5-4f0e-9a4b-7b4b1d1f8a55";

    #[test]
    fn a_subsystem_has_one_spelling() {
        for good in [VOLUME.to_owned(), format!("{VOLUME}:lease:41")] {
            assert_eq!(Subsystem::parse(&good).unwrap().to_string(), good);
        }
        for tail in [":lease:0", ":lease:041", ":lease:+41", ":lease:", ":", " "] {
            assert_eq!(Subsystem::parse(&format!("{VOLUME}{tail}")), None, "{tail}");
        }
        assert_eq!(Subsystem::parse(&VOLUME.replace("7e0e", "7E0E")), None);
    }

    #[test]
    fn a_hosts_name_is_the_version_5_uuid_of_rfc_9562() {
        let expected = "nqn.2014-08.org.nvmexpress:uuid:2ed6657d-e927-568b-95e1-2665a8aea6a2";
        assert_eq!(host_nqn("www.example.com"), expected);
    }
}
