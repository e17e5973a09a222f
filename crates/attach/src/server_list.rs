//! The cluster's NBD servers as they are now, in one file for all devices of a host.
//!
//! A device may outlive every node that it was given when it was attached. It reads the file only
//! while it looks for a server, so it needs neither the cluster nor the file's writer for that.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use crate::address::{Address, join_addresses, parse_addresses};
use crate::cluster::Asking;
use crate::error::AttachError;
use crate::host::files;
use crate::servers;

/// The file. It is made only once the cluster's nodes differ from those that a device has.
#[derive(Clone, Debug)]
pub struct ServerList(pub PathBuf);

impl ServerList {
    /// That of the attachers with this state folder.
    pub fn within(folder: &Path) -> ServerList {
        ServerList(folder.join("servers"))
    }

    /// Empty if there is no list.
    pub fn read(&self) -> Vec<Address> {
        parse_addresses(&std::fs::read_to_string(&self.0).unwrap_or_default()).unwrap_or_default()
    }

    /// Removes the list: the next device may be one of another cluster.
    pub fn forget(&self) {
        // It is usually missing, and a list that stays only changes the order of a search.
        let _ = std::fs::remove_file(&self.0);
    }

    /// Lists the addresses that the administrator has `given`, and the cluster's nodes. `devices`
    /// has the volume's id and the addresses of each NBD device.
    pub async fn renew(
        &self,
        asking: &Asking,
        given: &[Address],
        devices: &[(String, Vec<Address>)],
    ) -> Result<(), AttachError> {
        let now = [given, &servers::of_all(&asking.nodes().await?)].concat();
        let is_known = match self.read() {
            before if before.is_empty() => {
                devices.iter().all(|(_, addresses)| hosts(addresses) == hosts(&now))
            }
            before => before == now,
        };
        for (volume_id, _) in devices.iter().filter(|_| !is_known) {
            // The nodes of another cluster would have a device take its volume for deleted.
            if asking.find(volume_id).await?.is_some() {
                let text = join_addresses(&now);
                files::write_atomically(&self.0, text.as_bytes())?;
                tracing::info!(servers = text, "NBD devices have a new list of servers");
                break;
            }
        }
        Ok(())
    }
}

fn hosts(addresses: &[Address]) -> BTreeSet<&str> {
    addresses.iter().map(Address::host).collect()
}
