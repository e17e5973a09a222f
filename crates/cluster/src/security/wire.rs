//! The rules and their changes as protobuf. Frozen like `crate::wire`.

use std::collections::BTreeMap;

use prost::{Message, Oneof};

use super::{Revocation, RuleChange, Rules, Traffic};
use crate::codec::StateProblem;

#[derive(Clone, PartialEq, Message)]
pub struct RuleCommand {
    #[prost(oneof = "Kind", tags = "1, 2, 3, 4")]
    kind: Option<Kind>,
}

#[derive(Clone, PartialEq, Oneof)]
enum Kind {
    #[prost(string, tag = "1")]
    Require(String),
    #[prost(string, tag = "2")]
    Allow(String),
    #[prost(message, tag = "3")]
    Revoke(RevocationRecord),
    #[prost(message, tag = "4")]
    Readmit(RevocationRecord),
}

#[derive(Clone, PartialEq, Message)]
struct RevocationRecord {
    #[prost(string, tag = "1")]
    identity: String,
    #[prost(uint64, tag = "2")]
    at_ms: u64,
    #[prost(uint64, optional, tag = "3")]
    readmitted_from: Option<u64>,
}

#[derive(Clone, PartialEq, Message)]
pub struct RulesRecord {
    #[prost(string, repeated, tag = "1")]
    required: Vec<String>,
    #[prost(message, repeated, tag = "2")]
    revoked: Vec<RevocationRecord>,
}

impl RevocationRecord {
    fn of(identity: String, Revocation { at_ms, readmitted_from }: Revocation) -> Self {
        Self { identity, at_ms, readmitted_from }
    }

    fn parts(self) -> (String, Revocation) {
        (self.identity, Revocation { at_ms: self.at_ms, readmitted_from: self.readmitted_from })
    }
}

fn traffic(name: &str) -> Result<Traffic, StateProblem> {
    name.parse().map_err(|_| StateProblem::UnknownNumber)
}

impl From<RuleChange> for RuleCommand {
    fn from(change: RuleChange) -> Self {
        let kind = match change {
            RuleChange::Require(traffic, true) => Kind::Require(traffic.to_string()),
            RuleChange::Require(traffic, false) => Kind::Allow(traffic.to_string()),
            RuleChange::Revoke { identity, revocation } => {
                Kind::Revoke(RevocationRecord::of(identity, revocation))
            }
            RuleChange::Readmit { identity, revoked_at_ms: at_ms, from } => {
                Kind::Readmit(RevocationRecord { identity, at_ms, readmitted_from: Some(from) })
            }
        };
        Self { kind: Some(kind) }
    }
}

impl TryFrom<RuleCommand> for RuleChange {
    type Error = StateProblem;

    fn try_from(command: RuleCommand) -> Result<Self, StateProblem> {
        Ok(match command.kind.ok_or(StateProblem::UnknownNumber)? {
            Kind::Require(name) => Self::Require(traffic(&name)?, true),
            Kind::Allow(name) => Self::Require(traffic(&name)?, false),
            Kind::Revoke(record) => {
                let (identity, revocation) = record.parts();
                Self::Revoke { identity, revocation }
            }
            Kind::Readmit(RevocationRecord { identity, at_ms, readmitted_from }) => {
                let from = readmitted_from.ok_or(StateProblem::UnknownNumber)?;
                Self::Readmit { identity, revoked_at_ms: at_ms, from }
            }
        })
    }
}

impl RulesRecord {
    /// `None` without any, so that older versions write the same state.
    pub fn of(rules: &Rules) -> Option<Self> {
        let required = rules.required.iter().map(Traffic::to_string).collect();
        let revoked = rules.revoked.iter().map(|(who, it)| RevocationRecord::of(who.clone(), *it));
        Some(Self { required, revoked: revoked.collect() }).filter(|it| *it != Self::default())
    }
}

impl TryFrom<RulesRecord> for Rules {
    type Error = StateProblem;

    fn try_from(record: RulesRecord) -> Result<Self, StateProblem> {
        let required = record.required.iter().map(|it| traffic(it)).collect::<Result<_, _>>()?;
        let revoked = BTreeMap::from_iter(record.revoked.into_iter().map(RevocationRecord::parts));
        Ok(Self { required, revoked })
    }
}
