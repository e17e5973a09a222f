//! Calls to a volume's leader about attachments, leases and content. Fields are only ever added.

use prost::Message;

/// Attached, detached or moved.
pub const DONE: u32 = 0;

/// Another node leads.
pub const NOT_LEADER: u32 = 1;

/// The family does not run on the node asked.
pub const STOPPED: u32 = 2;

/// Another attachment holds the volume and is alive.
pub const HELD: u32 = 3;

/// The lease that it names is not in force, or does not let its holder write.
pub const NOT_LEASED: u32 = 4;

/// The volume is leased, and it names no lease.
pub const LEASED: u32 = 5;

/// Asks for the writer's right.
#[derive(Clone, Copy, PartialEq, Message)]
pub struct AttachV1 {
    /// The attachment: random, a retry repeats it.
    #[prost(uint64, tag = "1")]
    pub attachment: u64,
    /// The node that serves it.
    #[prost(uint32, tag = "2")]
    pub node: u32,
    /// Whether the leader should move to that node if it has a replica in sync.
    #[prost(bool, tag = "3")]
    pub follow: bool,
    /// The lease under which it asks; 0 = none.
    #[prost(uint64, tag = "4")]
    pub epoch: u64,
    /// It only wants to read: nobody else has to leave, and the log need not know.
    #[prost(bool, tag = "5")]
    pub reads_only: bool,
}

/// The answer to attach and detach.
#[derive(Clone, Copy, PartialEq, Message)]
pub struct AttachReplyV1 {
    /// 0 attached, 1 not the leader, 2 stopped here, 3 held by another, 4 no such lease is in force,
    /// 5 the volume is leased.
    #[prost(uint32, tag = "1")]
    pub code: u32,
    /// The node to ask next, or that holds it.
    #[prost(uint32, tag = "2")]
    pub node: u32,
    /// The attachment's generation.
    #[prost(uint64, tag = "3")]
    pub generation: u64,
    /// The volume's size in bytes.
    #[prost(uint64, tag = "4")]
    pub size: u64,
}

/// Names an attachment.
#[derive(Clone, Copy, PartialEq, Message)]
pub struct AttachmentV1 {
    /// The attachment.
    #[prost(uint64, tag = "1")]
    pub attachment: u64,
    /// Its generation (0 where it does not matter).
    #[prost(uint64, tag = "2")]
    pub generation: u64,
}

/// Asks the leader to take over what the cluster group decided about its volume.
#[derive(Clone, Copy, PartialEq, Message)]
pub struct InstallLeasesV1 {
    /// The revision of the leases that the asker knows: this or a newer one.
    #[prost(uint64, tag = "1")]
    pub revision: u64,
    /// The size in bytes that the asker knows: this or a larger one.
    #[prost(uint64, tag = "2")]
    pub size: u64,
    /// The lease whose holder waits for the answer; 0 = nobody's.
    #[prost(uint64, tag = "3")]
    pub epoch: u64,
    /// The revision of the cluster's state that the leader is to have heard of; 0 = whichever it has.
    #[prost(uint64, tag = "4")]
    pub cluster_revision: u64,
}

/// What a volume is to hold.
#[derive(Clone, PartialEq, Message)]
pub struct ContentAskV1 {
    /// Its kind, as in the family's log; 0 only asks.
    #[prost(uint32, tag = "1")]
    pub kind: u32,
    /// The type of its file system, if it is to be one.
    #[prost(string, tag = "2")]
    pub fs_type: String,
    /// The lease under which it is said; 0 = by an administrator.
    #[prost(uint64, tag = "3")]
    pub epoch: u64,
}

/// The answer about leases and content.
#[derive(Clone, PartialEq, Message)]
pub struct ContentReplyV1 {
    /// 0 done, 1 not the leader, 2 stopped here.
    #[prost(uint32, tag = "1")]
    pub code: u32,
    /// The node to ask next.
    #[prost(uint32, tag = "2")]
    pub node: u32,
    /// What was asked would destroy something: nothing was changed.
    #[prost(bool, tag = "3")]
    pub refused: bool,
    /// What the volume holds: its kind.
    #[prost(uint32, tag = "4")]
    pub content: u32,
    /// The type of its file system, if it is one.
    #[prost(string, tag = "5")]
    pub fs_type: String,
    /// Whether anything was ever written to it.
    #[prost(bool, tag = "6")]
    pub ever_written: bool,
    /// The lease that was named is not in force, or what was said under it is refused because it
    /// only reads.
    #[prost(bool, tag = "7")]
    pub not_leased: bool,
}
