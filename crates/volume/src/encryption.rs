//! Encryption on a running member: of a write before its entry is built (step 3), of a read after
//! its checksums are checked, and the entry that changes the volume's keys.
//!
//! Only the leader needs a key. One that lacks it sends hosts on, and asks to be relieved.

use std::rc::Rc;

use ballast_block::checksum::block_crcs;
use ballast_block::{IoError, KeyId};
use ballast_env::planted::PlantedBug;
use ballast_raft_store::entry::{Command, Origin};
use ballast_raft_store::replica::ReadPart;
use ballast_secure::at_rest::DataKey;
use bytes::Bytes;

use crate::ciphers::Locked;
use crate::command::VolumeCommand;
use crate::keys::SetKeysV1;
use crate::limits::DATA_KEYS_MAX;
use crate::machine::Machine;
use crate::volume_group::{ExecuteError, VolumeGroup};

impl VolumeGroup {
    /// The entry that writes whole blocks from `start` on. `crcs` are those of the plain `data`,
    /// which stays as it is: a retry sends the same bytes.
    pub(crate) fn command_to_write(
        &self,
        origin: Origin,
        start: u64,
        data: Bytes,
        crcs: Rc<[u32]>,
    ) -> Result<Command, ExecuteError> {
        let state = self.state();
        let origin = Origin { key: state.keys().newest(), ..origin };
        if !state.is_encrypted() || self.inner.group.env().is_planted(PlantedBug::WrittenPlain) {
            return Ok(Command::write_of(origin, start, data, crcs));
        }
        let cipher = self.inner.ciphers.newest(state.keys());
        drop(state);
        let cipher = cipher.map_err(|locked| self.locked(&locked))?;
        let mut buffer = self.inner.buffers.get(data.len());
        cipher.encrypt(start, &data, &mut buffer);
        // The ciphertext gets new checksums, which would hide any memory corruption so far.
        if !block_crcs(&data).eq(crcs.iter().copied()) {
            return Err(IoError::Damaged.into());
        }
        Ok(Command::write(origin, start, buffer.freeze()))
    }

    /// Decrypts what was read from this member's replica, from block `start` on. A decrypted part
    /// has no checksums: only one that goes to a peer or into an entry needs new ones.
    pub fn decrypt(&self, start: u64, parts: &mut [ReadPart]) -> Result<(), Locked> {
        let (state, replica) = (self.state(), self.inner.group.replica());
        let is_ahead =
            replica.is_partly_resynced() || replica.applied_sequence() > state.sequence();
        if state.keys().is_empty() && !self.inner.is_clone && !is_ahead {
            return Ok(());
        }
        self.inner.ciphers.decrypt_all((state.keys(), state.sequence()), start, parts)
    }

    /// Sends a request on that this member lacks a key for.
    pub(crate) fn locked(&self, locked: &Locked) -> ExecuteError {
        let group = &self.inner.group;
        if group.leading_term().is_none() {
            return ExecuteError::NotLeader { hint: group.leader() };
        }
        match locked {
            Locked::Missing(key) => {
                group.wake();
                self.inner.missed_key.replace(Some(key.clone()));
            }
            Locked::Unknown => {
                let volume = &self.founding().name;
                tracing::warn!(volume, "a request finds no data key that opens: it is sent again");
            }
        }
        ExecuteError::NotLeader { hint: None }
    }

    /// The key that this member has lacked as the leader since the last call. Another may have it.
    pub fn take_missed_key(&self) -> Option<KeyId> {
        self.inner.missed_key.take()
    }

    /// Whether this member can't encrypt a write: it lacks the wrapping key, and has not unwrapped
    /// the data key while it had that.
    pub fn is_locked(&self) -> bool {
        matches!(self.inner.ciphers.newest(self.state().keys()), Err(Locked::Missing(_)))
    }

    /// Commits the volume's data keys as `wrapper` wraps them. With `asked`, adds a new one under
    /// that number of the cluster's. Changes nothing if other keys were committed meanwhile.
    ///
    /// # Errors
    /// [`ExecuteError`]; `NotAdmittedYet` while snapshots keep too many keys.
    pub async fn set_keys(&self, wrapper: &KeyId, asked: Option<u64>) -> Result<(), ExecuteError> {
        if asked.is_some() && self.state().keys().count() >= DATA_KEYS_MAX {
            return Err(ExecuteError::NotAdmittedYet);
        }
        let command = self.wrap_keys(wrapper, asked).map_err(|locked| self.locked(&locked))?;
        self.control(VolumeCommand::SetKeys(command)).await?;
        self.inner.ciphers.keep_all(self.state().keys());
        Ok(())
    }

    fn wrap_keys(&self, id: &KeyId, asked: Option<u64>) -> Result<SetKeysV1, Locked> {
        let (state, ciphers, group) = (self.state(), &self.inner.ciphers, &self.inner.group);
        let (keys, volume) = (state.keys(), group.replica().descriptor().volume);
        let wrapper = ciphers.ring().find(id).ok_or_else(|| Locked::Missing(id.clone()))?;
        let random = || group.env().random_u64();
        let old = keys.all().iter().map(|key| Ok((key.number, ciphers.unwrap(keys, key)?)));
        let new = asked.map(|_| Ok((keys.newest() + 1, DataKey::draw(random))));
        let wrap =
            |(number, key): (u32, DataKey)| (number, wrapper.wrap(&key, volume, number, random));
        Ok(SetKeysV1 {
            seen: keys.changes(),
            asked: asked.unwrap_or(keys.asked()),
            wrapper: id.clone().into(),
            wrapped: old.chain(new).map(|key| key.map(wrap)).collect::<Result<_, Locked>>()?,
        })
    }
}
