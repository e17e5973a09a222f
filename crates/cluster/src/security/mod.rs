//! Whom the cluster keeps out: which traffic must have TLS, and whose certificates are revoked.
//!
//! Only records that. Each node enforces it by its own copy (`crates/node/src/security.rs`).

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;

use thiserror::Error;

use crate::error::{Refusal, RefusalCode};
use crate::limits::REVOCATIONS_MAX;
use crate::state::{ClusterState, Outcome};
use crate::stored::{Form, StateProblem, Stored, entries, stored_as};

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

    /// Its name in commands, reports and metrics.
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
        found.ok_or_else(|| format!("{text:?} is no kind of traffic: use peers, admin or hosts"))
    }
}

/// What holds for the certificates of one identity.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Stored)]
#[stored(flatten)]
pub struct Revocation {
    /// When it was made, in milliseconds since 1970 by the proposer's wall clock.
    pub at_ms: u64,
    /// Certificates count that were issued in this second or later. `None`: none counts, because
    /// whoever had one may be able to get another.
    pub readmitted_from: Option<u64>,
}

impl Revocation {
    /// The first second in which no certificate can have been issued before it.
    pub fn next_second(&self) -> u64 {
        self.at_ms / 1000 + 1
    }
}

/// The cluster's rules. Identities are written `ROLE/NAME`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Stored)]
pub struct Rules {
    /// The traffic that must have TLS, whatever the nodes' files allow.
    #[stored(1, string)]
    pub required: BTreeSet<Traffic>,
    /// By identity.
    #[stored(2, message, repeated, with = Revocations)]
    pub revoked: BTreeMap<String, Revocation>,
}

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
    }

    /// Whether the identity has a record, or there is room for one.
    pub fn can_revoke(&self, identity: &str) -> bool {
        self.revoked.len() < REVOCATIONS_MAX || self.revoked.contains_key(identity)
    }

    pub(crate) fn length_at_most(&self) -> usize {
        let records = self.revoked.len() + usize::from(*self != Self::default());
        records * RECORD_BYTES + self.revoked.keys().map(String::len).sum::<usize>()
    }
}

/// The identity of the node of that name.
pub fn identity_of_node(name: &str) -> String {
    format!("node/{name}")
}

/// The nodes that the others refuse, whatever their certificates.
pub fn revoked_nodes(state: &ClusterState) -> impl Iterator<Item = &crate::Node> {
    state.nodes().filter(|node| state.security().bars(&identity_of_node(&node.name)))
}

#[derive(Clone, Debug, PartialEq, Eq, Stored)]
pub enum RuleChange {
    /// Requires TLS for some traffic.
    #[stored(1, string)]
    Require(Traffic),
    /// Allows some traffic without TLS again.
    #[stored(2, string)]
    Allow(Traffic),
    /// Revokes the certificates of an identity. A no-op while it is barred.
    #[stored(3)]
    Revoke {
        /// Whose.
        #[stored(1, string)]
        identity: String,
        /// With `readmitted_from` it voids only the present ones.
        #[stored(2, uint64; 3, uint64, optional)]
        revocation: Revocation,
    },
    /// Lets later certificates of a revoked identity count. A no-op if it was revoked anew.
    #[stored(4)]
    Readmit {
        /// Whose.
        #[stored(1, string)]
        identity: String,
        /// The [`Revocation::at_ms`] that the caller saw.
        #[stored(2, uint64)]
        revoked_at_ms: u64,
        /// The first second of issue that counts. 0 forgets the revocation.
        #[stored(3, uint64, optional, with = AlwaysPresent)]
        from: u64,
    },
}

/// Stores a number even if it is 0, and refuses a record without the number.
struct AlwaysPresent;

impl Form<u64> for AlwaysPresent {
    type Record = Option<u64>;

    fn store(number: &u64) -> Option<u64> {
        Some(*number)
    }

    fn load(record: Option<u64>) -> Result<u64, StateProblem> {
        record.ok_or(StateProblem::UnknownNumber)
    }
}

/// Why an identity is not revoked.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum SecurityRefusal {
    /// Nobody could take it back.
    #[error(
        "{0} is not revoked, because the cluster would have no majority without it and could never \
         readmit it: readmit or remove other nodes first, or replace the CA (docs/guide/security.md)"
    )]
    LastMajority(String),
    /// See the message.
    #[error(
        "the cluster has {REVOCATIONS_MAX} revocations and takes no more: replace the CA, then \
         forget them with `ballastctl cluster readmit IDENTITY --since 0`"
    )]
    TooMany,
}

impl SecurityRefusal {
    pub(crate) fn code(&self) -> RefusalCode {
        match self {
            Self::LastMajority(_) => RefusalCode::FailedPrecondition,
            Self::TooMany => RefusalCode::ResourceExhausted,
        }
    }
}

pub(crate) fn apply(state: &mut ClusterState, change: RuleChange) -> Result<Outcome, Refusal> {
    Ok(Outcome::done(match change {
        RuleChange::Require(traffic) => state.security.required.insert(traffic),
        RuleChange::Allow(traffic) => state.security.required.remove(&traffic),
        RuleChange::Revoke { identity, revocation } => revoke(state, identity, revocation)?,
        RuleChange::Readmit { identity, revoked_at_ms: at_ms, from } => {
            let revoked = &mut state.security.revoked;
            let new = Revocation { at_ms, readmitted_from: Some(from) };
            match revoked.get(&identity).is_some_and(|old| old.at_ms == at_ms) {
                true if from == 0 => revoked.remove(&identity).is_some(),
                true => revoked.insert(identity, new) != Some(new),
                false => false,
            }
        }
    }))
}

fn revoke(
    state: &mut ClusterState,
    identity: String,
    revocation: Revocation,
) -> Result<bool, SecurityRefusal> {
    let rules = state.security();
    match rules.revoked.get(&identity) {
        // The second case is a repeat that arrives after the readmission.
        Some(old) if old.readmitted_from.is_none() || old.at_ms == revocation.at_ms => {
            return Ok(false);
        }
        _ if !rules.can_revoke(&identity) => return Err(SecurityRefusal::TooMany),
        _ => {}
    }
    let voters = state.nodes().filter(|node| node.votes).map(|node| identity_of_node(&node.name));
    let voters = Vec::from_iter(voters);
    let left = voters.iter().filter(|voter| **voter != identity && !rules.bars(voter)).count();
    if voters.contains(&identity) && 2 * left <= voters.len() {
        return Err(SecurityRefusal::LastMajority(identity));
    }
    state.security.revoked.insert(identity, revocation);
    Ok(true)
}
