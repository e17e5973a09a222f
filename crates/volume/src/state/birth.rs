//! What a volume is before its first entry.

use ballast_block::Sequence;
use ballast_raft_store::pool::ReplicaDescriptor;
use prost::Message;

use crate::command::SetContentV1;
use crate::content::{Content, ContentRecord};

/// The state that a volume is created with, kept in each replica's descriptor.
#[derive(Clone, PartialEq, Message)]
pub struct FoundingV1 {
    /// The volume's name, so that a disk is self-describing.
    #[prost(string, tag = "1")]
    pub name: String,
    /// The volume's size at creation, in bytes.
    #[prost(uint64, tag = "2")]
    pub size: u64,
    /// For a clone, what its base holds.
    #[prost(message, optional, tag = "3")]
    pub content: Option<SetContentV1>,
    /// It takes no write before it has a data key.
    #[prost(bool, tag = "4")]
    pub is_encrypted: bool,
}

#[derive(Clone)]
pub(super) struct Birth {
    pub(super) size: u64,
    pub(super) sequence: Sequence,
    pub(super) content: ContentRecord,
    pub(super) is_encrypted: bool,
}

impl Birth {
    /// Of a volume that has no base.
    pub(super) fn new(founding: &FoundingV1) -> Self {
        let (sequence, content) = (Sequence(0), ContentRecord::default());
        Self { size: founding.size, sequence, content, is_encrypted: founding.is_encrypted }
    }

    /// `None` if this version does not know what its base holds.
    pub(super) fn of(founding: &FoundingV1, descriptor: &ReplicaDescriptor) -> Option<Self> {
        let mut birth = Self { sequence: descriptor.first_sequence(), ..Self::new(founding) };
        if let Some(told) = founding.content.as_ref().filter(|_| descriptor.base.is_some()) {
            birth.content = ContentRecord::inherited(Content::from_kind(told.kind, &told.fs_type)?);
        }
        Some(birth)
    }
}
