//! `ballastd join` and `ballastctl cluster init`: take a machine from installed programs to a
//! running node with TLS.
//!
//! Each step finds its own earlier result, so a command that was killed can be repeated. The order
//! is: the checks, the certificates, the configuration, the pools, and the start.

mod draft;
mod init;
mod join;
mod service;

use std::net::TcpListener;

use ballast_env::network::Address;

use self::draft::Draft;
pub use self::init::init;
pub use self::join::join;
use crate::check::listeners;
use crate::error::DaemonError;
use crate::joining::disks;
use crate::own_ca::OwnCa;
use crate::settings::Settings;

fn own_ca(settings: &Settings) -> OwnCa {
    OwnCa::of(settings).expect("a draft has tls.ca")
}

fn own_name(settings: &Settings) -> &str {
    &settings.first().own().expect("the settings are checked").name
}

fn has_pool(settings: &Settings) -> bool {
    disks::owner(settings.first()).is_some()
}

/// Refuses a machine on which the node could not be formatted or started. Writes nothing.
fn check_machine(draft: &Draft<'_>, settings: &Settings) -> Result<(), DaemonError> {
    if !has_pool(settings) {
        if settings.first().lists_nodes() {
            return Err(DaemonError::PoolMissing(settings.first().pool.clone()));
        }
        disks::missing(settings)
            .iter()
            .try_for_each(|disk| disks::check_is_empty(settings, disk))?;
    }
    // With an older configuration, the node itself may be listening.
    let tcp =
        listeners(settings).into_iter().filter(|(_, address)| !matches!(address, Address::Unix(_)));
    let listen = |(purpose, address): (&'static str, &Address)| {
        let address = address.to_string();
        TcpListener::bind(&address).map_err(|problem| DaemonError::Listen {
            purpose,
            address,
            problem,
        })
    };
    tcp.filter(|_| draft.is_new()).map(listen).collect::<Result<Vec<_>, _>>().map(drop)
}
