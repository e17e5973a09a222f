//! Counts the uses of join tokens, so that no token enrols more machines than it grants.

use std::collections::BTreeSet;

use ballast_block::Level;
use ballast_block::show::show_seconds;
use ballast_derive::Coded;

use super::security::{FINGERPRINTS_LEVEL, identity_of_node};
use super::{Apply, Effect};
use crate::error::Error;
use crate::limits::TOKEN_USES_MAX;
use crate::model::ClusterState;
pub use crate::model::tokens::TokenUse;
use crate::stored::Stored;

/// Keys that enrolments admit for one node. A further one needs a readmission, which resets them.
const ADMITTED_KEYS_MAX: usize = 16;

/// Records a use of a token. A repeat with the same identity, key and secret is no new use, and a
/// refusal costs none.
#[derive(Clone, Debug, PartialEq, Eq, Stored)]
#[stored(within = 91)]
pub struct UseToken {
    #[stored(1, message)]
    pub used: TokenUse,
    /// How many uses the token grants.
    #[stored(2, uint32)]
    pub uses: u32,
    /// The identity is that of a node. If a removal or a readmission has left a record of the
    /// identity, the new key is admitted.
    #[stored(3, bool)]
    pub is_node: bool,
    /// The identity may be that of a present node: the token has its name, or the machine its pool.
    #[stored(4, bool)]
    pub may_exist: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Coded)]
#[code(FailedPrecondition)]
pub enum TokenError {
    #[error(
        "token/{token:016x} is used up: {identity} enrolled with it {ago} ago, from {from}. If that \
         was a stranger, see \"A stolen token\" in docs/guide/joining.md. Otherwise create a new \
         token",
        ago = show_seconds(*.seconds)
    )]
    TokenUsedUp { token: u64, identity: String, seconds: u64, from: String },
    #[error(
        "token/{0:016x} may be used up: the cluster has dropped the records of tokens that expire \
         as early. Create a new token with a longer --ttl"
    )]
    TokenForgotten(u64),
    #[code(AlreadyExists)]
    #[error(
        "{0} is already in the cluster. Give this machine another --name. If the machine replaces \
         that node, create a token with the node's name"
    )]
    EnrolledNameTaken(String),
}

impl ClusterState {
    /// Whether a recorded use of a token has given out that identity.
    pub fn has_enrolled(&self, identity: &str) -> bool {
        self.tokens.uses.iter().any(|used| used.identity == identity)
    }
}

impl Apply for UseToken {
    fn name(&self) -> &'static str {
        "use-token"
    }

    fn level(&self) -> Level {
        FINGERPRINTS_LEVEL
    }

    fn apply(self, state: &mut ClusterState) -> Result<Effect, Error> {
        let Self { used, uses, is_node, may_exist } = self;
        let earlier = || state.tokens.uses.iter().filter(|earlier| earlier.token == used.token);
        let is_repeat = |earlier: &TokenUse| {
            (&earlier.identity, &earlier.key, &earlier.secret)
                == (&used.identity, &used.key, &used.secret)
        };
        if earlier().any(is_repeat) {
            return Ok(Effect::done(false));
        }
        if used.expires <= state.tokens.forgotten_until {
            return Err(TokenError::TokenForgotten(used.token).into());
        }
        if let Some(last) = earlier().next_back().filter(|_| earlier().count() >= uses as usize) {
            let TokenUse { token, identity, from, at_ms, .. } = last.clone();
            let seconds = used.at_ms.saturating_sub(at_ms) / 1000;
            return Err(TokenError::TokenUsedUp { token, identity, seconds, from }.into());
        }
        let exists = state.nodes().any(|node| identity_of_node(&node.name) == used.identity);
        if exists && !may_exist {
            return Err(TokenError::EnrolledNameTaken(used.identity).into());
        }
        // Only an administrator readmits a node that is revoked and not removed. Admitted keys stay
        // so, because the node that runs under this name may never get the new one.
        let admitted = state.security().admitted_keys.get(&used.identity).cloned();
        let admitted = admitted.or_else(|| (!exists).then(BTreeSet::new));
        if let Some(mut keys) = admitted.filter(|keys| is_node && keys.len() < ADMITTED_KEYS_MAX) {
            keys.insert(used.key.clone());
            state.security.admit_only(used.identity.clone(), keys);
        }
        let tokens = &mut *state.tokens;
        if tokens.uses.len() >= TOKEN_USES_MAX {
            let first = tokens.uses.iter().map(|earlier| earlier.expires).min().unwrap_or_default();
            tokens.uses.retain(|earlier| earlier.expires > first);
            tokens.forgotten_until = tokens.forgotten_until.max(first);
        }
        tokens.uses.push(used);
        Ok(Effect::done(true))
    }
}
