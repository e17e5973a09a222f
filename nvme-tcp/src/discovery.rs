//! The discovery log: the paths that a host may connect to.

use std::net::SocketAddr;

use crate::connect::ANY_CONTROLLER;
use crate::limits::NVME_QUEUE_ENTRIES_MAX;
use crate::names::Subsystem;
use crate::wire::{set, set_text};

/// Bytes of the log's header, and of each entry.
const ENTRY_BYTES: usize = 1024;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Entry {
    pub subsystem: Subsystem,
    /// The node's number.
    pub port: u16,
    pub address: SocketAddr,
}

pub(crate) fn log(entries: &[Entry]) -> Vec<u8> {
    let mut log = vec![0; (1 + entries.len()) * ENTRY_BYTES];
    let (header, rest) = log.split_at_mut(ENTRY_BYTES);
    for (page, entry) in rest.as_chunks_mut::<ENTRY_BYTES>().0.iter_mut().zip(entries) {
        page[0] = 3; // TRTYPE: TCP
        page[1] = if entry.address.is_ipv4() { 1 } else { 2 }; // ADRFAM
        page[2] = 2; // SUBTYPE: NVM
        page[3] = 4; // TREQ: flow control can be disabled
        set(page, 4, &entry.port.to_le_bytes()); // PORTID
        set(page, 6, &ANY_CONTROLLER.to_le_bytes()); // CNTLID
        set(page, 8, &NVME_QUEUE_ENTRIES_MAX.to_le_bytes()); // ASQSZ
        set_text(page, 32, 32, &entry.address.port().to_string()); // TRSVCID
        set(page, 256, entry.subsystem.to_string().as_bytes()); // SUBNQN
        set_text(page, 512, 256, &entry.address.ip().to_string()); // TRADDR
    }
    // Hosts read the log in pieces, and start over if this number has changed meanwhile.
    set(header, 0, &crc32c::crc32c(rest).to_le_bytes()); // GENCTR
    set(header, 8, &(entries.len() as u64).to_le_bytes()); // NUMREC
    log
}
