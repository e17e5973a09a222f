//! The wire format of a node's report on itself and its replicas.
//! `crates/node/src/groups/report.rs` fills it in.

use prost::Message;

use crate::model::KeyV1;

/// A replica's part in its Raft group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// It takes itself for the leader. A majority may not follow it.
    Leader,
    /// It votes, and takes entries.
    Follower,
    Candidate,
    /// It takes entries, and has no vote.
    Learner,
    /// Its member has ended.
    Stopped,
    /// A role of a newer version.
    Unknown,
}

impl Role {
    pub fn name(self) -> &'static str {
        match self {
            Self::Leader => "leader",
            Self::Follower => "follower",
            Self::Candidate => "candidate",
            Self::Learner => "learner",
            Self::Stopped => "stopped",
            Self::Unknown => "unknown",
        }
    }
}

/// What a node knows of one of its replicas.
#[derive(Clone, PartialEq, Message)]
pub struct ReplicaReportV1 {
    #[prost(uint64, tag = "1")]
    pub group_id: u64,
    #[prost(uint64, tag = "2")]
    pub replica: u64,
    /// A [`Role::name`]. [`Self::role`] decodes it.
    #[prost(string, tag = "3")]
    pub role_name: String,
    #[prost(uint64, tag = "4")]
    pub term: u64,
    #[prost(uint64, tag = "5")]
    pub last_index: u64,
    #[prost(uint64, tag = "6")]
    pub applied_index: u64,
    /// Retained log in bytes.
    #[prost(uint64, tag = "7")]
    pub retained_bytes: u64,
    /// Whether it may have lost something that it acknowledged, or can't read all of it now.
    #[prost(bool, tag = "8")]
    pub suspect: bool,
    /// On the leader: (replica, matched index) of every member.
    #[prost(btree_map = "uint64, uint64", tag = "9")]
    pub matched: std::collections::BTreeMap<u64, u64>,
    /// The writer's node, 0 = none.
    #[prost(uint32, tag = "10")]
    pub writer_node: u32,
    #[prost(uint64, tag = "11")]
    pub size: u64,
    #[prost(uint64, tag = "12")]
    pub purged_index: u64,
    /// On the leader: the replicas that count as voters under any next leader. During a membership
    /// change, those in both configurations; empty while the change's final entry is not yet
    /// applied.
    #[prost(uint64, repeated, tag = "13")]
    pub voters: Vec<u64>,
    /// The attachments that may write, as applied here.
    #[prost(message, repeated, tag = "14")]
    pub writers: Vec<WriterV1>,
    /// On the leader: the members that are caught up (`ballast_volume::raft::in_sync`).
    #[prost(uint64, repeated, tag = "15")]
    pub caught_up: Vec<u64>,
    /// Always true. Release 0.2.0 reads `caught_up` only then.
    #[prost(bool, tag = "16")]
    pub reports_caught_up: bool,
    /// Blocks that a scrub found to differ on another replica.
    #[prost(uint64, tag = "17")]
    pub differing: u64,
    /// Damaged blocks that a scrub could not repair from any other replica.
    #[prost(uint64, tag = "18")]
    pub unrepaired: u64,
    /// How long the oldest write has been waiting here for space in a pool, in milliseconds.
    #[prost(uint64, tag = "19")]
    pub waits_ms: u64,
    /// The replica leads, but no majority follows it, so its hosts are stalled.
    #[prost(bool, tag = "20")]
    pub alone: bool,
    /// The group sleeps, so the data on other members dates from when it fell asleep.
    #[prost(bool, tag = "21")]
    pub asleep: bool,
    /// Bytes of the volume that are written and not trimmed.
    #[prost(uint64, optional, tag = "22")]
    pub used_bytes: Option<u64>,
    /// On the leader: the members that are resyncing from it.
    #[prost(message, repeated, tag = "23")]
    pub rebuilds: Vec<RebuildV1>,
    /// On the leader: the members whose resync gets nowhere.
    #[prost(message, repeated, tag = "40")]
    pub stalls: Vec<StallV1>,
    /// Its last resync ran out of space in its pool.
    #[prost(bool, tag = "41")]
    pub cramped: bool,
    /// Its extent map has lost blocks. `suspect` is set as well.
    #[prost(bool, tag = "42")]
    pub map_lost: bool,
    /// Bytes that only the volume's snapshots need.
    #[prost(uint64, tag = "24")]
    pub history_bytes: u64,
    /// It is a clone's replica, and its pool does not have the base now. `suspect` is set as well.
    #[prost(bool, tag = "25")]
    pub base_missing: bool,
    /// On the leader: how far it has come with a rollback, a flatten or a rekey.
    #[prost(message, optional, tag = "26")]
    pub rewrite: Option<RewriteReportV1>,
    /// It has committed entries that its group has lost. `suspect` is set as well.
    #[prost(bool, tag = "43")]
    pub diverged: bool,
    /// Present if it has data keys.
    #[prost(message, optional, tag = "44")]
    pub key: Option<ReplicaKeyV1>,
    /// A majority of the replicas agree against it on some blocks. `suspect` is set as well.
    #[prost(bool, tag = "45")]
    pub outvoted: bool,
}

/// What a replica knows of its volume's keys.
#[derive(Clone, PartialEq, Message)]
pub struct ReplicaKeyV1 {
    /// The key that wraps its data keys.
    #[prost(message, required, tag = "1")]
    pub key: KeyV1,
    /// Its node lacks that key.
    #[prost(bool, tag = "2")]
    pub is_missing: bool,
    /// And it has not unwrapped its data key before that went, so it can't serve.
    #[prost(bool, tag = "3")]
    pub is_locked: bool,
    /// The [`crate::keys::Encryption::asked`] of its newest data key.
    #[prost(uint64, tag = "4")]
    pub asked: u64,
    /// A rekey has not ended.
    #[prost(bool, tag = "5")]
    pub has_old_blocks: bool,
    /// It takes no further data key.
    #[prost(bool, tag = "6")]
    pub is_full: bool,
    /// Only snapshots below this sequence may have plain blocks. Absent while the head may.
    #[prost(uint64, optional, tag = "20")]
    pub plain_until: Option<u64>,
}

/// A wrapping key that blocks on one pool need, whatever their volume's state says.
#[derive(Clone, PartialEq, Message)]
pub struct KeptKeyV1 {
    /// The Raft group of the volume that has the blocks. It may be deleted.
    #[prost(uint64, tag = "1")]
    pub group_id: u64,
    #[prost(message, required, tag = "2")]
    pub key: KeyV1,
}

/// A wrapping key that a node has in memory, and has failed to load again.
#[derive(Clone, PartialEq, Message)]
pub struct KeyInMemoryV1 {
    #[prost(message, required, tag = "1")]
    pub key: KeyV1,
    /// Why loading fails, in words.
    #[prost(string, tag = "2")]
    pub problem: String,
}

impl ReplicaReportV1 {
    pub fn role(&self) -> Role {
        let known = [Role::Leader, Role::Follower, Role::Candidate, Role::Learner, Role::Stopped];
        known.into_iter().find(|role| role.name() == self.role_name).unwrap_or(Role::Unknown)
    }

    /// Whether it leads, and a majority follows it.
    pub fn is_followed(&self) -> bool {
        self.role() == Role::Leader && !self.alone
    }

    /// Whether both this report, the leader's, and `replica`'s own show that `replica` is in sync
    /// (`ballast_volume::raft::in_sync`). Neither is enough alone: a sleeping leader does not
    /// notice a lost node, and a replica does not know what it lacks.
    pub fn says_in_sync(&self, replica: &Self) -> bool {
        // A learner does not count, even while it is being promoted: losing another member now
        // might leave no majority.
        let votes = self.voters.contains(&replica.replica);
        if replica.suspect || replica.term != self.term || !votes {
            return false;
        }
        // The replica may have restarted with a shorter log since it last replied to the leader.
        if self.asleep && replica.last_index < self.last_index {
            return false;
        }
        self.caught_up.contains(&replica.replica)
    }
}

#[derive(Clone, Copy, PartialEq, Message)]
pub struct RewriteReportV1 {
    /// The snapshot revision that asked for it.
    #[prost(uint64, tag = "1")]
    pub number: u64,
    /// The share of the ranges that may need work, and are done.
    #[prost(uint32, tag = "2")]
    pub percent: u32,
    /// Bytes that this leader has written.
    #[prost(uint64, tag = "3")]
    pub written_bytes: u64,
    /// Where the first block is that no replica could read, in bytes.
    #[prost(uint64, optional, tag = "4")]
    pub damaged_offset: Option<u64>,
    /// A pool has no space for its writes.
    #[prost(bool, tag = "5")]
    pub waits_for_space: bool,
}

#[derive(Clone, Copy, PartialEq, Message)]
pub struct RebuildV1 {
    #[prost(uint64, tag = "1")]
    pub replica: u64,
    /// Payload that it has pulled.
    #[prost(uint64, tag = "2")]
    pub done_bytes: u64,
    /// Payload that it has yet to pull: an estimate.
    #[prost(uint64, tag = "3")]
    pub left_bytes: u64,
    #[prost(uint64, tag = "4")]
    pub bytes_per_second: u64,
}

/// A resync that gets nowhere.
#[derive(Clone, PartialEq, Message)]
pub struct StallV1 {
    #[prost(uint64, tag = "1")]
    pub replica: u64,
    /// Seconds since an attempt got further than all before it.
    #[prost(uint64, tag = "2")]
    pub seconds: u64,
    /// The attempts that have failed in that time.
    #[prost(uint32, tag = "3")]
    pub failures: u32,
    /// Why the last one failed; empty if none has.
    #[prost(string, tag = "4")]
    pub last_error: String,
}

/// What a node knows of itself.
#[derive(Clone, PartialEq, Message)]
pub struct NodeReportV1 {
    #[prost(message, repeated, tag = "1")]
    pub replicas: Vec<ReplicaReportV1>,
    /// Pool size in bytes.
    #[prost(uint64, tag = "2")]
    pub pool_total: u64,
    /// Pool bytes used.
    #[prost(uint64, tag = "3")]
    pub pool_used: u64,
    /// Pool bytes free.
    #[prost(uint64, tag = "4")]
    pub pool_free: u64,
    /// Why the pool stopped; empty = it runs.
    #[prost(string, tag = "5")]
    pub pool_failure: String,
    /// The nodes that this one has a link to.
    #[prost(uint32, repeated, tag = "6")]
    pub links: Vec<u32>,
    /// The pool's disk or file.
    #[prost(string, tag = "7")]
    pub pool_path: String,
    /// The pool is a file in memory, and is gone after the machine's next start.
    #[prost(bool, tag = "40")]
    pub pool_in_memory: bool,
    /// Bytes that the pool gains at its next start, because its disk has grown.
    #[prost(uint64, tag = "41")]
    pub pool_unused: u64,
    #[prost(string, tag = "8")]
    pub version: String,
    /// Its wall clock, in milliseconds since 1970.
    #[prost(uint64, tag = "9")]
    pub wall_ms: u64,
    /// For each reachable peer whose handshake fails, the reason.
    #[prost(btree_map = "uint32, string", tag = "10")]
    pub refusals: std::collections::BTreeMap<u32, String>,
    /// Why the cluster group does not accept this start.
    #[prost(string, tag = "11")]
    pub not_accepted: String,
    /// Of shard 0: where the node listens for NBD clients.
    #[prost(string, repeated, tag = "12")]
    pub nbd_addresses: Vec<String>,
    /// In a report without volumes: how many are led here, and followed by a majority.
    #[prost(uint64, optional, tag = "13")]
    pub leaders: Option<u64>,
    /// Of shard 0: where the node listens for NVMe/TCP hosts; empty if it does not.
    #[prost(string, tag = "14")]
    pub nvme_address: String,
    /// Of shard 0: where the node listens for gRPC; empty if it does not, and in release 0.2.0.
    #[prost(string, tag = "90")]
    pub grpc_address: String,
    /// What it has seen over time.
    #[prost(message, optional, tag = "42")]
    pub watch: Option<WatchV1>,
    /// How long a write to the pool's log typically took in the last minute, if there were enough.
    #[prost(uint64, optional, tag = "43")]
    pub write_micros: Option<u64>,
    /// The disk is larger than its pool can grow.
    #[prost(bool, tag = "44")]
    pub pool_outgrown: bool,
    /// Of shard 0: its pool does not open, and the figures are those of its stand-in.
    #[prost(bool, tag = "45")]
    pub is_stand_in: bool,
    /// It meets nodes of another cluster that has the same id.
    #[prost(bool, tag = "46")]
    pub meets_other_cluster: bool,
    /// Of shard 0, in a report on all volumes.
    #[prost(message, optional, tag = "47")]
    pub security: Option<SecurityV1>,
    /// Unless the report is on one volume: the node's wrapping keys. In release 0.2.0, only shard 0
    /// reports them.
    #[prost(message, repeated, tag = "48")]
    pub keys: Vec<KeyV1>,
    /// With them: why files gave no key.
    #[prost(string, repeated, tag = "49")]
    pub key_problems: Vec<String>,
    /// With them: the keys that a restart would lose. Their files are not in `key_problems`.
    /// Release 0.2.0 neither sends nor reads the field.
    #[prost(message, repeated, tag = "84")]
    pub keys_only_in_memory: Vec<KeyInMemoryV1>,
    /// Of shard 0, in a report on all volumes: the time zones of schedules that its machine lacks.
    #[prost(string, repeated, tag = "60")]
    pub zones_missing: Vec<String>,
    /// Its replicas that wait for absent nodes. They may be missing from `replicas`.
    #[prost(message, repeated, tag = "61")]
    pub doubts: Vec<DoubtV1>,
    /// An operation has been waiting for the pool's disk for several seconds.
    #[prost(bool, tag = "62")]
    pub disk_stalls: bool,
    /// Why the pool fails to create replicas, by their ids.
    #[prost(btree_map = "uint64, string", tag = "63")]
    pub not_created: std::collections::BTreeMap<u64, String>,
    /// Present while the pool erases plain data.
    #[prost(message, optional, tag = "70")]
    pub erasure: Option<ErasureV1>,
    /// In a report on all volumes: the wrapping keys that the bases of its clones need, and the
    /// blocks of unfinished resyncs.
    #[prost(message, repeated, tag = "80")]
    pub kept_keys: Vec<KeptKeyV1>,
    /// In a report on all volumes: the clones that the cluster no longer lists on this pool, and
    /// that keep a deleted snapshot there. Their names, by replica id.
    #[prost(btree_map = "uint64, string", tag = "81")]
    pub stray_clones: std::collections::BTreeMap<u64, String>,
    /// The groups whose replicas here do not run, because loading their maps gives an I/O error.
    #[prost(uint64, repeated, tag = "82")]
    pub unloaded: Vec<u64>,
    /// The recovered groups whose replicas here do not campaign, each with the surviving node that
    /// may have later data and does not answer.
    #[prost(btree_map = "uint64, uint32", tag = "83")]
    pub awaited_survivors: std::collections::BTreeMap<u64, u32>,
}

#[derive(Clone, PartialEq, Message)]
pub struct ErasureV1 {
    /// Bytes of the pool that are not overwritten yet.
    #[prost(uint64, tag = "1")]
    pub left_bytes: u64,
    /// What keeps it from going on, in words; empty if nothing does.
    #[prost(string, tag = "2")]
    pub obstacle: String,
}

/// A replica whose last write is damaged, and may have been acknowledged.
#[derive(Clone, PartialEq, Message)]
pub struct DoubtV1 {
    #[prost(uint64, tag = "1")]
    pub group_id: u64,
    /// The nodes that could tell, and do not answer.
    #[prost(uint32, repeated, tag = "2")]
    pub absent: Vec<u32>,
}

/// A node's certificate, and who is connected to it.
#[derive(Clone, PartialEq, Message)]
pub struct SecurityV1 {
    /// Of the certificate in use, if it has one.
    #[prost(message, optional, tag = "1")]
    pub certificate: Option<DatesV1>,
    /// Why its files are not in use; empty if they are.
    #[prost(string, tag = "2")]
    pub problem: String,
    /// Its file requires TLS for all traffic.
    #[prost(bool, tag = "3")]
    pub requires: bool,
    /// The networks whose hosts need no TLS.
    #[prost(string, repeated, tag = "4")]
    pub plain_hosts: Vec<String>,
    /// What requiring TLS would close, by the name of its traffic.
    #[prost(btree_map = "string, message", tag = "5")]
    pub plain: std::collections::BTreeMap<String, PlainV1>,
    /// The last second of certificates that should be renewed, by identity: its own, and some of
    /// its callers'.
    #[prost(btree_map = "string, uint64", tag = "6")]
    pub due: std::collections::BTreeMap<String, u64>,
    /// Its file lets NVMe hosts in by their secrets, without TLS.
    #[prost(bool, tag = "7")]
    pub takes_secrets: bool,
    /// Absent in release 0.2.0.
    #[prost(message, optional, tag = "8")]
    pub exposure: Option<ExposureV1>,
    /// The fingerprints of the CAs that it trusts, in the order of its file. Release 0.2.0 has
    /// neither this field nor the following ones.
    #[prost(string, repeated, tag = "9")]
    pub trusted: Vec<String>,
    /// The CA of its certificate.
    #[prost(string, tag = "10")]
    pub issuer: String,
    /// The CA whose key it has; empty if it has none.
    #[prost(string, tag = "11")]
    pub signer: String,
    /// The first second of the certificate in its files, if it waits for that second.
    #[prost(uint64, optional, tag = "12")]
    pub next_begins: Option<u64>,
}

/// What a node's configuration leaves within the reach of other machines.
#[derive(Clone, PartialEq, Message)]
pub struct ExposureV1 {
    /// The names of the traffic for which it listens on an address other than loopback.
    #[prost(string, repeated, tag = "1")]
    pub reachable: Vec<String>,
    /// Its file has `insecure = true` or `require = false`.
    #[prost(bool, tag = "2")]
    pub allows_plain: bool,
}

/// A certificate's dates, in seconds since 1970.
#[derive(Clone, Copy, PartialEq, Message)]
pub struct DatesV1 {
    /// Its first second.
    #[prost(uint64, tag = "1")]
    pub issued: u64,
    /// Its last.
    #[prost(uint64, tag = "2")]
    pub expires: u64,
}

/// A node's plain connections of one kind.
#[derive(Clone, PartialEq, Message)]
pub struct PlainV1 {
    #[prost(uint32, tag = "1")]
    pub connections: u32,
    /// Some of the other ends' IP addresses.
    #[prost(string, repeated, tag = "2")]
    pub from: Vec<String>,
}

/// What a shard has seen over time. The planner has no memory of its own.
#[derive(Clone, PartialEq, Message)]
pub struct WatchV1 {
    /// The shards that it keeps links to and misses, by [`ballast_block::NodeShard::number`],
    /// and for how many seconds.
    #[prost(btree_map = "uint64, uint64", tag = "1")]
    pub silent_seconds: std::collections::BTreeMap<u64, u64>,
    /// Seconds since its start, or since a node was added, removed or labelled anew.
    #[prost(uint64, tag = "2")]
    pub settled_seconds: u64,
    /// Its last plan had moves that balance space.
    #[prost(bool, tag = "3")]
    pub is_balancing: bool,
}

/// An attachment that may write.
#[derive(Clone, Copy, PartialEq, Message)]
pub struct WriterV1 {
    /// The node that serves it.
    #[prost(uint32, tag = "1")]
    pub node: u32,
    /// The lease that it was made under; 0 = none.
    #[prost(uint64, tag = "2")]
    pub epoch: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leader_and_replica_must_both_say_that_it_is_in_sync() {
        let leader = ReplicaReportV1 {
            replica: 1,
            term: 7,
            last_index: 9_000,
            matched: [(2, 8_999), (3, 8_999), (4, 8_999)].into(),
            voters: vec![1, 2, 3],
            caught_up: vec![1, 2, 4],
            reports_caught_up: true,
            ..ReplicaReportV1::default()
        };
        let of = |replica| ReplicaReportV1 {
            replica,
            term: 7,
            applied_index: 8_999,
            ..ReplicaReportV1::default()
        };
        assert!(leader.says_in_sync(&leader) && leader.says_in_sync(&of(2)));
        assert!(!leader.says_in_sync(&of(3)), "near is not enough");
        assert!(!leader.says_in_sync(&of(4)), "it does not vote");
        assert!(!leader.says_in_sync(&ReplicaReportV1 { suspect: true, ..of(2) }));
        assert!(!leader.says_in_sync(&ReplicaReportV1 { term: 6, ..of(2) }));
        let asleep = ReplicaReportV1 { asleep: true, ..leader.clone() };
        assert!(asleep.says_in_sync(&ReplicaReportV1 { last_index: 9_000, ..of(2) }));
        assert!(!asleep.says_in_sync(&ReplicaReportV1 { last_index: 8_999, ..of(2) }));
    }

    #[test]
    fn roles_keep_their_names_on_the_wire() {
        let role = |name: &str| {
            let bytes = [&[0x1a, name.len() as u8], name.as_bytes()].concat();
            ReplicaReportV1::decode(&*bytes).unwrap().role()
        };
        assert_eq!(role("leader"), Role::Leader);
        assert_eq!(role("follower"), Role::Follower);
        assert_eq!(role("candidate"), Role::Candidate);
        assert_eq!(role("learner"), Role::Learner);
        assert_eq!(role("stopped"), Role::Stopped);
        assert_eq!(role("witness"), Role::Unknown);
    }
}
