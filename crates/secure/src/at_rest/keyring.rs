//! Wrapping keys, and those that a process has.

use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use aws_lc_rs::digest::{Context, SHA256};
use aws_lc_rs::hmac;
use ballast_block::{KeyId, VolumeId};
use zeroize::Zeroizing;

use super::cipher::{DATA_KEY_BYTES, DataKey};

pub(super) const WRAPPING_KEY_BYTES: usize = 32;

/// The first byte of a wrapped key: it is for AES-256-XTS, and wrapped by AES-256-GCM.
const FORMAT: u8 = 1;

/// A key that encrypts data keys. It has no `Debug`, and is wiped when dropped.
pub struct WrappingKey {
    id: KeyId,
    file_fingerprint: u64,
    key: LessSafeKey,
    derivation: hmac::Key,
}

pub(super) fn fingerprint(bytes: &[u8]) -> u64 {
    let mut hash = Context::new(&SHA256);
    hash.update(b"ballast key fingerprint");
    hash.update(bytes);
    u64::from_be_bytes(*hash.finish().as_ref().first_chunk().expect("it has 32 bytes"))
}

/// Makes a wrapped key useless in any other place.
fn binding(volume: VolumeId, number: u32) -> Aad<Vec<u8>> {
    Aad::from([&[FORMAT][..], &volume.as_bytes()[..], &number.to_le_bytes()].concat())
}

impl WrappingKey {
    pub fn new(name: &str, version: u32, bytes: &[u8; WRAPPING_KEY_BYTES]) -> Self {
        let id = KeyId { name: name.to_owned(), version, fingerprint: fingerprint(bytes) };
        let key = LessSafeKey::new(UnboundKey::new(&AES_256_GCM, bytes).expect("it has 32 bytes"));
        let derivation = hmac::Key::new(hmac::HMAC_SHA256, bytes);
        Self { file_fingerprint: id.fingerprint, id, key, derivation }
    }

    /// A secret for that purpose, which tells nothing of this key or of other purposes' secrets.
    pub(crate) fn derive(&self, purpose: &str) -> Zeroizing<[u8; 32]> {
        let tag = hmac::sign(&self.derivation, purpose.as_bytes());
        Zeroizing::new(tag.as_ref().try_into().expect("it has 32 bytes"))
    }

    /// The same key, from a file that holds it encrypted.
    pub(super) fn in_file(self, file_fingerprint: u64) -> Self {
        Self { file_fingerprint, ..self }
    }

    pub fn id(&self) -> &KeyId {
        &self.id
    }

    /// What [`super::KeyText::fingerprint`] gives for a copy of its file.
    pub fn file_fingerprint(&self) -> u64 {
        self.file_fingerprint
    }

    /// Encrypts the data key of that number of a volume. `random` must be fit for keys.
    pub fn wrap(
        &self,
        key: &DataKey,
        volume: VolumeId,
        number: u32,
        random: impl Fn() -> u64,
    ) -> Vec<u8> {
        let nonce: [u8; NONCE_LEN] = std::array::from_fn(|_| random() as u8);
        let (mut sealed, once) = (key.0.clone(), Nonce::assume_unique_for_key(nonce));
        let tag = self.key.seal_in_place_separate_tag(once, binding(volume, number), &mut *sealed);
        [&[FORMAT][..], &nonce, &*sealed, tag.expect("it is short").as_ref()].concat()
    }

    /// The reverse of [`Self::wrap`]; `None` if anything differs.
    pub fn unwrap(&self, wrapped: &[u8], volume: VolumeId, number: u32) -> Option<DataKey> {
        let (nonce, sealed) = wrapped.strip_prefix(&[FORMAT])?.split_first_chunk()?;
        let mut sealed = Zeroizing::new(sealed.to_vec());
        let nonce = Nonce::assume_unique_for_key(*nonce);
        let opened = self.key.open_in_place(nonce, binding(volume, number), &mut sealed).ok()?;
        let key: [u8; DATA_KEY_BYTES] = (&*opened).try_into().ok()?;
        Some(DataKey(Zeroizing::new(key)))
    }
}

/// Why a file gives no key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyProblem {
    pub message: String,
    /// The key that the file gave earlier, if a restart would lose that key.
    pub only_in_memory: Option<KeyId>,
}

/// The wrapping keys of a process. All its threads share it. The default has none.
#[derive(Default)]
pub struct Keyring(Mutex<Held>);

#[derive(Default)]
struct Held {
    keys: Vec<Arc<WrappingKey>>,
    problems: Vec<KeyProblem>,
}

impl fmt::Debug for Keyring {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.keys().iter().map(|key| key.id())).finish()
    }
}

impl Keyring {
    fn held(&self) -> MutexGuard<'_, Held> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Replaces all keys. `problems` says why files gave none.
    pub fn set(&self, keys: Vec<Arc<WrappingKey>>, problems: Vec<KeyProblem>) {
        *self.held() = Held { keys, problems };
    }

    pub fn keys(&self) -> Vec<Arc<WrappingKey>> {
        self.held().keys.clone()
    }

    /// What [`Self::set`] was last told.
    pub fn problems(&self) -> Vec<KeyProblem> {
        self.held().problems.clone()
    }

    /// That key, whatever its file is called here. Never another one of its name.
    pub fn find(&self, id: &KeyId) -> Option<Arc<WrappingKey>> {
        self.held().keys.iter().find(|key| key.id.fingerprint == id.fingerprint).cloned()
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn a_wrapped_key_opens_only_with_its_key_and_in_its_place() {
        let count = Cell::new(0);
        let random = || count.replace(count.get() + 1);
        let (volume, other) = (VolumeId::from_bytes([1; 16]), VolumeId::from_bytes([2; 16]));
        let (key, data) = (WrappingKey::new("a", 1, &[7; 32]), DataKey::draw(random));
        let wrapped = key.wrap(&data, volume, 3, random);
        assert_eq!(key.unwrap(&wrapped, volume, 3).unwrap().0, data.0);
        assert!(!wrapped.windows(16).any(|window| *window == data.0[..16]));
        assert_ne!(wrapped, key.wrap(&data, volume, 3, random), "each has its own nonce");
        assert!(key.unwrap(&wrapped, other, 3).or(key.unwrap(&wrapped, volume, 4)).is_none());
        assert!(WrappingKey::new("a", 1, &[8; 32]).unwrap(&wrapped, volume, 3).is_none());
        for at in 0..wrapped.len() {
            let mut changed = wrapped.clone();
            changed[at] ^= 1;
            assert!(key.unwrap(&changed, volume, 3).is_none(), "byte {at}");
            assert!(key.unwrap(&wrapped[..at], volume, 3).is_none(), "{at} bytes");
        }
    }

    #[test]
    fn a_key_is_found_by_its_bytes_and_not_by_its_name() {
        let ring = Keyring::default();
        ring.set(vec![Arc::new(WrappingKey::new("a", 1, &[7; 32]))], Vec::new());
        assert!(ring.find(WrappingKey::new("b", 2, &[7; 32]).id()).is_some());
        assert!(ring.find(WrappingKey::new("a", 1, &[8; 32]).id()).is_none());
    }
}
