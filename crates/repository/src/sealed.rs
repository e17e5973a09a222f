//! A sealed object: a header, then frames that are compressed, encrypted and authenticated.
//!
//! Each object has a key of its own, from its name and a salt. So objects can't be swapped, and a
//! frame's number is a nonce that never repeats. Knows nothing of what frames hold.

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use aws_lc_rs::hkdf::{HKDF_SHA256, Salt};
use bytes::Bytes;
use zeroize::Zeroizing;

use crate::error::Problem;
use crate::limits::{FORMAT, FRAME_BYTES_MAX};
use crate::store::{System, random};

const MAGIC: &[u8; 8] = b"BALLASTB";
const SALT_BYTES: usize = 32;
pub(crate) const HEADER_BYTES: usize = MAGIC.len() + 4 + SALT_BYTES;
const LENGTH_BYTES: usize = 4;
const TAG_BYTES: usize = 16;
/// A stored frame. zstd adds under 1% to what does not compress.
pub(crate) const SEALED_BYTES_MAX: usize = FRAME_BYTES_MAX + FRAME_BYTES_MAX / 64;
pub(crate) const ZSTD_LEVEL: i32 = 1;

/// A key file's key, or a repository's master key. It has no `Debug`.
#[derive(Clone)]
pub struct Secret(pub Zeroizing<[u8; 32]>);

impl Secret {
    pub fn draw(system: &dyn System) -> Self {
        let mut bytes = Zeroizing::new([0; 32]);
        system.fill_random(&mut *bytes);
        Self(bytes)
    }

    /// Bytes that tell nothing about the key, or about those for another purpose.
    pub(crate) fn derive(&self, salt: &[u8], purpose: &str) -> Zeroizing<[u8; 32]> {
        let (mut bytes, info) = (Zeroizing::new([0; 32]), [purpose.as_bytes()]);
        let extracted = Salt::new(HKDF_SHA256, salt).extract(&*self.0);
        let expanded = extracted.expand(&info, HKDF_SHA256);
        expanded.and_then(|key| key.fill(&mut *bytes)).expect("SHA-256 gives 32 bytes");
        bytes
    }
}

/// The key of one encoding of one object.
pub(crate) struct Cipher(LessSafeKey);

impl Cipher {
    /// For a new object, with its header.
    pub(crate) fn draw(secret: &Secret, name: &str, system: &dyn System) -> (Self, Bytes) {
        let salt = random::<SALT_BYTES>(system);
        let header = [&MAGIC[..], &FORMAT.to_le_bytes(), &salt].concat();
        (Self::salted(secret, name, &salt), header.into())
    }

    /// For the object that begins with these bytes.
    pub(crate) fn of(secret: &Secret, name: &str, object: &[u8]) -> Result<Self, Problem> {
        let header = object.get(..HEADER_BYTES).ok_or(Problem::Truncated)?;
        let salt =
            header.strip_prefix(MAGIC).and_then(|rest| rest.strip_prefix(&FORMAT.to_le_bytes()));
        Ok(Self::salted(secret, name, salt.ok_or(Problem::Header)?))
    }

    fn salted(secret: &Secret, name: &str, salt: &[u8]) -> Self {
        let key = secret.derive(salt, &format!("object {name}"));
        Self(LessSafeKey::new(UnboundKey::new(&AES_256_GCM, &*key).expect("it has 32 bytes")))
    }

    /// The frame as it is stored. No number may be used twice.
    pub(crate) fn seal(&self, number: u32, plain: &[u8]) -> Bytes {
        assert!(plain.len() <= FRAME_BYTES_MAX, "no reader would take {} bytes", plain.len());
        let room = zstd::zstd_safe::compress_bound(plain.len());
        let mut frame = vec![0; LENGTH_BYTES + room + TAG_BYTES];
        let body = &mut frame[LENGTH_BYTES..];
        let length = zstd::bulk::compress_to_buffer(plain, body, ZSTD_LEVEL).expect("it has room");
        let tag =
            self.0.seal_in_place_separate_tag(nonce(number), Aad::empty(), &mut body[..length]);
        body[length..length + TAG_BYTES].copy_from_slice(tag.expect("it is short").as_ref());
        frame[..LENGTH_BYTES].copy_from_slice(&((length + TAG_BYTES) as u32).to_le_bytes());
        frame.truncate(LENGTH_BYTES + length + TAG_BYTES);
        frame.into_boxed_slice().into()
    }

    /// What a stored frame holds, which must be at most `bytes_max`.
    pub(crate) fn open(
        &self,
        number: u32,
        frame: &[u8],
        bytes_max: usize,
    ) -> Result<Vec<u8>, Problem> {
        let damaged = Problem::Frame(number);
        if stored_length(frame) != Some(frame.len()) || frame.len() > SEALED_BYTES_MAX {
            return Err(damaged);
        }
        let mut body = frame[LENGTH_BYTES..].to_vec();
        let packed = self.0.open_in_place(nonce(number), Aad::empty(), &mut body);
        zstd::bulk::decompress(packed.map_err(|_| damaged)?, bytes_max)
            .map_err(|_| Problem::Invalid("a frame does not decompress within its limit"))
    }
}

fn nonce(number: u32) -> Nonce {
    let mut bytes = [0; 12];
    bytes[..4].copy_from_slice(&number.to_le_bytes());
    Nonce::assume_unique_for_key(bytes)
}

/// The length of the frame that begins here, by its own word.
fn stored_length(bytes: &[u8]) -> Option<usize> {
    Some(LENGTH_BYTES + u32::from_le_bytes(*bytes.first_chunk()?) as usize)
}

/// An object whose frames are read in order.
pub(crate) fn seal_all(
    secret: &Secret,
    name: &str,
    system: &dyn System,
    frames: impl IntoIterator<Item = impl AsRef<[u8]>>,
) -> Vec<Bytes> {
    let (cipher, header) = Cipher::draw(secret, name, system);
    let sealed = (0..).zip(frames).map(|(number, plain)| cipher.seal(number, plain.as_ref()));
    [header].into_iter().chain(sealed).collect()
}

/// The reverse of [`seal_all`], one frame at a time. It ends after a problem. A missing last frame
/// is none: the first one must say how many follow.
pub(crate) fn open_all<'a>(
    secret: &Secret,
    name: &str,
    object: &'a [u8],
) -> Result<impl Iterator<Item = Result<Vec<u8>, Problem>> + use<'a>, Problem> {
    let cipher = Cipher::of(secret, name, object)?;
    let mut rest = &object[HEADER_BYTES..];
    Ok((0..).map_while(move |number| {
        let bytes = Some(std::mem::take(&mut rest)).filter(|bytes| !bytes.is_empty())?;
        let split = stored_length(bytes).and_then(|length| bytes.split_at_checked(length));
        Some(split.ok_or(Problem::Truncated).and_then(|(frame, behind)| {
            let plain = cipher.open(number, frame, FRAME_BYTES_MAX)?;
            rest = behind;
            Ok(plain)
        }))
    }))
}
