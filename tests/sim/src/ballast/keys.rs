//! The nodes' folders of wrapping keys. They outlast every crash.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;

use ballast_block::NodeId;
use ballast_block::key::DEFAULT_KEY;
use ballast_secure::at_rest::{Keyring, WrappingKey};

/// No run makes more.
pub const KEY_VERSIONS_MAX: u32 = 8;

/// Every node has the first version of the default key, until it is given others.
#[derive(Default)]
pub struct KeyFolders(RefCell<BTreeMap<NodeId, Arc<Keyring>>>);

/// That version of the default key. It has the same bytes in every run.
pub fn key(version: u32) -> Arc<WrappingKey> {
    Arc::new(WrappingKey::new(DEFAULT_KEY, version, &[version as u8; 32]))
}

fn with(versions: impl IntoIterator<Item = u32>) -> Arc<Keyring> {
    let ring = Keyring::default();
    ring.set(versions.into_iter().map(key).collect(), Vec::new());
    Arc::new(ring)
}

/// What an export is given.
pub fn all_keys() -> Arc<Keyring> {
    with(1..=KEY_VERSIONS_MAX)
}

impl KeyFolders {
    /// A node's.
    pub fn of(&self, id: NodeId) -> Arc<Keyring> {
        self.0.borrow_mut().entry(id).or_insert_with(|| with([1])).clone()
    }

    /// Gives a node these versions and no others, at once.
    pub fn give(&self, id: NodeId, versions: impl IntoIterator<Item = u32>) {
        self.of(id).set(with(versions).keys(), Vec::new());
    }
}
