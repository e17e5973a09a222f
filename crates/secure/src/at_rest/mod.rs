//! Encryption at rest: the cipher for blocks, the keys that wrap its keys, and their files.
//!
//! Draws no random number for a node, which passes its own in. Knows no volume's state:
//! `crates/volume/src/state/keys.rs` says which key a block has.

mod cipher;
mod key_files;
mod keyring;

pub use cipher::{BlockCipher, DataKey};
pub use key_files::{KeyFile, KeyFileError, KeyText, read_key_folder, write_new_key};
pub use keyring::{Keyring, WrappingKey};
