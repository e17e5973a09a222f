//! TLS between nodes: when a link has it, and which node a certificate lets its holder be.

use std::io;

use ballast_cluster::security::Traffic;
use ballast_env::network::Address;
use ballast_env::{AnyStream, Env};
use ballast_secure::{Profile, Secured, TlsError};

use crate::security::{Caller, Denial, Security};

/// Begins TLS on a new connection to `address`, if this node has a certificate. While plain text is
/// allowed, a node without TLS is called again without it. One that is not trusted never is.
pub(super) async fn secure(
    env: &Env,
    security: &Security,
    address: &Address,
    socket: AnyStream,
) -> io::Result<Secured<AnyStream>> {
    let mut stream = Secured::new(socket);
    let Some(own) = security.certificates() else { return Ok(stream) };
    let Err(error) = stream.connect(own, Profile::General).await else { return Ok(stream) };
    if TlsError::within(&error) != Some(&TlsError::NotSpoken) || security.requires(Traffic::Peers) {
        return Err(error);
    }
    env.connect(address).await.map(Secured::new)
}

/// Refuses a caller that claims to be the node `name`, and has another's certificate.
pub(crate) fn check_name(caller: &Caller, name: &str) -> Result<(), Denial> {
    match caller.identity() {
        Some(other) if other.name() != name => {
            Err(Denial::OtherNode(other.clone(), name.to_owned()))
        }
        _ => Ok(()),
    }
}
