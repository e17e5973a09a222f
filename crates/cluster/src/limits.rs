//! This crate's memory budgets, and the limits that several of its files share (guarantee
//! **bounded**).

/// Snapshots of one volume, hidden ones and deleted bases included. A resync's offer lists them
/// all, and a look-up in the oldest may read a record of each.
pub const VOLUME_SNAPSHOTS_MAX: usize = 1024;

/// Use of a pool, in percent of its capacity, from which its volumes get no new snapshot. After
/// one, an overwrite takes new space, and on a full pool it would have to wait.
pub const SNAPSHOT_POOL_PERCENT_MAX: u64 = 85;

/// Use of a pool, in percent of its capacity, that a rollback or a flatten may lead to. The rest
/// covers the error of a pool's report, so that one that is accepted does not wait for space.
pub const REWRITE_POOL_PERCENT_MAX: u64 = 98;

/// Use of a pool, in percent of its capacity, that a replica may lead to which moves there. A move
/// must not keep the pool's other volumes from taking snapshots.
pub const MOVE_POOL_PERCENT_MAX: u64 = SNAPSHOT_POOL_PERCENT_MAX;

/// Pools that a pool shares volumes with, before placement avoids new ones. That bounds its links.
/// And when 3 of 100 nodes die at once, few volumes have all their replicas on exactly those.
pub const POOL_PARTNERS_MAX: usize = 12;

/// The most that [`ballast_block::limits::CLUSTER_STATE_BYTES_MAX`] rises to, in bytes. Each
/// checkpoint of a node's first pool writes the whole state.
pub const LARGE_STATE_BYTES_MAX: usize = 32 << 20;

/// Up to there, the state may take this fraction of the smallest first pool: two checkpoints then
/// fit half of the space that a pool keeps free for them.
pub const STATE_OF_POOL_ONE_IN: u64 = 128;

/// Nodes of a cluster. Each has links to all others, and a member that the cluster group's leader
/// sends to.
pub const CLUSTER_NODES_MAX: usize = 100;

/// Nodes whose ids differ by a multiple of this would give out the same NVMe controller ids.
pub const NODE_ID_PERIOD: u32 = 1000;

/// Concurrent leases of one volume, for hosts that write a shared raw block volume.
/// More than any shared-disk file system supports; each is fenced by an entry in the volume's log.
pub const LEASES_PER_VOLUME_MAX: usize = 64;

/// Concurrent leases for readers of a volume or snapshot. Each change of
/// one logs all of them, in about a block.
pub const READERS_MAX: usize = 256;

/// Length of what is kept of a volume's claim, in bytes: three names at their longest, and mount
/// options.
pub const CLAIM_BYTES_MAX: usize = 1024;

/// Length of the reason of a forced lease, in bytes: a sentence or two.
pub const LEASE_REASON_BYTES_MAX: usize = 256;

/// Length of a node's name, in bytes: a DNS subdomain, as Kubernetes nodes have.
pub const NODE_NAME_BYTES_MAX: usize = 253;

/// Labels of one node: what topology needs and some more; the whole cluster state stays small.
pub const NODE_LABELS_MAX: usize = 64;

/// Length of a label's key and of its value, in bytes: a Kubernetes label key has at most 317.
pub const LABEL_BYTES_MAX: usize = 317;

/// Pools that one node can ever have registered, lost ones included: the state stays small.
pub const NODE_POOLS_MAX: usize = 64;

/// Events that the state keeps. At their longest they take less than half of what a peer frame has
/// beyond [`ballast_block::limits::CLUSTER_STATE_BYTES_MAX`].
pub const EVENTS_MAX: usize = 1000;

/// Length of an event's text, in bytes: a sentence with a reason. The rest is cut off.
pub const EVENT_TEXT_BYTES_MAX: usize = 320;

/// Length of an event's author and of a muted code, in bytes: an address and a program's name.
pub const NOTICE_NAME_BYTES_MAX: usize = 96;

/// Revoked identities, with the names of removed nodes. Each change of the state compares them.
pub const REVOCATIONS_MAX: usize = 1000;

/// Dropped CAs, which are never forgotten: a new CA every week for twenty years.
pub const DISTRUSTED_CAS_MAX: usize = 1000;

/// Recorded uses of join tokens. A token that has lost its record to newer ones is refused.
pub const TOKEN_USES_MAX: usize = 1000;

/// The bytes of small moves that the planner has in flight into a pool, and out of it. A large move
/// runs alone, and repairs may take twice as much.
pub const POOL_MOVE_BYTES_MAX: u64 = 256 << 20;

/// A move counts as at least this many bytes, which bounds the number of moves in flight.
pub const MOVE_BYTES_MIN: u64 = 4 << 20;

/// A move is small below this many bytes: its steps take longer than its copy.
pub const SMALL_MOVE_BYTES: u64 = 64 << 20;

/// A disk is never slow while its writes take at most this many microseconds: two turns of a
/// rotating disk.
pub const SLOW_WRITE_MICROS: u64 = 20_000;

/// Repositories that the cluster knows. A volume's record may have a series in each.
pub const REPOSITORIES_MAX: usize = 16;

/// Open jobs of one series. Each backup among them holds a snapshot.
pub const SERIES_JOBS_MAX: usize = 16;

/// Length of a job's problem and of its note, in bytes: a store's error with a remedy.
pub const JOB_TEXT_BYTES_MAX: usize = 480;

/// Use of a pool, in percent of its capacity, at which jobs give up their snapshots. It is above
/// [`SNAPSHOT_POOL_PERCENT_MAX`] because those soon go, and a full pool is when a backup matters.
pub const JOB_POOL_PERCENT_MAX: u64 = 90;

/// Use of a pool, in percent of its capacity, up to which jobs write to volumes. The pool's other
/// volumes can still be backed up, and a restore that was admitted has a margin.
pub const FILL_POOL_PERCENT_MAX: u64 = 88;

/// Blocks in one read or write of a worker: 2 MiB, which a node holds for each call.
pub const JOB_CALL_BLOCKS_MAX: u64 = 512;

/// Blocks that one write of a worker trims: 1 GiB, which a node does well within a call's time.
pub const JOB_CALL_TRIM_BLOCKS_MAX: u64 = 1 << 18;

/// Runs in one write of a worker: as many trims as writes.
pub const JOB_CALL_RUNS_MAX: usize = 2 * JOB_CALL_BLOCKS_MAX as usize;

/// Age of a standby's data, in seconds, from which it is behind unless its user says otherwise. A
/// nightly backup has two hours to arrive.
pub const STANDBY_AGE_SECONDS_DEFAULT: u64 = 26 * 3600;

/// Schedules of a cluster. Each change of the state compares them.
pub const SCHEDULES_MAX: usize = 256;

/// Schedules that one volume names.
pub const VOLUME_SCHEDULES_MAX: usize = 8;

/// Length of a schedule's name, in bytes. A snapshot's name has it, a volume's and a time.
pub const SCHEDULE_NAME_BYTES_MAX: usize = 24;

/// Length of a schedule's times, in bytes: a list of every minute fits.
pub const CRON_BYTES_MAX: usize = 256;

/// Backups of a volume that one schedule keeps. A series has 5,000, with those deleted lately.
pub const KEEP_MAX: u32 = 3000;

/// Snapshots of a volume that one schedule keeps: half of [`VOLUME_SNAPSHOTS_MAX`].
pub const SCHEDULED_SNAPSHOTS_MAX: u32 = 512;

/// Volumes in a group of snapshots. All their leaders must cut within one hold.
pub const GROUP_VOLUMES_MAX: usize = 32;
