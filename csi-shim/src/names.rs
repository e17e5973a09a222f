//! The driver's own names, and the mapping from a CSI name (any text of up to 128 bytes) to a
//! Ballast name (a DNS label of up to 63).
//!
//! The mapping is deterministic, so that a repeated CreateVolume finds its volume. A valid name is
//! kept; any other becomes a readable prefix plus a hash of the whole. Names that look already
//! mapped are mapped too, so that a kept name never collides with a mapped one.

use std::path::Path;

pub use ballast_api::names::replay_copy;
use ballast_api::names::{HASH_DIGITS, fnv, is_mapped, mapped};
use ballast_attach::names::is_label;
use uuid::Uuid;

use crate::limits::{TOPOLOGY_PREFIX_BYTES_MAX, TOPOLOGY_VALUE_BYTES_MAX};

/// The driver's name: volumes and nodes in Kubernetes carry it, so it never changes.
pub const DRIVER_NAME: &str = ballast_api::names::DRIVER;

/// The topology key under which every node reports its host name.
pub const NODE_TOPOLOGY_KEY: &str = "topology.csi.ballast.storage/node";

/// The Ballast name for the CSI name of a volume or snapshot.
pub fn volume_name(csi: &str) -> String {
    if is_label(csi) && !is_mapped(csi) && Uuid::try_parse(csi).is_err() {
        return csi.to_owned();
    }
    mapped(csi)
}

/// How the names of a lease's read-only devices begin. `deploy/udev` knows the first words.
pub fn read_only_devices(volume_id: &str, epoch: u64) -> String {
    format!("ballast-ro-{volume_id}-{epoch}-")
}

/// The name of the read-only device at one target.
pub fn read_only_device(volume_id: &str, epoch: u64, target: &Path) -> String {
    let hash = fnv(target.as_os_str().as_encoded_bytes());
    format!("{}{hash:032x}", read_only_devices(volume_id, epoch))
}

/// The value of a topology segment for a host's name: the name itself, or what fits of it and a
/// hash. Orchestrators make labels of these values, which are shorter than names of hosts may be.
pub fn topology_value(host: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric();
    if host.len() <= TOPOLOGY_VALUE_BYTES_MAX
        && host.starts_with(is_plain)
        && host.ends_with(is_plain)
    {
        return host.to_owned();
    }
    let readable: String = host.chars().take(TOPOLOGY_VALUE_BYTES_MAX - 1 - HASH_DIGITS).collect();
    let readable = readable.trim_matches(|c| !is_plain(c));
    let readable = if readable.is_empty() { "host" } else { readable };
    format!("{readable}-{:032x}", fnv(host.as_bytes()))
}

/// Whether Kubernetes takes a text, which is not empty, as the value of a label.
pub fn is_topology_value(text: &str) -> bool {
    text.len() <= TOPOLOGY_VALUE_BYTES_MAX && is_word(text, "-_.")
}

/// Whether Kubernetes takes a text as the key of a label. It bounds the prefix as a whole, not its
/// parts.
pub fn is_topology_key(text: &str) -> bool {
    let Some((prefix, name)) = text.split_once('/') else { return is_topology_value(text) };
    prefix.len() <= TOPOLOGY_PREFIX_BYTES_MAX
        && !prefix.contains(|c: char| c.is_ascii_uppercase())
        && prefix.split('.').all(|part| is_word(part, "-"))
        && is_topology_value(name)
}

/// Letters and digits, and between them any of `inner`.
fn is_word(text: &str, inner: &str) -> bool {
    let plain = |c: char| c.is_ascii_alphanumeric();
    text.starts_with(plain)
        && text.ends_with(plain)
        && text.chars().all(|c| plain(c) || inner.contains(c))
}

/// A node's place in an order that differs from volume to volume.
pub fn lot(node: &str, volume: &str) -> u128 {
    // Hashed twice: FNV's high bits hardly depend on the last bytes.
    fnv(&fnv(format!("{node} {volume}").as_bytes()).to_le_bytes())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn valid_names_are_kept_unchanged() {
        for name in ["pvc-7e0ec0a1-47d5-4f0e-9a4b-7b4b1d1f8a55", "a", "0", "db-0"] {
            assert_eq!(volume_name(name), name);
        }
    }

    #[test]
    fn other_names_become_different_labels_and_always_the_same_ones() {
        let long = "n".repeat(128);
        let other = format!("{}m", "n".repeat(127));
        let names = [
            "A",
            "a_",
            "a.",
            "-a",
            "a-",
            "Größe",
            "",
            "...",
            "PVC_1",
            "pvc_1",
            "pvc.1",
            &long,
            &other,
            "7e0ec0a1-47d5-4f0e-9a4b-7b4b1d1f8a55",
            "7e0ec0a147d54f0e9a4b7b4b1d1f8a55",
        ];
        let mapped: BTreeSet<String> = names.iter().map(|name| volume_name(name)).collect();
        assert_eq!(mapped.len(), names.len(), "{mapped:?}");
        for name in &mapped {
            assert!(is_label(name) && Uuid::try_parse(name).is_err(), "{name}");
            assert_ne!(&volume_name(name), name, "a name that looks mapped is mapped again");
        }
        assert_eq!(volume_name("PVC_1"), volume_name("PVC_1"));
    }

    #[test]
    fn names_of_hosts_become_labels() {
        assert_eq!(topology_value("node-1.example.net"), "node-1.example.net");
        let long = "ip-10-0-113-207-worker-pool-large.eu-central-1.compute.internal.example";
        let other = format!("{long}s");
        for name in [long, &other, "-a", "_", "a."] {
            let value = topology_value(name);
            let edges = [value.chars().next(), value.chars().last()];
            assert!(value.len() <= 63 && edges.iter().flatten().all(char::is_ascii_alphanumeric));
            assert_eq!(topology_value(&value), value);
        }
        assert_ne!(topology_value(long), topology_value(&other));
    }

    #[test]
    fn the_hash_is_fnv_1a() {
        // The published value of an empty input and of "a".
        assert_eq!(fnv(b""), 0x6c62272e07bb014262b821756295c58d);
        assert_eq!(fnv(b"a"), 0xd228cb696f1a8caf78912b704e4a8964);
    }
}
