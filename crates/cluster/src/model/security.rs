use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;

use crate::limits::REVOCATIONS_MAX;
use crate::stored::{StateProblem, Stored, entries, stored_as};

/// Upper bound of the encoded length of a revocation without its identity, and of all else.
const RECORD_BYTES: usize = 40;

/// What connections are for. TLS can be required for each kind by itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Traffic {
    /// Between nodes.
    Peers,
    /// The gRPC interface.
    Admin,
    /// NBD and NVMe.
    Hosts,
}

stored_as!(Traffic => String, |traffic| traffic.to_string(), |name| {
    name.parse().map_err(|_| StateProblem::UnknownNumber)
});

impl Traffic {
    /// All kinds, in the order in which a cluster migrates.
    pub const ALL: [Self; 3] = [Self::Peers, Self::Admin, Self::Hosts];

    pub fn name(self) -> &'static str {
        match self {
            Self::Peers => "peers",
            Self::Admin => "admin",
            Self::Hosts => "hosts",
        }
    }
}

impl fmt::Display for Traffic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for Traffic {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let found = Self::ALL.into_iter().find(|traffic| traffic.name() == text);
        found.ok_or_else(|| format!("{text:?} is not a kind of traffic: use peers, admin or hosts"))
    }
}

/// What holds for the certificates of one identity.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Stored)]
#[stored(flatten)]
pub struct Revocation {
    /// When it was made, in milliseconds since 1970 by the proposer's wall clock.
    pub at_ms: u64,
    /// Certificates count that were issued in this second or later. `None`: no date counts, because
    /// whoever had a certificate may be able to get another.
    pub readmitted_from: Option<u64>,
}

impl Revocation {
    /// The first second in which no certificate can have been issued before it.
    pub fn next_second(&self) -> u64 {
        self.at_ms / 1000 + 1
    }
}

/// How far the cluster has withdrawn its trust from a CA. It only rises.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Stored)]
pub enum Distrust {
    /// A node that had the CA's key was removed while it was down, and could not delete the key.
    #[stored(1)]
    LeftBehind,
    /// A node that has the CA's key was revoked.
    #[stored(2)]
    Exposed,
    /// The CA is about to be dropped. Nodes that have the key of another CA switch to that CA.
    #[stored(3)]
    Retired,
    /// No certificate of the CA counts, whatever a node's files say.
    #[stored(4)]
    Dropped,
}

/// The cluster's rules. Identities are written `ROLE/NAME`, and keys and CAs by their fingerprints.
#[derive(Clone, Debug, Default, PartialEq, Eq, Stored)]
pub struct Rules {
    /// The traffic that must have TLS, whatever the nodes' files allow.
    #[stored(1, string)]
    pub required: BTreeSet<Traffic>,
    /// By identity.
    #[stored(2, message, repeated, with = Revocations)]
    pub revoked: BTreeMap<String, Revocation>,
    /// For a revoked identity, the key whose certificates count, whatever their dates. Each later
    /// enrolment of a node adds a key.
    #[stored(3, message, repeated, with = AdmittedKeys)]
    pub admitted_keys: BTreeMap<String, BTreeSet<String>>,
    /// By CA.
    #[stored(4, message, repeated, with = DistrustedCas)]
    pub distrusted: BTreeMap<String, Distrust>,
}

entries!(AdmittedKeys(
    #[stored(1, string)]
    String,
    #[stored(2, string, repeated)]
    BTreeSet<String>,
));

entries!(DistrustedCas(
    #[stored(1, string)]
    String,
    #[stored(2, enumeration)]
    Distrust,
));

entries!(Revocations(
    #[stored(1, string)]
    String,
    #[stored(2, uint64; 3, uint64, optional)]
    Revocation,
));

impl Rules {
    /// Whether no certificate of the identity counts.
    pub fn bars(&self, identity: &str) -> bool {
        self.revoked.get(identity).is_some_and(|revocation| revocation.readmitted_from.is_none())
            && !self.admitted_keys.contains_key(identity)
    }

    /// Whether a certificate for `key` counts, which begins at the second `issued`.
    pub fn admits(&self, identity: &str, key: &str, issued: u64) -> bool {
        match (self.revoked.get(identity), self.admitted_keys.get(identity)) {
            (None, _) => true,
            (Some(_), Some(admitted)) => admitted.contains(key),
            (Some(revocation), None) => {
                revocation.readmitted_from.is_some_and(|from| from <= issued)
            }
        }
    }

    /// Whether the distrust of a CA has reached that degree.
    pub fn distrusts(&self, ca: &str, degree: Distrust) -> bool {
        self.distrusted.get(ca).is_some_and(|reached| *reached >= degree)
    }

    /// Lets only certificates for `keys` count for a revoked identity. Returns whether that is new.
    pub(crate) fn admit_only(&mut self, identity: String, keys: BTreeSet<String>) -> bool {
        let Some(revocation) = self.revoked.get_mut(&identity) else { return false };
        revocation.readmitted_from = None;
        self.admitted_keys.insert(identity, keys.clone()) != Some(keys)
    }

    /// Whether the identity has a record, or there is room for one.
    pub fn can_revoke(&self, identity: &str) -> bool {
        self.revoked.len() < REVOCATIONS_MAX || self.revoked.contains_key(identity)
    }

    pub(crate) fn length_at_most(&self) -> usize {
        let names = self.revoked.keys().chain(self.distrusted.keys());
        let keys =
            self.admitted_keys.iter().flat_map(|(identity, keys)| keys.iter().chain([identity]));
        let records: usize = names.chain(keys).map(|text| RECORD_BYTES + text.len()).sum();
        records + RECORD_BYTES * usize::from(*self != Self::default())
    }
}

pub fn identity_of_node(name: &str) -> String {
    format!("node/{name}")
}
