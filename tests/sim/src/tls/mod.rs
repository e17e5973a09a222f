//! The certificates of the world's machines, and the checks that no host's data crosses a wire
//! or reaches a disk in plain text. Machines run the real rustls.

mod provider;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ballast_block::{ClusterId, NodeId};
use ballast_secure::{Authority, Certificates, Files, Key, Order};

use crate::oracle::stamp;

/// Outlasts every wall clock of a run.
pub const LONG: Duration = Duration::from_hours(1752000);

/// PKCS #8 of an Ed25519 key, before its 32 bytes. Its signatures need no randomness.
const KEY_HEAD: [u8; 16] = [0x30, 0x2e, 2, 1, 0, 0x30, 5, 6, 3, 0x2b, 0x65, 0x70, 4, 0x22, 4, 0x20];

fn key() -> Key {
    Key::from_der(&[&KEY_HEAD[..], &provider::draw()].concat()).expect("any bytes are a key")
}

/// The CAs, and what each machine has of them.
pub struct Keyring {
    /// All are trusted, and the last signs.
    authorities: RefCell<Vec<Authority>>,
    held: RefCell<BTreeMap<NodeId, Option<Arc<Certificates>>>>,
    is_everywhere: Cell<bool>,
    forbids_plain_text: Cell<bool>,
    forbids_plain_blocks: Cell<bool>,
}

impl Keyring {
    pub(crate) fn new(seed: u64) -> Self {
        provider::seed(seed);
        let (authorities, held, is_everywhere, forbids_plain_text) = Default::default();
        Self {
            authorities,
            held,
            is_everywhere,
            forbids_plain_text,
            forbids_plain_blocks: false.into(),
        }
    }

    /// Makes a CA, which signs from now on.
    pub fn add_authority(&self, cluster: ClusterId) {
        self.authorities.borrow_mut().push(Authority::new(cluster, key(), 0).expect("it can sign"));
    }

    /// A copy of the CA that signs.
    pub fn signing_authority(&self) -> Authority {
        let all = self.authorities.borrow();
        let last = all.last().expect("a CA was made");
        Authority::from_pem(last.certificate().to_vec(), &last.key().pem()).expect("it is a CA")
    }

    /// New files trust only the last CA.
    pub fn drop_old_authorities(&self) {
        let mut all = self.authorities.borrow_mut();
        *all = Vec::from_iter(all.pop());
    }

    /// From now on a machine that was given nothing gets a certificate when it first needs one.
    pub fn spread(&self, cluster: ClusterId) {
        if !self.is_everywhere.replace(true) {
            self.add_authority(cluster);
        }
    }

    /// From now on a run fails if a host's data is sent in plain text; or no longer.
    pub fn forbid_plain_text(&self, forbids: bool) {
        self.forbids_plain_text.set(forbids);
    }

    pub(crate) fn check_wire(&self, from: NodeId, to: NodeId, bytes: &[u8]) {
        let is_plain = self.forbids_plain_text.get() && stamp::is_within(bytes);
        assert!(!is_plain, "a host's data goes from {from} to {to} in plain text");
    }

    /// From now on a run fails if a host's data is stored in plain text; or no longer.
    pub fn forbid_plain_blocks(&self, forbids: bool) {
        self.forbids_plain_blocks.set(forbids);
    }

    pub(crate) fn check_disk(&self, of: NodeId, bytes: &[u8]) {
        let is_plain = self.forbids_plain_blocks.get() && stamp::is_within(bytes);
        assert!(!is_plain, "a host's data is written to the disk of {of} in plain text");
    }

    /// The PEM of all CAs.
    pub fn trust(&self) -> Vec<u8> {
        self.authorities.borrow().iter().flat_map(Authority::certificate).copied().collect()
    }

    /// Signs a certificate at the second `issued`.
    pub fn issue(&self, identity: &str, issued: u64, lifetime: Duration) -> Files {
        let identity = identity.parse().expect("an identity");
        let order = Order::new(identity, issued, lifetime);
        let signed = self.authorities.borrow().last().expect("a CA was made").issue(&order, &key());
        let mut files = signed.expect("it can sign");
        files.trust = self.trust();
        files
    }

    /// Gives a machine these files, or none: a host from its next connection on, and a node from
    /// its next start.
    pub fn give(&self, machine: NodeId, files: Option<Files>) {
        let load =
            |files| Arc::new(Certificates::new(files, provider::provider()).expect("they fit"));
        self.held.borrow_mut().insert(machine, files.map(load));
    }

    /// A machine's certificate. `usual` is the identity for [`Self::spread`].
    pub fn of(&self, machine: NodeId, usual: &str) -> Option<Arc<Certificates>> {
        if self.is_everywhere.get() && !self.held.borrow().contains_key(&machine) {
            self.give(machine, Some(self.issue(usual, 0, LONG)));
        }
        self.held.borrow().get(&machine).cloned().flatten()
    }

    /// That of a host. Most open exports without a lease, which needs an administrator's.
    pub fn of_host(&self, machine: NodeId) -> Option<Arc<Certificates>> {
        self.of(machine, &format!("admin/host-{}", machine.0))
    }
}
