use std::rc::Rc;

use ballast_block::IoError;
use ballast_block::checksum::block_crcs;
use ballast_env::planted::PlantedBug;
use ballast_raft_store::entry::{Command, Origin};
use bytes::Bytes;

use crate::context::VolumeContext;
use crate::operation::ExecuteError;

/// Step 3 of a write: the command that writes whole blocks from `start` on, encrypted if the volume
/// is. `crcs` are those of the plain `data`, which is not changed: a retry sends the same bytes.
pub(super) fn command_to_write(
    volume: &VolumeContext,
    origin: Origin,
    start: u64,
    data: Bytes,
    crcs: Rc<[u32]>,
) -> Result<Command, ExecuteError> {
    let state = volume.state();
    let origin = Origin { key: state.keys().newest(), ..origin };
    if !state.is_encrypted() || volume.group.env().is_planted(PlantedBug::WrittenPlain) {
        return Ok(Command::write_of(origin, start, data, crcs));
    }
    let cipher = volume.ciphers.newest(state.keys());
    drop(state);
    let cipher = cipher.map_err(|locked| volume.locked(&locked))?;
    let mut buffer = volume.buffers.get(data.len());
    cipher.encrypt(start, &data, &mut buffer);
    // The ciphertext gets new checksums, which would hide any memory corruption so far.
    if !block_crcs(&data).eq(crcs.iter().copied()) {
        return Err(IoError::Damaged.into());
    }
    Ok(Command::write(origin, start, buffer.freeze()))
}
