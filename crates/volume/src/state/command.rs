//! Control commands in a volume's log. Protobuf; fields are only ever added
//! (hazard **schema-change**).

use ballast_block::{AttachmentId, Epoch, Generation, NodeId, SnapshotId};
use bytes::Bytes;
use prost::Message;

use super::bookmarks::SetBookmarksV1;
use super::content::Content;
use super::keys::SetKeysV1;

#[derive(Clone, PartialEq, Message)]
pub struct VolumeCommandV1 {
    /// The command. A replica halts at an unknown one and never skips it.
    #[prost(oneof = "VolumeCommand", tags = "1, 2, 3, 4, 7, 8, 9, 10")]
    pub command: Option<VolumeCommand>,
}

#[derive(Clone, PartialEq, prost::Oneof)]
pub enum VolumeCommand {
    #[prost(message, tag = "1")]
    Attach(AttachV1),
    #[prost(message, tag = "2")]
    Detach(DetachV1),
    #[prost(message, tag = "3")]
    Resize(ResizeV1),
    /// Adopts a revision of the volume's leases.
    #[prost(message, tag = "4")]
    SetLeases(SetLeasesV1),
    /// Records what the volume holds. Tags 5 and 6 are reserved.
    #[prost(message, tag = "7")]
    SetContent(SetContentCommandV1),
    /// Adopts a revision of the volume's snapshots.
    #[prost(message, tag = "8")]
    SetSnapshots(SetSnapshotsV1),
    /// Ends a rewrite, all of whose writes are applied.
    #[prost(message, tag = "9")]
    EndRewrite(EndRewriteV1),
    #[prost(message, tag = "10")]
    SetKeys(SetKeysV1),
}

/// Asks for a rollback or a flatten.
#[derive(Clone, PartialEq, Message)]
pub struct RewriteV1 {
    /// The snapshot revision that asked for it. A volume begins each number once.
    #[prost(uint64, tag = "1")]
    pub number: u64,
    /// The id of the snapshot to roll back to; none for a flatten.
    #[prost(bytes = "vec", optional, tag = "2")]
    pub back_to: Option<Vec<u8>>,
    /// Leave zeroes in place of blocks that no replica can read.
    #[prost(bool, tag = "3")]
    pub skip_damaged: bool,
}

#[derive(Clone, Copy, PartialEq, Message)]
pub struct EndRewriteV1 {
    /// Its number. The command changes nothing if another one has taken its place.
    #[prost(uint64, tag = "1")]
    pub number: u64,
}

/// Everything that the cluster group has decided about the volume's snapshots, and that the volume
/// is not known to have done. Apply cuts, then deletes, then ends or begins the rewrite.
#[derive(Clone, PartialEq, Message)]
pub struct SetSnapshotsV1 {
    /// The snapshot revision. The volume adopts it only if it is newer than its own.
    #[prost(uint64, tag = "1")]
    pub revision: u64,
    /// The ids of snapshots to cut, unless the volume has them.
    #[prost(bytes = "vec", repeated, tag = "2")]
    pub(crate) cut: Vec<Vec<u8>>,
    #[prost(bytes = "vec", repeated, tag = "3")]
    pub(crate) delete: Vec<Vec<u8>>,
    /// The rollback or flatten that is open.
    #[prost(message, optional, tag = "4")]
    pub rewrite: Option<RewriteV1>,
    /// The volume is deleted, and only its snapshots stay.
    #[prost(bool, tag = "5")]
    pub end: bool,
    /// The leader's wall clock, milliseconds since 1970: the time of the cuts.
    #[prost(uint64, optional, tag = "6")]
    pub at_ms: Option<u64>,
    /// The deleted snapshots whose changes can still be listed.
    #[prost(message, optional, tag = "7")]
    pub bookmarks: Option<SetBookmarksV1>,
}

impl SetSnapshotsV1 {
    pub fn new(revision: u64, cut: &[SnapshotId], delete: &[SnapshotId], end: bool) -> Self {
        let bytes = |ids: &[SnapshotId]| ids.iter().map(|id| id.as_bytes().into()).collect();
        Self { revision, cut: bytes(cut), delete: bytes(delete), end, ..Self::default() }
    }
}

/// Makes an attachment a writer. Under a lease it replaces the holder's previous attachment, and
/// all others too unless the lease is shared. Without a lease it replaces the attachment that the
/// proposer saw.
#[derive(Clone, Copy, PartialEq, Message)]
pub struct AttachV1 {
    /// The new attachment: random, so that a retry is recognised.
    #[prost(uint64, tag = "1")]
    pub attachment: u64,
    /// The node that serves it.
    #[prost(uint32, tag = "2")]
    pub node: u32,
    /// The generation that the proposer saw: apply refuses if there is a newer one by now.
    #[prost(uint64, tag = "3")]
    pub seen_generation: u64,
    /// The lease under which it is made; 0 = none.
    #[prost(uint64, tag = "4")]
    pub epoch: u64,
}

#[derive(Clone, Copy, PartialEq, Message)]
pub struct DetachV1 {
    #[prost(uint64, tag = "1")]
    pub attachment: u64,
    #[prost(uint64, tag = "2")]
    pub generation: u64,
}

#[derive(Clone, Copy, PartialEq, Message)]
pub struct ResizeV1 {
    /// The new size in bytes: never smaller than before.
    #[prost(uint64, tag = "1")]
    pub size: u64,
}

/// All of the volume's leases, as the cluster group knows them.
#[derive(Clone, PartialEq, Message)]
pub struct SetLeasesV1 {
    /// The revision of the leases. The volume adopts it only if it is newer than its own.
    #[prost(uint64, tag = "1")]
    pub revision: u64,
    /// What each lease allows. Attachments under any other lease end with this command.
    #[prost(message, repeated, tag = "2")]
    pub grants: Vec<GrantV1>,
    /// The lease under which a job writes a backup over a standby; 0 = none. Since feature level 6.
    #[prost(uint64, tag = "3")]
    pub fills: u64,
    /// If not 0, all leases from before the volume's rewind with this number have ended.
    #[prost(uint64, tag = "4")]
    pub rewinds: u64,
}

#[derive(Clone, Copy, PartialEq, Message)]
pub struct GrantV1 {
    /// The lease's fencing token.
    #[prost(uint64, tag = "1")]
    pub epoch: u64,
    #[prost(bool, tag = "2")]
    pub writes: bool,
    /// Whether other holders may write at the same time.
    #[prost(bool, tag = "3")]
    pub shared: bool,
}

#[derive(Clone, PartialEq, Message)]
pub struct SetContentV1 {
    /// 1 blank, 2 being formatted, 3 a file system, 4 raw.
    #[prost(uint32, tag = "1")]
    pub kind: u32,
    /// The file system's type, for 2 and 3.
    #[prost(string, tag = "2")]
    pub fs_type: String,
}

impl SetContentV1 {
    pub fn of(content: &Content) -> Self {
        Self { kind: content.kind(), fs_type: content.fs_type().to_owned() }
    }
}

/// Sets the volume's content, on behalf of a lease holder or an administrator.
#[derive(Clone, PartialEq, Message)]
pub struct SetContentCommandV1 {
    #[prost(message, optional, tag = "1")]
    pub content: Option<SetContentV1>,
    /// The author's lease; 0 = an administrator. The command changes nothing unless the lease is in
    /// force and allows writes.
    #[prost(uint64, tag = "2")]
    pub epoch: u64,
    /// The lease's holder has filled the volume from a backup with this content. Since feature
    /// level 6.
    #[prost(bool, tag = "3")]
    pub ends_restore: bool,
}

/// Why apply refused a control command. A refused command changes nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
pub enum Refusal {
    /// Another attachment was made since the proposer looked.
    Raced = 1,
    /// No lease of that epoch is in force that lets its holder write.
    NotLeased = 2,
    /// The volume is leased, and the attachment names no lease.
    Leased = 3,
    Shrinks = 4,
    /// The volume holds something that the new content would destroy or contradict.
    ContentConflict = 5,
    RollingBack = 6,
}

/// The result of applying a control command. It passes through openraft as bytes, and never leaves
/// the process.
#[derive(Clone, PartialEq, Message)]
pub struct ControlReply {
    #[prost(enumeration = "Refusal", optional, tag = "1")]
    pub(crate) refused: Option<i32>,
    /// The generation of the attachment that the command made, else the newest one.
    #[prost(uint64, tag = "2")]
    pub generation: u64,
    /// The volume's size in bytes after the command.
    #[prost(uint64, tag = "3")]
    pub size: u64,
    #[prost(message, required, tag = "4")]
    pub(crate) content: SetContentV1,
    #[prost(bool, tag = "5")]
    pub ever_written: bool,
}

impl ControlReply {
    pub fn refusal(&self) -> Option<Refusal> {
        self.refused.map(|code| Refusal::try_from(code).expect("this process wrote it"))
    }

    /// What the volume holds after the command.
    pub fn content(&self) -> Content {
        Content::from_kind(self.content.kind, &self.content.fs_type).expect("this process wrote it")
    }
}

impl VolumeCommand {
    pub fn to_log(self) -> Bytes {
        VolumeCommandV1 { command: Some(self) }.encode_to_vec().into()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Writer {
    pub attachment: AttachmentId,
    pub generation: Generation,
    /// The node that serves it.
    pub node: NodeId,
    /// The lease that it was made under.
    pub epoch: Option<Epoch>,
}
