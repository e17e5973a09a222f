//! The pages of the Identify command. Comments give the specification's name of each field.
//!
//! All nodes must give the same pages for a volume, apart from the controller's id and version.

use ballast_block::VolumeId;
use ballast_block::geometry::{BLOCK_SIZE, BLOCK_SIZE_U64};
use ballast_block::limits::TRANSFER_BYTES_MAX;

use crate::limits::{NVME_QUEUE_ENTRIES_MAX, NVME_TRIM_BLOCKS_MAX};
use crate::names::{DISCOVERY, MODEL, Subsystem};
use crate::wire::{COMMAND_BYTES, NAMESPACE, set, set_text};

/// Which page is asked for.
pub(crate) mod cns {
    pub const NAMESPACE: u8 = 0x00;
    pub const CONTROLLER: u8 = 0x01;
    pub const ACTIVE_NAMESPACES: u8 = 0x02;
    pub const DESCRIPTORS: u8 = 0x03;
    pub const NVM_NAMESPACE: u8 = 0x05;
    pub const NVM_CONTROLLER: u8 = 0x06;
    /// The part of a namespace that is the same for all command sets.
    pub const ANY_NAMESPACE: u8 = 0x08;
}

pub(crate) const PAGE_BYTES: usize = 4096;

/// NVMe 2.0.
pub(crate) const VERSION: u32 = 0x0002_0000;

/// Ballast's version, as a firmware revision.
pub(crate) const REVISION: &str = env!("CARGO_PKG_VERSION");

/// The blocks that a write changes atomically, less one. The largest write is one log entry.
const ATOMIC_BLOCKS: [u8; 2] = ((TRANSFER_BYTES_MAX / BLOCK_SIZE - 1) as u16).to_le_bytes();

/// The bits that allow each event.
pub(crate) const NAMESPACE_EVENTS: u32 = 1 << 8;
pub(crate) const ANA_EVENTS: u32 = 1 << 11;

/// Event requests that a host may have waiting.
pub(crate) const EVENT_REQUESTS_MAX: usize = 4;

/// What a controller says about itself.
#[derive(Clone, Copy, Debug, Default)]
pub struct Identity {
    /// `None` for the discovery subsystem.
    pub subsystem: Option<Subsystem>,
    /// Its id, which is unique in the subsystem.
    pub controller: u16,
    /// Whether the namespace is write-protected.
    pub read_only: bool,
}

pub(crate) fn controller(identity: &Identity) -> Vec<u8> {
    let mut page = vec![0; PAGE_BYTES];
    let serial = identity.subsystem.map(|subsystem| subsystem.volume.0.simple().to_string());
    set_text(&mut page, 4, 20, serial.as_deref().unwrap_or("discovery")); // SN
    set_text(&mut page, 24, 40, MODEL); // MN
    set_text(&mut page, 64, 8, REVISION); // FR
    page[77] = (TRANSFER_BYTES_MAX / 4096).ilog2() as u8; // MDTS
    set(&mut page, 78, &identity.controller.to_le_bytes()); // CNTLID
    set(&mut page, 80, &VERSION.to_le_bytes()); // VER
    page[111] = if identity.subsystem.is_some() { 1 } else { 2 }; // CNTRLTYPE
    page[259] = EVENT_REQUESTS_MAX as u8 - 1; // AERL
    page[261] = 0x04; // LPA: offsets and long pages
    page[320] = 10; // KAS: a second
    set(&mut page, 514, &NVME_QUEUE_ENTRIES_MAX.to_le_bytes()); // MAXCMD
    set(&mut page, 536, &0x10_0001_u32.to_le_bytes()); // SGLS: with offsets into the capsule
    let Some(subsystem) = identity.subsystem else {
        set(&mut page, 768, DISCOVERY.as_bytes()); // SUBNQN
        return page;
    };
    // Without several controllers, Linux gives a command up after five lost connections.
    page[76] = 0x0b; // CMIC: several ports and controllers, ANA
    set(&mut page, 92, &(NAMESPACE_EVENTS | ANA_EVENTS).to_le_bytes()); // OAES
    // Not "traffic based keep-alive": older kernels then send theirs too late.
    page[96] = 0x01; // CTRATT: host identifiers of 128 bits
    page[258] = 3; // ACL
    page[260] = 0x03; // FRMW: one slot, read-only
    page[261] |= 0x02; // LPA: the effects log
    page[342] = 10; // ANATT
    page[343] = 0x1f; // ANACAP: all states
    page[344] = 1; // ANAGRPMAX
    page[348] = 1; // NANAGRPID
    page[386] = 1; // CQT: a host need not wait before it repeats a command on another path
    set(&mut page, 512, &[0x66, 0x44]); // SQES, CQES
    page[516] = 1; // NN
    page[520] = 0x0c; // ONCS: Dataset Management, Write Zeroes
    page[525] = 0x06; // VWC: no cache, and Flush takes all namespaces
    set(&mut page, 526, &ATOMIC_BLOCKS); // AWUN
    set(&mut page, 528, &ATOMIC_BLOCKS); // AWUPF
    page[540] = 1; // MNAN
    set(&mut page, 768, subsystem.to_string().as_bytes()); // SUBNQN
    let capsule = (COMMAND_BYTES + TRANSFER_BYTES_MAX) as u32 / 16;
    set(&mut page, 1792, &capsule.to_le_bytes()); // IOCCSZ: no write has to wait for R2T
    page[1796] = 1; // IORCSZ
    page[1803] = 1; // MSDBD
    page
}

pub(crate) fn nvm_controller() -> Vec<u8> {
    let mut page = vec![0; PAGE_BYTES];
    page[1] = 16; // WZSL: as many blocks as the command can name
    page[3] = u8::MAX; // DMRL
    set(&mut page, 4, &NVME_TRIM_BLOCKS_MAX.to_le_bytes()); // DMRSL
    set(&mut page, 8, &NVME_TRIM_BLOCKS_MAX.to_le_bytes()); // DMSL
    page
}

pub(crate) fn namespace(volume: VolumeId, size: u64, read_only: bool) -> Vec<u8> {
    let mut page = vec![0; PAGE_BYTES];
    for at in [0, 8, 16] {
        set(&mut page, at, &(size / BLOCK_SIZE_U64).to_le_bytes()); // NSZE, NCAP, NUSE
    }
    page[24] = 0x12; // NSFEAT: atomic units, and preferred sizes, which are one block
    page[30] = 1; // NMIC: shared by several controllers
    page[33] = 0x09; // DLFEAT: trimmed blocks read as zeroes, and Write Zeroes can trim
    set(&mut page, 34, &ATOMIC_BLOCKS); // NAWUN
    set(&mut page, 36, &ATOMIC_BLOCKS); // NAWUPF
    page[92] = 1; // ANAGRPID
    page[99] = u8::from(read_only); // NSATTR
    set(&mut page, 104, volume.as_bytes()); // NGUID
    page[130] = BLOCK_SIZE.ilog2() as u8; // LBADS
    page
}

pub(crate) fn any_namespace(identity: &Identity) -> Vec<u8> {
    let mut page = vec![0; PAGE_BYTES];
    page[1] = 1; // NMIC
    page[4] = 1; // ANAGRPID
    page[8] = u8::from(identity.read_only); // NSATTR
    page[14] = 1; // NSTAT: ready
    page
}

pub(crate) fn namespaces_after(namespace: u32) -> Vec<u8> {
    let mut page = vec![0; PAGE_BYTES];
    page[0] = u8::from(namespace < NAMESPACE);
    page
}

/// The namespace's UUID, its NGUID, and its command set.
pub(crate) fn descriptors(volume: VolumeId) -> Vec<u8> {
    let id = volume.as_bytes();
    let mut page = [&[3, 16, 0, 0], &id[..], &[2, 16, 0, 0], &id[..], &[4, 1, 0, 0, 0]].concat();
    page.resize(PAGE_BYTES, 0);
    page
}
