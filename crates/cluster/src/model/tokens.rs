use crate::stored::Stored;

/// Upper bound of the encoded length of a use without its texts, and of all else.
const RECORD_BYTES: usize = 60;

/// One machine's enrolment with a join token.
#[derive(Clone, Debug, PartialEq, Eq, Stored)]
pub struct TokenUse {
    /// The token's id.
    #[stored(1, fixed64)]
    pub token: u64,
    /// The token's last second, counted from 1970.
    #[stored(2, uint64)]
    pub expires: u64,
    /// The identity that the machine has obtained, written `ROLE/NAME`.
    #[stored(3, string)]
    pub identity: String,
    /// The fingerprint of the machine's key.
    #[stored(4, string)]
    pub key: String,
    /// The hash of a secret of the machine. The key alone proves nothing, because it is public.
    #[stored(5, string)]
    pub secret: String,
    /// In milliseconds since 1970, by the proposer's wall clock.
    #[stored(6, uint64)]
    pub at_ms: u64,
    /// The machine's address.
    #[stored(7, string)]
    pub from: String,
}

/// The join tokens that have been used. An unused token is known only to its holder.
#[derive(Clone, Debug, Default, PartialEq, Eq, Stored)]
pub struct Tokens {
    /// The oldest comes first.
    #[stored(1, message, repeated)]
    pub(crate) uses: Vec<TokenUse>,
    /// The uses of all tokens that expire up to this second were dropped to make room.
    #[stored(2, uint64)]
    pub(crate) forgotten_until: u64,
}

impl Tokens {
    pub(crate) fn length_at_most(&self) -> usize {
        let length = |TokenUse { identity, key, secret, from, .. }: &TokenUse| {
            RECORD_BYTES + identity.len() + key.len() + secret.len() + from.len()
        };
        self.uses.iter().map(length).sum::<usize>()
            + RECORD_BYTES * usize::from(*self != Self::default())
    }
}
