//! The secrets with which the two ends of an NVMe path prove themselves without TLS.
//!
//! They follow from a key file and the subsystem's name, so each lease has its own, and no pool
//! stores any. `nvme-tcp/src/authentication.rs` has the messages that they sign.

use aws_lc_rs::hmac::{self, HMAC_SHA256};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use zeroize::Zeroizing;

use crate::at_rest::Keyring;

/// The name of the key that they follow from.
pub const NVME_KEY: &str = "nvme";

/// One side's. It has no `Debug`, and is wiped when dropped.
pub struct Secret(Zeroizing<[u8; 32]>);

impl Secret {
    /// As nvme-cli takes it.
    pub fn text(&self) -> String {
        let checked = [&self.0[..], &crc32fast::hash(&*self.0).to_le_bytes()].concat();
        format!("DHHC-1:00:{}:", STANDARD.encode(Zeroizing::new(checked)))
    }

    /// The HMAC of `message`, with SHA-256.
    pub fn sign(&self, message: &[u8]) -> [u8; 32] {
        hmac::sign(&self.key(), message).as_ref().try_into().expect("it has 32 bytes")
    }

    /// Whether [`Self::sign`] gives `response`. Its time says nothing of the difference.
    pub fn has_signed(&self, message: &[u8], response: &[u8]) -> bool {
        hmac::verify(&self.key(), message, response).is_ok()
    }

    fn key(&self) -> hmac::Key {
        hmac::Key::new(HMAC_SHA256, &*self.0)
    }
}

pub struct LeaseSecrets {
    /// What its host signs with.
    pub host: Secret,
    /// What the nodes sign with.
    pub controller: Secret,
}

impl LeaseSecrets {
    /// One pair for each version of the key, the newest first.
    pub fn all(ring: &Keyring, subsystem: &str) -> Vec<Self> {
        let mut keys = ring.keys();
        keys.retain(|key| key.id().name == NVME_KEY);
        keys.sort_by_key(|key| std::cmp::Reverse(key.id().version));
        let pairs = keys.iter().map(|key| {
            let of = |side: &str| Secret(key.derive(&format!("ballast nvme {side} {subsystem}")));
            Self { host: of("host"), controller: of("controller") }
        });
        pairs.collect()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::sync::Arc;

    use super::*;
    use crate::at_rest::WrappingKey;

    #[test]
    fn each_lease_side_and_version_has_its_own_and_they_never_change() {
        let (ring, keys) = (Keyring::default(), [("nvme", 1), ("default", 3), ("nvme", 2)]);
        let key = |(name, nth)| Arc::new(WrappingKey::new(name, nth, &[nth as u8; 32]));
        ring.set(keys.map(key).to_vec(), Vec::new());
        let all = ["a:lease:1", "a:lease:2"]
            .into_iter()
            .flat_map(|subsystem| LeaseSecrets::all(&ring, subsystem));
        let texts = Vec::from_iter(
            all.flat_map(|secrets| [secrets.host.text(), secrets.controller.text()]),
        );
        assert_eq!(BTreeSet::from_iter(&texts).len(), 8);
        // By Python's hmac and zlib. Hosts keep their secrets through an update.
        assert_eq!(texts[0], "DHHC-1:00:rcqK8QttADvnm3ltOLmmUh4MIBI1rVvAhOXhlMC2I/pMuDD4:");
    }
}
