//! The JSON form of responses. `build/json.rs` generates most of it, and lists the fields that the
//! methods here compute.
//!
//! The form is a released interface of `ballastctl`, so fields are only ever added.

use serde::ser::SerializeMap;
use serde::{Serialize, Serializer};

use crate::v1;

include!(concat!(env!("OUT_DIR"), "/json.rs"));

/// `None` for 0 or an empty string, which stand for "none" or "unknown" in messages.
pub fn non_empty<T: Default + PartialEq>(value: &T) -> Option<&T> {
    (*value != T::default()).then_some(value)
}

impl v1::Volume {
    /// The volume's Kubernetes claim, as `NAMESPACE/NAME`.
    pub fn claim_name(&self) -> Option<String> {
        self.claim.as_ref().map(|claim| format!("{}/{}", claim.namespace, claim.name))
    }

    /// The host whose lease a writer uses.
    pub fn host_of(&self, writer: &v1::Writer) -> Option<&str> {
        self.leases.iter().find(|lease| lease.epoch == writer.epoch).map(|lease| &*lease.host)
    }
}

impl v1::GetVolumeResponse {
    fn writers_with_hosts(&self) -> impl Serialize {
        #[derive(Serialize)]
        struct WithHost<'a> {
            #[serde(flatten)]
            writer: &'a v1::Writer,
            host: Option<&'a str>,
        }
        let host = |writer| self.volume.as_ref()?.host_of(writer);
        Vec::from_iter(self.writers.iter().map(|writer| WithHost { writer, host: host(writer) }))
    }
}

impl Serialize for v1::TrashedVolume {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        #[derive(Serialize)]
        struct Flat<'a> {
            #[serde(flatten)]
            volume: &'a Option<v1::Volume>,
            seconds_left: &'a u64,
        }
        let Self { volume, seconds_left } = self;
        Flat { volume, seconds_left }.serialize(serializer)
    }
}

impl v1::Replica {
    /// The replica's role, which is unknown without a live report.
    pub fn role_name(&self) -> &'static str {
        if self.live { self.role() } else { v1::ReplicaRole::Unspecified }.name()
    }
}

impl v1::Node {
    /// What an administrator has asked of the node, or else its registration state.
    pub fn state_name(&self) -> &'static str {
        match self.state() {
            _ if self.leaving => "leaving",
            _ if self.maintenance_until_ms.is_some() => "maintenance",
            _ if self.draining => "draining",
            _ if self.cordoned => "cordoned",
            state => state.name(),
        }
    }

    /// The node's role in the cluster group.
    pub fn role_name(&self) -> &'static str {
        if self.learner { "learner" } else { "voter" }
    }
}

impl v1::Snapshot {
    /// The snapshot's phase, with a name of its own for a deleted snapshot that clones still read.
    pub fn phase_name(&self) -> &'static str {
        match self.phase() {
            v1::SnapshotPhase::Deleting if !self.clones.is_empty() => "kept-for-clones",
            phase => phase.name(),
        }
    }
}

impl v1::GetStatusResponse {
    /// The counts, or zeroes if the node has sent none.
    pub fn totals(&self) -> v1::Counts {
        self.counts.unwrap_or_default()
    }
}

impl v1::Key {
    /// The fingerprint as 16 hexadecimal digits.
    pub fn fingerprint_hex(&self) -> String {
        format!("{:016x}", self.fingerprint)
    }
}

impl v1::BlockOnReplica {
    /// The checksum as 8 hexadecimal digits, if the block is known to be written.
    pub fn crc_hex(&self) -> Option<String> {
        (self.write != 0).then(|| format!("{:08x}", self.crc))
    }
}
