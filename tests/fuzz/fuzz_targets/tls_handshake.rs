//! What a node reads from a client that begins TLS, and what a program reads from its files.
#![no_main]

use std::pin::pin;
use std::sync::LazyLock;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use ballast_secure::{Authority, Certificates, Files, Key, Order, Profile, Secured};
use libfuzzer_sys::fuzz_target;
use rustls::crypto::aws_lc_rs::default_provider;

static NODE: LazyLock<(Files, Certificates)> = LazyLock::new(|| {
    let (identity, key) = ("node/a".parse().unwrap(), || Key::generate().unwrap());
    let order = Order::new(identity, 0, Duration::ZERO);
    let files =
        Authority::new(Default::default(), key(), 0).unwrap().issue(&order, &key()).unwrap();
    (files.clone(), Certificates::new(files, default_provider()).unwrap())
});

fuzz_target!(|bytes: &[u8]| {
    let (files, own) = &*NODE;
    let mut stream = Secured::new(tokio::io::join(bytes, tokio::io::sink()));
    let accepted =
        pin!(stream.accept(own, Profile::Host)).poll(&mut Context::from_waker(Waker::noop()));
    assert!(matches!(accepted, Poll::Ready(Err(_))), "it is let in without a key, or waits");

    // Pairs of a place and a value change a real certificate, which then reaches the verifier.
    let mut changed = files.clone();
    for [place, value] in bytes.as_chunks().0.iter().take(4) {
        let length = changed.chain.len();
        changed.chain[3 * usize::from(*place) % length] = *value;
    }
    if let Ok(read) = Certificates::new(changed, default_provider()) {
        assert_eq!(read.own(), own.own());
    }
});
