//! The names that programs derive from other texts. Frozen: volumes are found by them.

use crate::limits::NAME_BYTES_MAX;

/// The CSI driver's name, which every PersistentVolume carries.
pub const DRIVER: &str = "csi.ballast.storage";

/// Part of the message with which an NBD server refuses a lease that has ended. NBD has no field
/// for a reason, so clients, including released ones, search the message for this text.
pub const LEASE_NOT_IN_FORCE: &str = "is not in force";

/// Separates the readable prefix from the hash.
const MARK: &str = "-x";
/// Hexadecimal digits of 128 bits.
pub const HASH_DIGITS: usize = 32;

/// A valid name for any text: a readable prefix, and a hash of the whole.
pub fn mapped(text: &str) -> String {
    let readable: String = text
        .to_ascii_lowercase()
        .chars()
        .map(|c| if c.is_ascii_lowercase() || c.is_ascii_digit() { c } else { '-' })
        .take(NAME_BYTES_MAX - MARK.len() - HASH_DIGITS)
        .collect();
    let readable = readable.trim_matches('-');
    let readable = if readable.is_empty() { "volume" } else { readable };
    format!("{readable}{MARK}{:032x}", fnv(text.as_bytes()))
}

/// Whether a name looks like one of [`mapped`].
pub fn is_mapped(name: &str) -> bool {
    let hash = name.rfind(MARK).map(|at| &name[at + MARK.len()..]);
    hash.is_some_and(|hash| {
        hash.len() == HASH_DIGITS && hash.bytes().all(|c| c.is_ascii_hexdigit())
    })
}

/// The name of the clone on which a host replays the journal of a volume that it may only read. It
/// is the only volume that a host's certificate may make.
pub fn replay_copy(volume_id: &str, host: &str) -> String {
    mapped(&format!("replay {volume_id} {host}"))
}

/// Whether a clone of that volume has the name of a [`replay_copy`], of any host.
pub fn is_replay_copy(name: &str, volume_id: &str) -> bool {
    let any = replay_copy(volume_id, "");
    is_mapped(name) && name.starts_with(&any[..any.len() - HASH_DIGITS])
}

/// 128-bit FNV-1a, enough against accidental collisions. Names come from the orchestrator's
/// provisioner, which has no reason to construct any.
pub fn fnv(bytes: &[u8]) -> u128 {
    const BASIS: u128 = 0x6c62_272e_07bb_0142_62b8_2175_6295_c58d;
    const PRIME: u128 = 0x0000_0000_0100_0000_0000_0000_0000_013b;
    bytes.iter().fold(BASIS, |hash, byte| (hash ^ u128::from(*byte)).wrapping_mul(PRIME))
}
