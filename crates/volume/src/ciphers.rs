//! Unwraps the data keys of a replica and of its bases, and decrypts what was read from them.
//!
//! A clone's base keeps its own keys, in its own replica's state. So a rewrap of the base's volume
//! needs nothing of its clones. Blocks that a state does not cover may have their keys in an
//! excerpt (`raft-store/src/replica/excerpts.rs`). Never guesses a key that neither has.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use ballast_block::buffer::BufferPool;
use ballast_block::geometry::BLOCK_SIZE;
use ballast_block::limits::BASES_MAX;
use ballast_block::{KeyId, Payload, ReplicaId, Sequence, VolumeId};
use ballast_raft_store::replica::{Excerpt, ReadContent, ReadPart, Replica, Source};
use ballast_secure::at_rest::{BlockCipher, DataKey, Keyring};
use bytes::Bytes;
use thiserror::Error;

use crate::state::keys::{DataKeyV1, Keys, Under};
use crate::state::keys_in;

#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum Locked {
    #[error("the key {0} with the fingerprint {print:016x} is missing", print = .0.fingerprint)]
    Missing(KeyId),
    /// The replica's state has no key for them, or none that opens.
    #[error("this replica has no data key for these blocks")]
    Unknown,
}

/// The ciphers of one volume's data keys.
struct Unwrapped {
    volume: VolumeId,
    /// By number, each with the bytes that it was unwrapped from.
    ciphers: RefCell<BTreeMap<u32, (Bytes, Rc<BlockCipher>)>>,
}

impl Unwrapped {
    fn of(replica: &Replica) -> Self {
        Self { volume: replica.descriptor().volume, ciphers: RefCell::default() }
    }

    fn unwrap(&self, ring: &Keyring, keys: &Keys, key: &DataKeyV1) -> Result<DataKey, Locked> {
        let id = keys.wrapper().ok_or(Locked::Unknown)?;
        let wrapper = ring.find(&id).ok_or(Locked::Missing(id))?;
        wrapper.unwrap(&key.wrapped, self.volume, key.number).ok_or(Locked::Unknown)
    }

    fn cipher(
        &self,
        ring: &Keyring,
        keys: &Keys,
        key: &DataKeyV1,
    ) -> Result<Rc<BlockCipher>, Locked> {
        let mut all = self.ciphers.borrow_mut();
        if let Some((_, cipher)) = all.get(&key.number).filter(|known| known.0 == key.wrapped) {
            return Ok(cipher.clone());
        }
        let cipher = Rc::new(BlockCipher::new(&self.unwrap(ring, keys, key)?));
        all.retain(|_, (wrapped, _)| keys.all().iter().any(|kept| kept.wrapped == *wrapped));
        all.insert(key.number, (key.wrapped.clone(), cipher.clone()));
        Ok(cipher)
    }
}

/// A copy of the keys of another replica, or of another state.
struct Layer {
    keys: Keys,
    /// The sequence of the state that they are from. A later block may have a later key.
    known_upto: Sequence,
    unwrapped: Unwrapped,
}

impl Layer {
    fn known(&self) -> Known<'_> {
        Known { keys: &self.keys, upto: self.known_upto, unwrapped: &self.unwrapped }
    }
}

/// The keys of the blocks up to a sequence.
#[derive(Clone, Copy)]
struct Known<'a> {
    keys: &'a Keys,
    upto: Sequence,
    unwrapped: &'a Unwrapped,
}

impl Known<'_> {
    fn is_plain(&self, sequence: Sequence) -> bool {
        sequence <= self.upto && self.keys.of(sequence) == Under::Nothing
    }

    /// `None` for a plain block.
    fn cipher(
        &self,
        ring: &Keyring,
        sequence: Sequence,
    ) -> Result<Option<Rc<BlockCipher>>, Locked> {
        match self.keys.of(sequence) {
            _ if sequence > self.upto => Err(Locked::Unknown),
            Under::Nothing => Ok(None),
            Under::Key(key) => self.unwrapped.cipher(ring, self.keys, key).map(Some),
            Under::Dropped => Err(Locked::Unknown),
        }
    }
}

/// The ciphers that reads and writes of one replica have needed so far.
pub struct Ciphers {
    ring: Arc<Keyring>,
    replica: Replica,
    own: Unwrapped,
    bases: RefCell<BTreeMap<ReplicaId, Rc<Layer>>>,
    buffers: BufferPool,
}

impl Ciphers {
    pub(crate) fn new(ring: Arc<Keyring>, replica: Replica, buffers: BufferPool) -> Self {
        Self { ring, own: Unwrapped::of(&replica), replica, bases: RefCell::default(), buffers }
    }

    pub(crate) fn ring(&self) -> &Keyring {
        &self.ring
    }

    /// One of the replica's own `keys`.
    pub(crate) fn unwrap(&self, keys: &Keys, key: &DataKeyV1) -> Result<DataKey, Locked> {
        self.own.unwrap(&self.ring, keys, key)
    }

    /// Unwraps all of the replica's own `keys` that it can, so that they outlast their wrapping
    /// key's file.
    pub(crate) fn keep_all(&self, keys: &Keys) {
        keys.all().iter().for_each(|key| _ = self.own.cipher(&self.ring, keys, key));
    }

    /// The cipher for the replica's writes.
    pub(crate) fn newest(&self, keys: &Keys) -> Result<Rc<BlockCipher>, Locked> {
        self.own.cipher(&self.ring, keys, keys.all().last().ok_or(Locked::Unknown)?)
    }

    /// Decrypts `parts`, which begin at block `start`. `own` are the keys and the sequence of the
    /// replica's state.
    pub(crate) fn decrypt_all(
        &self,
        own: (&Keys, Sequence),
        mut start: u64,
        parts: &mut [ReadPart],
    ) -> Result<(), Locked> {
        for part in parts {
            if let (ReadContent::Data(data), Some(source)) = (&part.content, &part.source)
                && let Some(plain) = self.decrypt(own, start, data, source)?
            {
                part.crcs.clear();
                part.content = ReadContent::Data(plain);
            }
            start += u64::from(part.count);
        }
        Ok(())
    }

    /// The plain text of stored blocks from `start` on; `None` if they are plain already.
    pub(crate) fn decrypt(
        &self,
        (keys, upto): (&Keys, Sequence),
        start: u64,
        data: &[u8],
        source: &Source,
    ) -> Result<Option<Payload>, Locked> {
        let under = |known: &[Known]| self.decrypt_under(known, start, data, source);
        let with_excerpts = |of_state: Known| {
            let kept = self.excerpts_of(source.replica);
            under(&Vec::from_iter([of_state].into_iter().chain(kept.iter().map(Layer::known))))
        };
        if source.replica == self.replica.id() {
            let own = Known { keys, upto, unwrapped: &self.own };
            return under(&[own]).or_else(|_| with_excerpts(own));
        }
        let copy = self.bases.borrow().get(&source.replica).cloned();
        match copy.map(|layer| under(&[layer.known()])) {
            Some(Ok(plain)) => Ok(plain),
            // Its keys may have been wrapped anew.
            Some(Err(_)) | None => with_excerpts(self.copy_keys_of(source.replica)?.known()),
        }
    }

    fn excerpts_of(&self, id: ReplicaId) -> Vec<Layer> {
        let Some(replica) = self.replica.layer(id) else { return Vec::new() };
        let layer = |Excerpt { bytes, upto }| {
            let keys = Keys::in_state(&bytes)?;
            Some(Layer { keys, known_upto: upto, unwrapped: Unwrapped::of(&replica) })
        };
        replica.kept_excerpts().into_iter().filter_map(layer).collect()
    }

    fn copy_keys_of(&self, id: ReplicaId) -> Result<Rc<Layer>, Locked> {
        let base = self.replica.layer(id).ok_or(Locked::Unknown)?;
        let (keys, known_upto) = keys_in(&base.applied_state()).ok_or(Locked::Unknown)?;
        let layer = Rc::new(Layer { keys, known_upto, unwrapped: Unwrapped::of(&base) });
        let mut bases = self.bases.borrow_mut();
        // Some are of replicas that have been replaced.
        if bases.len() > BASES_MAX as usize {
            bases.clear();
        }
        bases.insert(id, layer.clone());
        Ok(layer)
    }

    /// Takes each block's key from the first of `known` that has one which opens.
    fn decrypt_under(
        &self,
        known: &[Known],
        start: u64,
        data: &[u8],
        source: &Source,
    ) -> Result<Option<Payload>, Locked> {
        if source.sequences().all(|sequence| known[0].is_plain(sequence)) {
            return Ok(None);
        }
        assert_eq!(
            source.sequences().count() * BLOCK_SIZE,
            data.len(),
            "each block has its sequence"
        );
        // Not in place, because the caches and the log share the stored bytes.
        let mut plain = self.buffers.get(data.len());
        let blocks =
            data.as_chunks::<BLOCK_SIZE>().0.iter().zip(plain.as_chunks_mut::<BLOCK_SIZE>().0);
        for ((number, (from, to)), sequence) in (start..).zip(blocks).zip(source.sequences()) {
            match self.cipher_in(known, sequence)? {
                None => to.copy_from_slice(from),
                Some(cipher) => cipher.decrypt(number, from, to),
            }
        }
        Ok(Some(plain.freeze()))
    }

    fn cipher_in(&self, known: &[Known], at: Sequence) -> Result<Option<Rc<BlockCipher>>, Locked> {
        let mut locked = Locked::Unknown;
        for one in known {
            match one.cipher(&self.ring, at) {
                Err(Locked::Unknown) => {}
                Err(missing) => locked = missing,
                found => return found,
            }
        }
        Err(locked)
    }
}
