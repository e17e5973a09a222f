//! Which devices use this host's certificate: all new ones, and older ones from when TLS has worked
//! for them. So a device in use is never left without a server by a change of the driver's flags.

use std::path::Path;
use std::time::Duration;

use ballast_secure::Certificates;

use super::super::Attachment;
use super::Shared;
use super::sockets::{self, NotOpen, Opened};
use crate::host::HostError;
use crate::limits::DEVICE_TIME;
use crate::route::Route;
use crate::tls;

impl Shared {
    pub(super) fn own_for_new(&self) -> Result<Option<&Certificates>, HostError> {
        match self.own.is_none() || tls::is_in_kernel() {
            true => Ok(self.own.as_deref()),
            false => Err(HostError::Unexpected(
                "NBD over TLS needs the kernel's module tls: install it, and run `modprobe tls`"
                    .into(),
            )),
        }
    }

    /// For questions to a device's server.
    pub(super) fn own_of(&self, volume_id: &str) -> Option<&Certificates> {
        self.own.as_deref().filter(|_| self.records.read(volume_id).needs_tls)
    }

    /// The error for a new device whose first block does not come. Nobody may write to it: if its
    /// kernel sends past TLS, the node has refused that read, and data would go out in plain text.
    pub(super) fn unreadable(&self, attachment: &Attachment, device: &Path) -> HostError {
        let doubt = match self.own_of(&attachment.volume_id) {
            Some(_) => " (if the volume is well, this kernel may send past TLS: use NVMe)",
            None => "",
        };
        let what = format!("the first read of {}{doubt}", device.display());
        HostError::Slow { what, after: DEVICE_TIME }
    }

    /// Tries each server once.
    pub(super) fn open_again(
        &self,
        attachment: &Attachment,
        route: &Route,
        connections: u16,
    ) -> Result<Opened, NotOpen> {
        let open = |own| sockets::open(own, attachment, route, connections, Duration::ZERO);
        match (self.own_of(&attachment.volume_id), self.own_for_new()) {
            (None, Ok(Some(own))) => {
                let mut opened = open(Some(own)).or_else(|_| open(None))?;
                // The Unix socket proves nothing about TLS.
                opened.needs_tls &= opened.local().is_none();
                Ok(opened)
            }
            (own, _) => open(own),
        }
    }

    /// Whether a device has plain TCP, although TLS works with its server and this kernel. After a
    /// wrong yes its I/O would pause for a reconnect that ends plain again.
    pub(super) fn could_have_tls(&self, volume_id: &str, export: &str) -> bool {
        let Ok(Some(own)) = self.own_for_new() else { return false };
        let record = self.records.read(volume_id);
        let plain = record.server.filter(|it| !record.needs_tls && it.socket().is_none());
        plain.is_some_and(|server| sockets::opens_with_tls(own, &server, export, volume_id))
    }
}
