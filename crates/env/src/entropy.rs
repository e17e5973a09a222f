pub trait Entropy {
    /// A uniformly random number.
    fn random_u64(&self) -> u64;
}
