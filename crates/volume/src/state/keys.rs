//! A volume's data keys as its log has them, wrapped, and which of them each block is under.
//!
//! Pure, part of the replicated state. A block's sequence decides its key. That holds because apply
//! refuses a write under any key but the newest (hazard **stale-key**). Never unwraps:
//! `crates/volume/src/ciphers.rs` does.

use ballast_block::{KeyId, Sequence};
use bytes::Bytes;
use prost::Message;

/// In [`ballast_raft_store::entry::Origin::key`]: the payload is not encrypted.
pub(crate) const PLAIN: u32 = 0;

/// Set in the number of each rekey, so that no rollback or flatten has the same.
const REKEY_NUMBERS: u64 = 1 << 63;

/// Wraps all data keys anew, and may add one.
#[derive(Clone, PartialEq, Message)]
pub struct SetKeysV1 {
    /// The [`Keys::changes`] that the proposer saw. The command changes nothing after another.
    #[prost(uint64, tag = "1")]
    pub(crate) seen: u64,
    /// See [`Keys::asked`].
    #[prost(uint64, tag = "2")]
    pub(crate) asked: u64,
    #[prost(message, required, tag = "3")]
    pub(crate) wrapper: WrapperV1,
    /// The wrapped keys by number. One above the newest is added.
    #[prost(btree_map = "uint32, bytes", tag = "4")]
    pub(crate) wrapped: std::collections::BTreeMap<u32, Vec<u8>>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct WrapperV1 {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(uint32, tag = "2")]
    version: u32,
    #[prost(fixed64, tag = "3")]
    fingerprint: u64,
}

impl From<KeyId> for WrapperV1 {
    fn from(KeyId { name, version, fingerprint }: KeyId) -> Self {
        Self { name, version, fingerprint }
    }
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct DataKeyV1 {
    /// From 1.
    #[prost(uint32, tag = "1")]
    pub(crate) number: u32,
    #[prost(bytes = "bytes", tag = "2")]
    pub(crate) wrapped: Bytes,
    /// It is for the sequences above this one.
    #[prost(uint64, tag = "3")]
    above: u64,
    /// And up to this one, once there is a newer key.
    #[prost(uint64, optional, tag = "4")]
    upto: Option<u64>,
    /// The sequence from which on the head has no block under it.
    #[prost(uint64, optional, tag = "5")]
    replaced: Option<u64>,
}

/// A volume's data keys. The default has none: the volume is plain.
#[derive(Clone, PartialEq, Message)]
pub struct Keys {
    #[prost(uint64, tag = "1")]
    changes: u64,
    #[prost(uint64, tag = "2")]
    asked: u64,
    #[prost(message, optional, tag = "3")]
    wrapper: Option<WrapperV1>,
    /// Oldest first. Those that no block needs are dropped, but never the newest.
    #[prost(message, repeated, tag = "4")]
    keys: Vec<DataKeyV1>,
    /// Blocks up to this sequence are plain.
    #[prost(uint64, tag = "5")]
    plain_upto: u64,
    #[prost(bool, tag = "6")]
    has_old_blocks: bool,
    /// How many rekeys have begun.
    #[prost(uint64, tag = "7")]
    rekeys: u64,
    /// From this sequence on the head has no plain block. Apply decides nothing by it, so it needs
    /// no feature level. After a rekey by release 0.2.0, the next control command sets it.
    #[prost(uint64, optional, tag = "8")]
    plain_replaced: Option<u64>,
}

/// The field of a volume's state that readers of its blocks need. A whole state decodes as this.
#[derive(Clone, PartialEq, Message)]
struct ExcerptV1 {
    #[prost(message, optional, tag = "11")]
    keys: Option<Keys>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Under<'a> {
    Nothing,
    Key(&'a DataKeyV1),
    /// The block has been replaced since it was looked up, and its key is gone.
    Dropped,
}

impl Keys {
    /// The keys in an encoded state of a volume, or in its [`Self::excerpt`].
    pub fn in_state(bytes: &[u8]) -> Option<Self> {
        Some(ExcerptV1::decode(bytes).ok()?.keys.unwrap_or_default())
    }

    /// What a pool keeps of a state with these keys, for blocks that outlast or precede that state.
    pub fn excerpt(&self) -> Bytes {
        ExcerptV1 { keys: Some(self.clone()).filter(|keys| !keys.is_empty()) }
            .encode_to_vec()
            .into()
    }

    /// Whether there is no key, so that all blocks are plain.
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// How many data keys some block may need.
    pub fn count(&self) -> usize {
        self.keys.len()
    }

    /// The key that wraps them all.
    pub fn wrapper(&self) -> Option<KeyId> {
        let WrapperV1 { name, version, fingerprint } = self.wrapper.clone()?;
        Some(KeyId { name, version, fingerprint })
    }

    /// The cluster's revision that asked for the newest key; 0 without one.
    pub fn asked(&self) -> u64 {
        self.asked
    }

    /// Whether the head may have blocks that are plain, or under an older key.
    pub fn has_old_blocks(&self) -> bool {
        self.has_old_blocks
    }

    /// How many [`SetKeysV1`] have taken effect.
    pub(crate) fn changes(&self) -> u64 {
        self.changes
    }

    pub(crate) fn all(&self) -> &[DataKeyV1] {
        &self.keys
    }

    /// The number of the key that writes must have.
    pub(crate) fn newest(&self) -> u32 {
        self.keys.last().map_or(PLAIN, |key| key.number)
    }

    pub(crate) fn of(&self, Sequence(sequence): Sequence) -> Under<'_> {
        if self.is_empty() || sequence <= self.plain_upto {
            return Under::Nothing;
        }
        let has =
            |key: &&DataKeyV1| key.above < sequence && key.upto.is_none_or(|to| sequence <= to);
        self.keys.iter().rfind(has).map_or(Under::Dropped, Under::Key)
    }

    /// Applies the command at sequence `now`, and returns whether it has added a key.
    /// `is_unwritten` if the head can't have a block of its own yet.
    pub(crate) fn set(&mut self, command: SetKeysV1, now: Sequence, is_unwritten: bool) -> bool {
        let SetKeysV1 { seen, asked, wrapper, mut wrapped } = command;
        if seen != self.changes || self.keys.iter().any(|key| !wrapped.contains_key(&key.number)) {
            return false;
        }
        (self.changes, self.asked, self.wrapper) = (seen + 1, asked, Some(wrapper));
        for key in &mut self.keys {
            key.wrapped = wrapped.remove(&key.number).expect("checked").into();
        }
        let number = self.newest() + 1;
        let Some(new) = wrapped.remove(&number) else { return false };
        match self.keys.last_mut() {
            Some(last) => last.upto = Some(now.0),
            None => self.plain_upto = now.0,
        }
        let (wrapped, above) = (new.into(), now.0);
        self.keys.push(DataKeyV1 { number, wrapped, above, upto: None, replaced: None });
        self.has_old_blocks = !is_unwritten;
        true
    }

    /// If old blocks are left: a new number for a rekey, and the sequence up to which they are old.
    pub(crate) fn next_rekey(&mut self) -> Option<(u64, Sequence)> {
        let upto = self.keys.last().filter(|_| self.has_old_blocks)?.above;
        self.rekeys += 1;
        Some((REKEY_NUMBERS | self.rekeys, Sequence(upto)))
    }

    /// From sequence `now` on, all of the head is under the newest key.
    pub(crate) fn note_rekeyed(&mut self, now: Sequence) {
        self.has_old_blocks = false;
        for key in self.keys.iter_mut().filter(|key| key.upto.is_some()) {
            key.replaced.get_or_insert(now.0);
        }
    }

    /// The sequence from which the head has no plain block, if it has none at `now`.
    pub(crate) fn plain_until(&self, now: Sequence) -> Option<Sequence> {
        self.plain_replaced
            .map(Sequence)
            .or((!self.is_empty() && !self.has_old_blocks).then_some(now))
    }

    /// Stores [`Self::plain_until`], before a snapshot can be cut at a later sequence.
    pub(crate) fn note_plain_until(&mut self, now: Sequence) {
        self.plain_replaced = self.plain_until(now).map(|sequence| sequence.0);
    }

    /// Drops the keys that neither the head needs, nor a snapshot at one of these sequences.
    pub(crate) fn drop_unneeded<I: Iterator<Item = Sequence>>(&mut self, cuts: impl Fn() -> I) {
        self.keys.retain(|key| {
            key.replaced.is_none_or(|end| cuts().any(|cut| key.above < cut.0 && cut.0 < end))
        });
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// The command that wraps all keys with that version, and perhaps adds one.
    pub(crate) fn change(keys: &Keys, version: u32, adds: bool) -> SetKeysV1 {
        let numbers =
            keys.keys.iter().map(|key| key.number).chain(adds.then_some(keys.newest() + 1));
        SetKeysV1 {
            seen: keys.changes,
            asked: keys.asked + u64::from(adds),
            wrapper: WrapperV1 { name: "k".into(), version, fingerprint: 7 },
            wrapped: numbers.map(|number| (number, vec![number as u8, version as u8])).collect(),
        }
    }

    fn numbers(keys: &Keys, sequences: &[u64]) -> Vec<Option<u32>> {
        let number = |&sequence: &u64| match keys.of(Sequence(sequence)) {
            Under::Nothing => Some(PLAIN),
            Under::Key(key) => Some(key.number),
            Under::Dropped => None,
        };
        sequences.iter().map(number).collect()
    }

    fn with_keys_at(sequences: &[u64]) -> Keys {
        let mut keys = Keys::default();
        sequences
            .iter()
            .for_each(|&at| assert!(keys.set(change(&keys, 1, true), Sequence(at), false)));
        keys
    }

    #[test]
    fn a_block_is_under_the_key_that_was_newest_when_it_was_written() {
        let keys = with_keys_at(&[10, 20, 20, 30]);
        let expected = [PLAIN, 1, 1, 3, 3, 4].map(Some);
        assert_eq!(numbers(&keys, &[10, 11, 20, 21, 30, 31]), expected);
    }

    #[test]
    fn a_key_stays_until_the_head_and_all_snapshots_are_without_it() {
        let mut keys = with_keys_at(&[10, 20, 30]);
        let drop = |keys: &mut Keys, cuts: &[u64]| {
            keys.drop_unneeded(|| cuts.iter().copied().map(Sequence));
            numbers(keys, &[5, 15, 25, 35])
        };
        assert_eq!(drop(&mut keys, &[]), [PLAIN, 1, 2, 3].map(Some), "the rekey has not ended");
        keys.note_rekeyed(Sequence(40));
        assert_eq!(drop(&mut keys, &[39]), [PLAIN, 1, 2, 3].map(Some), "it was cut half way");
        assert_eq!(drop(&mut keys, &[20, 40]), [Some(PLAIN), Some(1), None, Some(3)]);
        assert_eq!(drop(&mut keys, &[10, 40]), [Some(PLAIN), None, None, Some(3)]);
    }

    #[test]
    fn a_command_that_another_has_overtaken_replaces_no_key() {
        let mut keys = with_keys_at(&[10]);
        let (first, late) = (change(&keys, 1, true), change(&keys, 2, true));
        assert!(keys.set(first, Sequence(20), false));
        let before = keys.clone();
        assert!(!keys.set(late, Sequence(30), false));
        assert_eq!(keys, before);
        assert!(!keys.set(change(&keys, 2, false), Sequence(30), false));
        assert_eq!((keys.wrapper().unwrap().version, &keys.keys[1].wrapped[..]), (2, &[2, 2][..]));
    }
}
