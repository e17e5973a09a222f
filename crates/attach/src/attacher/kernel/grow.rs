//! Grows a device that is in use.
//!
//! The kernel accepts a new size without a new connection, and the server's sessions accept
//! requests up to the volume's new end (`docs/reference/nbd.md`, "Size"). So connections stay up,
//! and a writer waits only while the kernel drains requests in flight. The fallback is to
//! reconnect.

use super::super::Attachment;
use super::sockets::{is_lost, size_at};
use super::sysfs::{self, path_of};
use super::{BLOCK, Shared, Streams, tell_size, waits};
use crate::host::disks::can_be_read;
use crate::host::{HostError, disks, locked, poll};
use crate::limits::{ANSWER_TIME, DEVICE_TIME};
use crate::steps::{self, Step};

enum Grown {
    Done,
    /// The volume is still smaller than required, or the device was never idle.
    NotYet,
    /// The device must reconnect, for this reason.
    Not(String),
}

impl Shared {
    /// Grows a device to its volume's current size, which must reach `at_least` bytes, and returns
    /// that size.
    ///
    /// # Errors
    /// [`HostError::Slow`] when it stays smaller for too long; any error from reconnecting.
    pub(super) fn grow(
        &self,
        index: u32,
        attachment: &Attachment,
        at_least: u64,
    ) -> Result<u64, HostError> {
        let device = path_of(index);
        let slow = || HostError::Slow {
            what: format!("the growth of {}", device.display()),
            after: DEVICE_TIME,
        };
        let held = self.device(index);
        let mut streams = locked(&held);
        if disks::size(&device)? < at_least {
            match self.grow_in_place(&streams, index, attachment, at_least) {
                Grown::Done => tracing::info!(index, at_least, "the device has grown"),
                Grown::NotYet => return Err(slow()),
                Grown::Not(why) => {
                    tracing::info!(index, why, "reconnecting the device to grow it");
                    let connections = if attachment.read_only { sysfs::queues(index) } else { 1 };
                    let route = self.route(waits(index), &attachment.addresses).own_first();
                    self.reconnect(
                        &mut streams,
                        index,
                        attachment,
                        &route,
                        connections,
                        DEVICE_TIME,
                    )?;
                }
            }
        }
        let grown = || disks::size(&device).ok().filter(|size| *size >= at_least);
        poll(DEVICE_TIME, grown).ok_or_else(slow)
    }

    fn grow_in_place(
        &self,
        streams: &Streams,
        index: u32,
        attachment: &Attachment,
        at_least: u64,
    ) -> Grown {
        // Ask the device's own server: once a server reports a size, all its sessions accept it.
        let Some(server) = self.records.read(&attachment.volume_id).server else {
            return Grown::Not("its server is not known".to_owned());
        };
        let own = self.own_of(&attachment.volume_id);
        let mut volume = size_at(own, &server, &attachment.export, &attachment.volume_id);
        let asked_again = poll(ANSWER_TIME, || {
            if volume.as_ref().is_ok_and(|size| *size < at_least) {
                volume = size_at(own, &server, &attachment.export, &attachment.volume_id);
            }
            volume.as_ref().map_or(true, |size| *size >= at_least).then_some(())
        });
        let size = match volume {
            Ok(size) if asked_again.is_some() => size,
            Ok(_) => return Grown::NotYet,
            Err(error) => return Grown::Not(error.to_string()),
        };
        // Resizing waits for requests in flight. If they were waiting for a connection, the kernel
        // could not accept one meanwhile.
        let device = path_of(index);
        if streams.iter().any(is_lost) || !can_be_read(&device, 0, ANSWER_TIME) {
            return Grown::Not("its connection is lost".to_owned());
        }
        match tell_size(index, attachment, size) {
            Ok(true) => {}
            Ok(false) => return Grown::NotYet,
            Err(error) => return Grown::Not(format!("the kernel takes no size alone ({error})")),
        }
        steps::reached(Step::SizeTold);
        if !can_be_read(&device, size - BLOCK, ANSWER_TIME) {
            return Grown::Not("its new end can't be read".to_owned());
        }
        Grown::Done
    }
}
