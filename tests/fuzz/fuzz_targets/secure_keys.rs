//! Takes arbitrary bytes for a key's file, and for a wrapped data key.
#![no_main]

use ballast_block::VolumeId;
use ballast_secure::at_rest::{KeyText, WrappingKey};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| {
    if let Some(KeyText::Plain(key)) = KeyText::parse(bytes) {
        let hex = key.map(|byte| format!("{byte:02x}")).concat();
        assert!(matches!(KeyText::parse(hex.as_bytes()), Some(KeyText::Plain(it)) if it == key));
    }
    let key = WrappingKey::new("a", 1, &[7; 32]);
    assert!(key.unwrap(bytes, VolumeId::from_bytes([1; 16]), 1).is_none());
});
