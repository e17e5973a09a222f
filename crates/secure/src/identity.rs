//! Who somebody is: a role and a name, which a certificate states as one URI.

use std::fmt;
use std::str::FromStr;

use ballast_block::ClusterId;
use ballast_block::limits::HOST_NAME_BYTES_MAX;
use thiserror::Error;

use crate::fingerprint::Fingerprint;

/// A second URI in the certificates that renew themselves. Others end when their issuer said.
pub(crate) const RENEWABLE_URI: &str = "ballast:renewable";

/// Begins the name under which a storage node administers, as in `admin/node.NAME`.
const NODE_PREFIX: &str = "node.";

/// How far a clock may be behind that of a new certificate's issuer, in seconds.
pub const CLOCK_SKEW_SECONDS: u64 = 300;

/// What a certificate's holder is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    /// May do everything.
    Admin,
    /// May look at the cluster, but not into its volumes.
    Reader,
    /// Makes and deletes volumes and snapshots, and grants leases.
    Controller,
    Node,
    /// Uses the volumes that are leased to its name.
    Host,
    /// Does backup jobs: it reads their snapshots, and fills the volumes that are restored.
    Backup,
    /// May only obtain a certificate, as its [`crate::Grant`] says.
    Token,
}

impl Role {
    pub const ALL: [Self; 7] = [
        Self::Admin,
        Self::Reader,
        Self::Controller,
        Self::Node,
        Self::Host,
        Self::Backup,
        Self::Token,
    ];

    /// Its name in certificates and on command lines.
    pub fn name(self) -> &'static str {
        match self {
            Self::Admin => "admin",
            Self::Reader => "reader",
            Self::Controller => "controller",
            Self::Node => "node",
            Self::Host => "host",
            Self::Backup => "backup",
            Self::Token => "token",
        }
    }

    /// Whether its calls are taken only between their dates. Those on the data path count
    /// always: a wrong clock or a failed renewal must not stop I/O.
    pub fn expires(self) -> bool {
        !matches!(self, Self::Node | Self::Host)
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for Role {
    type Err = IdentityError;

    fn from_str(text: &str) -> Result<Self, IdentityError> {
        let found = Self::ALL.into_iter().find(|role| role.name() == text);
        found.ok_or_else(|| IdentityError::Role(text.to_owned()))
    }
}

#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum IdentityError {
    #[error("{0:?} is not a valid identity. Use ROLE/NAME, such as host/web-1")]
    Form(String),
    #[error("{0:?} is not a valid role. Use admin, reader, controller, node, host or backup")]
    Role(String),
    #[error(
        "{0:?} is not a valid name. Use 1 to {HOST_NAME_BYTES_MAX} letters, digits, '.', '-' and \
         '_'"
    )]
    Name(String),
    #[error("the name in a token may have at most {0} characters")]
    TooLongForToken(usize),
}

/// A role and a name, written `ROLE/NAME`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Identity {
    role: Role,
    name: String,
}

impl Identity {
    pub fn new(role: Role, name: &str) -> Result<Self, IdentityError> {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b".-_".contains(&byte);
        match (1..=HOST_NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_allowed) {
            true => Ok(Self { role, name: name.to_owned() }),
            false => Err(IdentityError::Name(name.to_owned())),
        }
    }

    pub fn role(&self) -> Role {
        self.role
    }

    /// The name of the node, of the host as its leases have it, or of a person or program.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The administrator under whose name root on the node `name` opens volumes.
    pub fn admin_of_node(name: &str) -> Result<Self, IdentityError> {
        Self::new(Role::Admin, &format!("{NODE_PREFIX}{name}"))
    }

    /// The reverse of [`Self::admin_of_node`].
    pub fn node_of_admin(&self) -> Option<Self> {
        let name = self.name.strip_prefix(NODE_PREFIX).filter(|_| self.role == Role::Admin)?;
        Self::new(Role::Node, name).ok()
    }

    pub(crate) fn uri(&self, cluster: ClusterId) -> String {
        format!("{}/{self}", cluster_uri(cluster))
    }

    pub(crate) fn in_uri(uri: &str) -> Option<(ClusterId, Self)> {
        let (cluster, path) = split_uri(uri)?;
        Some((cluster, path.strip_prefix('/')?.parse().ok()?))
    }
}

pub(crate) fn cluster_uri(cluster: ClusterId) -> String {
    format!("spiffe://{cluster}.ballast")
}

/// The cluster that a URI of ours names, and what follows it.
pub(crate) fn split_uri(uri: &str) -> Option<(ClusterId, &str)> {
    let (cluster, path) = uri.strip_prefix("spiffe://")?.split_once(".ballast")?;
    Some((ClusterId(uuid::Uuid::try_parse(cluster).ok()?), path))
}

impl fmt::Display for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.role, self.name)
    }
}

impl FromStr for Identity {
    type Err = IdentityError;

    fn from_str(text: &str) -> Result<Self, IdentityError> {
        let (role, name) = text.split_once('/').ok_or_else(|| IdentityError::Form(text.into()))?;
        Self::new(role.parse()?, name)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Certified {
    pub cluster: ClusterId,
    pub identity: Identity,
    /// Its first second, counted from 1970.
    pub issued: u64,
    /// Its last second.
    pub expires: u64,
    pub key: Fingerprint,
    /// The CA at the end of its chain.
    pub issuer: Fingerprint,
    /// Whether its holder may have it renewed without an administrator.
    pub is_renewable: bool,
}

impl Certified {
    /// Whether its holder should renew it at that second: after a third of its lifetime, or before
    /// its beginning, so that a corrected clock heals it.
    pub fn wants_renewal_at(&self, now: u64) -> bool {
        !(self.issued..=self.issued + (self.expires - self.issued) / 3).contains(&now)
    }

    /// Whether that second is between its dates.
    pub fn is_valid_at(&self, now: u64) -> bool {
        (self.issued.saturating_sub(CLOCK_SKEW_SECONDS)..=self.expires).contains(&now)
    }

    /// Whether that second is in the last third of its lifetime, or later.
    pub fn is_due_at(&self, now: u64) -> bool {
        now >= self.expires - (self.expires - self.issued) / 3
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_uri_names_one_cluster_role_and_name() {
        let (cluster, host) = (ClusterId::from_bytes([7; 16]), "host/Web_1.a".parse::<Identity>());
        let uri = host.clone().unwrap().uri(cluster);
        assert_eq!(uri, "spiffe://07070707-0707-0707-0707-070707070707.ballast/host/Web_1.a");
        assert_eq!(Identity::in_uri(&uri), Some((cluster, host.unwrap())));
        for (from, to) in [
            ("spiffe", "https"),
            (".ballast/", ".ballast.example/"),
            ("host/", "root/"),
            ("host/", "host/../admin/"),
            ("Web_1.a", ""),
            ("Web_1.a", "a%2fb"),
        ] {
            assert_eq!(Identity::in_uri(&uri.replace(from, to)), None, "{to}");
        }
    }

    #[test]
    fn dates_allow_for_a_slow_clock_and_warn_in_the_last_third() {
        let (cluster, identity) = (ClusterId::default(), "admin/a".parse().unwrap());
        let (key, issuer, is_renewable) = Default::default();
        let certified =
            Certified { cluster, identity, issued: 1000, expires: 1900, key, issuer, is_renewable };
        let renews = [999, 1000, 1300, 1301].map(|at| certified.wants_renewal_at(at));
        assert_eq!(renews, [true, false, false, true]);
        assert_eq!(
            [699, 700, 1900, 1901].map(|at| certified.is_valid_at(at)),
            [false, true, true, false]
        );
        assert_eq!([1599, 1600, 5000].map(|at| certified.is_due_at(at)), [false, true, true]);
    }
}
