//! The real ciphers and signatures, with randomness from the seed and a key exchange to match.

use std::cell::Cell;

use rustls::NamedGroup;
use rustls::crypto::{
    ActiveKeyExchange, CryptoProvider, GetRandomFailed, SecureRandom, SharedSecret,
    SupportedKxGroup, aws_lc_rs,
};

use crate::rng::Rng;

thread_local! {
    /// rustls wants a source that lives for ever, and a world has one thread.
    static DRAWS: Cell<u64> = const { Cell::new(0) };
}

pub(super) fn provider() -> CryptoProvider {
    CryptoProvider {
        secure_random: &Seeded,
        kx_groups: vec![&Seeded],
        ..aws_lc_rs::default_provider()
    }
}

pub(super) fn seed(seed: u64) {
    DRAWS.set(seed);
}

pub(super) fn draw() -> [u8; 32] {
    let rng = Rng::named(DRAWS.replace(DRAWS.get().wrapping_add(1)), "tls", 0);
    std::array::from_fn(|_| rng.draw() as u8)
}

#[derive(Debug)]
struct Seeded;

impl SecureRandom for Seeded {
    fn fill(&self, bytes: &mut [u8]) -> Result<(), GetRandomFailed> {
        bytes.chunks_mut(32).for_each(|part| part.copy_from_slice(&draw()[..part.len()]));
        Ok(())
    }
}

impl SupportedKxGroup for Seeded {
    fn start(&self) -> Result<Box<dyn ActiveKeyExchange>, rustls::Error> {
        Ok(Box::new(Share(draw())))
    }

    fn name(&self) -> NamedGroup {
        NamedGroup::X25519
    }
}

/// Both ends agree on the XOR of their shares. That is no secret, and nobody listens here.
struct Share([u8; 32]);

impl ActiveKeyExchange for Share {
    fn complete(self: Box<Self>, other: &[u8]) -> Result<SharedSecret, rustls::Error> {
        Ok(Vec::from_iter(self.0.iter().zip(other).map(|(own, other)| own ^ other)).into())
    }

    fn pub_key(&self) -> &[u8] {
        &self.0
    }

    fn group(&self) -> NamedGroup {
        NamedGroup::X25519
    }
}
