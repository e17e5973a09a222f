//! What a join token allows. The token's certificate states that as its name, so the CA signs it.

use ballast_block::limits::HOST_NAME_BYTES_MAX;

use crate::identity::{Identity, IdentityError, Role};

/// Room in a token's name for all but the granted name: the longest role, the uses, and the id.
const HEAD_BYTES: usize = 33;

/// Written `token/ROLE.USES.ID.NAME`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Grant {
    pub role: Role,
    /// `None` lets each node choose its own name.
    pub name: Option<String>,
    /// How many machines may enrol with the token.
    pub uses: u8,
    /// Random, and no secret.
    pub id: u64,
}

impl Grant {
    /// The identity of the token's certificate.
    pub fn identity(&self) -> Result<Identity, IdentityError> {
        let Self { role, name, uses, id } = self;
        let name = name.as_deref().unwrap_or_default();
        if name.len() > HOST_NAME_BYTES_MAX - HEAD_BYTES {
            return Err(IdentityError::TooLongForToken(HOST_NAME_BYTES_MAX - HEAD_BYTES));
        }
        Identity::new(Role::Token, &format!("{role}.{uses}.{id:016x}.{name}"))
    }

    /// `None` for any identity but that of a token. Only a grant for nodes may lack the name.
    pub fn of(identity: &Identity) -> Option<Self> {
        let mut parts = identity.name().splitn(4, '.');
        let (role, uses) = (parts.next()?.parse().ok()?, parts.next()?.parse().ok()?);
        let id = u64::from_str_radix(parts.next()?, 16).ok()?;
        let name = Some(parts.next()?).filter(|name| !name.is_empty()).map(str::to_owned);
        let is_sound = role != Role::Token && (name.is_some() || role == Role::Node);
        (identity.role() == Role::Token && is_sound).then_some(Self { role, name, uses, id })
    }

    /// `token/ID`: how messages name the token, and how an administrator revokes it.
    pub fn short_identity(&self) -> Identity {
        Identity::new(Role::Token, &format!("{:016x}", self.id)).expect("digits are a name")
    }
}
