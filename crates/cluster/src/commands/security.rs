//! Whom the cluster keeps out: which traffic must have TLS, whose certificates are revoked, and
//! which CAs are dropped.
//!
//! Only records that. Each node enforces it by its own copy (`crates/node/src/security.rs`).

use ballast_block::{Feature, Level};
use ballast_derive::Coded;

use super::{Apply, Effect};
use crate::error::Error;
use crate::limits::{DISTRUSTED_CAS_MAX, REVOCATIONS_MAX};
pub use crate::model::security::*;
use crate::model::{ClusterState, Node};
use crate::stored::{StateProblem, Stored, form};

#[derive(Clone, Debug, PartialEq, Eq, Stored)]
#[stored(within = 46)]
pub enum RuleChange {
    /// Requires TLS for some traffic.
    #[stored(1, string)]
    Require(Traffic),
    #[stored(2, string)]
    Allow(Traffic),
    /// Revokes the certificates of an identity. A no-op while it is barred.
    #[stored(3)]
    Revoke {
        #[stored(1, string)]
        identity: String,
        /// With `readmitted_from` it voids only the present ones.
        #[stored(2, uint64; 3, uint64, optional)]
        revocation: Revocation,
    },
    /// Lets later certificates of a revoked identity count. A no-op if it was revoked anew.
    #[stored(4)]
    Readmit {
        #[stored(1, string)]
        identity: String,
        /// The [`Revocation::at_ms`] that the caller saw.
        #[stored(2, uint64)]
        revoked_at_ms: u64,
        /// The first second of issue that counts. 0 forgets the revocation.
        #[stored(3, uint64, optional, with = AlwaysPresent)]
        from: u64,
    },
    /// Lets only the certificates for one key count. A no-op if the identity was revoked anew.
    #[stored(5)]
    ReadmitKey {
        #[stored(1, string)]
        identity: String,
        /// The [`Revocation::at_ms`] that the caller saw.
        #[stored(2, uint64)]
        revoked_at_ms: u64,
        #[stored(3, string)]
        key: String,
    },
    /// Raises the distrust of a CA.
    #[stored(6)]
    Distrust {
        #[stored(1, string)]
        ca: String,
        #[stored(2, enumeration)]
        degree: Distrust,
    },
}

/// The feature level of rules that go by fingerprints, and of join tokens.
pub const FINGERPRINTS_LEVEL: Level = Level(7);

impl Apply for RuleChange {
    fn name(&self) -> &'static str {
        "change-security"
    }

    fn level(&self) -> Level {
        match self {
            Self::ReadmitKey { .. } | Self::Distrust { .. } => FINGERPRINTS_LEVEL,
            _ => Feature::Security.since(),
        }
    }

    fn apply(self, state: &mut ClusterState) -> Result<Effect, Error> {
        Ok(Effect::done(match self {
            Self::Require(traffic) => state.security.required.insert(traffic),
            Self::Allow(traffic) => state.security.required.remove(&traffic),
            Self::Revoke { identity, revocation } => revoke(state, identity, revocation)?,
            Self::Readmit { identity, revoked_at_ms, from } => {
                is_revoked_at(state, &identity, revoked_at_ms)
                    && readmit(state, identity, revoked_at_ms, from)
            }
            Self::ReadmitKey { identity, revoked_at_ms, key } => {
                is_revoked_at(state, &identity, revoked_at_ms)
                    && state.security.admit_only(identity, [key].into())
            }
            Self::Distrust { ca, degree } => distrust(state, ca, degree)?,
        }))
    }
}

fn is_revoked_at(state: &ClusterState, identity: &str, at_ms: u64) -> bool {
    state.security().revoked.get(identity).is_some_and(|revocation| revocation.at_ms == at_ms)
}

fn readmit(state: &mut ClusterState, identity: String, at_ms: u64, from: u64) -> bool {
    let (rules, new) = (&mut *state.security, Revocation { at_ms, readmitted_from: Some(from) });
    rules.admitted_keys.remove(&identity);
    match from {
        0 => rules.revoked.remove(&identity).is_some(),
        _ => rules.revoked.insert(identity, new) != Some(new),
    }
}

fn distrust(state: &mut ClusterState, ca: String, degree: Distrust) -> Result<bool, Error> {
    let rules = state.security();
    if rules.distrusts(&ca, degree) {
        return Ok(false);
    }
    if rules.distrusted.len() >= DISTRUSTED_CAS_MAX && !rules.distrusted.contains_key(&ca) {
        return Err(SecurityError::TooManyDroppedCas.into());
    }
    state.security.distrusted.insert(ca, degree);
    Ok(true)
}

/// Stores a number even if it is 0, and refuses a record without the number.
struct AlwaysPresent;

form!(AlwaysPresent: u64 => Option<u64>, |number| Some(*number), |record| {
    record.ok_or(StateProblem::UnknownNumber)
});

/// The nodes that the others refuse, whatever their certificates.
pub fn revoked_nodes(state: &ClusterState) -> impl Iterator<Item = &Node> {
    state.nodes().filter(|node| state.security().bars(&identity_of_node(&node.name)))
}

fn revoke(
    state: &mut ClusterState,
    identity: String,
    mut revocation: Revocation,
) -> Result<bool, Error> {
    let rules = state.security();
    match rules.revoked.get(&identity) {
        // The second case is a repeat that arrives after the readmission.
        Some(old) if rules.bars(&identity) || old.at_ms == revocation.at_ms => {
            return Ok(false);
        }
        _ if !rules.can_revoke(&identity) => return Err(SecurityError::TooManyRevocations.into()),
        _ => {}
    }
    let voters = state.nodes().filter(|node| node.votes).map(|node| identity_of_node(&node.name));
    let voters = Vec::from_iter(voters);
    let left = voters.iter().filter(|voter| **voter != identity && !rules.bars(voter)).count();
    if voters.contains(&identity) && 2 * left <= voters.len() {
        return Err(SecurityError::RevocationBreaksMajority(identity).into());
    }
    // A date would let the keys back in that the readmission has kept out.
    if state.security.admitted_keys.remove(&identity).is_some() {
        revocation.readmitted_from = None;
    }
    state.security.revoked.insert(identity, revocation);
    Ok(true)
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Coded)]
pub enum SecurityError {
    /// Nobody could take it back.
    #[code(FailedPrecondition)]
    #[error(
        "cannot revoke {0}: the cluster would lose its majority, and could then never readmit the \
         node. Readmit or remove other nodes first, or replace the CA (docs/guide/security.md)"
    )]
    RevocationBreaksMajority(String),
    #[code(ResourceExhausted)]
    #[error(
        "the cluster has reached its limit of {REVOCATIONS_MAX} revocations: replace the CA, then \
         clear the revocations with `ballastctl cluster readmit IDENTITY --since 0`"
    )]
    TooManyRevocations,
    #[code(ResourceExhausted)]
    #[error("the cluster has reached its limit of {DISTRUSTED_CAS_MAX} dropped CAs")]
    TooManyDroppedCas,
}
