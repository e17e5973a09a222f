//! Encryption at rest: the block cipher, the keys that wrap the data keys, and the key files.
//!
//! A node passes in its own random numbers. This module knows no volume's state:
//! `crates/volume/src/state/keys.rs` records which key encrypts a block.

mod cipher;
mod key_files;
mod keyring;

pub use cipher::{BlockCipher, DataKey};
pub use key_files::{KeyFile, KeyFileError, KeyText, read_key_folder, write_new_key};
pub use keyring::{KeyProblem, Keyring, WrappingKey};
