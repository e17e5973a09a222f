//! Takes arbitrary bytes for a key's file, a PEM file, a wrapped data key, a signing request and a
//! join token.
#![no_main]

use std::sync::LazyLock;
use std::time::Duration;

use ballast_block::{ClusterId, VolumeId};
use ballast_secure::at_rest::{KeyText, WrappingKey};
use ballast_secure::{Authority, Key, Order};
use base64::Engine;
use libfuzzer_sys::fuzz_target;

static AUTHORITY: LazyLock<Authority> = LazyLock::new(|| {
    Authority::new(ClusterId::from_bytes([1; 16]), Key::generate().unwrap(), 0).unwrap()
});

fn answer(request: &[u8]) {
    let (identity, lifetime) = ("host/a".parse().unwrap(), Duration::from_secs(1));
    let order = Order::new(identity, 1, lifetime);
    let text = base64::engine::general_purpose::STANDARD.encode(request);
    let label = "CERTIFICATE REQUEST-----";
    let request = format!("-----BEGIN {label}\n{text}\n-----END {label}\n");
    drop(AUTHORITY.answer(&order, request.as_bytes()));
}

fuzz_target!(|bytes: &[u8]| {
    if let Some(KeyText::Plain(key)) = KeyText::parse(bytes) {
        let hex = key.map(|byte| format!("{byte:02x}")).concat();
        assert!(matches!(KeyText::parse(hex.as_bytes()), Some(KeyText::Plain(it)) if it == key));
    }
    let key = WrappingKey::new("a", 1, &[7; 32]);
    assert!(key.unwrap(bytes, VolumeId::from_bytes([1; 16]), 1).is_none());
    answer(bytes);
    // With its checksum, or no token would get past that.
    let sealed = [bytes, &ballast_block::checksum::crc32(bytes).to_le_bytes()].concat();
    let token = base64::engine::general_purpose::URL_SAFE_NO_PAD.encode(sealed);
    drop(ballast_secure::Token::parse(&format!("ballast1-{token}")));
    drop((ballast_secure::pem::certificates(bytes), ballast_secure::pem::private_key(bytes)));
});
