//! This node's metrics. `docs/reference/metrics.md` describes them for users.
//!
//! Gauges and most counters are sampled on request ([`Admin::collect_metrics`]), so the write path
//! pays only for its histograms. Never decides anything.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use ballast_block::{GroupId, NodeId, ReplicaId};
use ballast_cluster::backups::{orphans, schedules, standby};
use ballast_cluster::domains::{Domain, Layout};
use ballast_cluster::pools::Condition;
use ballast_cluster::volumes::handle;
use ballast_raft_store::replica::Health;
use ballast_volume::raft::Group;
use ballast_volume::volume_group::VolumeGroup;
use metrics::{counter, describe_counter, describe_gauge, describe_histogram, gauge};
use openraft::async_runtime::WatchReceiver;

use super::Admin;
use crate::groups::Cover;
use crate::hosts::KINDS;
use crate::peers::links::Lane;
use crate::repair::Finding;

/// The label of the cluster group, which replicates no volume.
const CLUSTER_GROUP: &str = "(cluster group)";

/// Snapshots of a pool that get a series of their own: a cluster may have tens of thousands.
const SNAPSHOT_SERIES_MAX: usize = 20;

const HISTOGRAMS: [(&str, &str); 2] = [
    ("ballast_command_seconds", "Latency of host commands, on the serving node."),
    ("ballast_stage_seconds", "Time spent in each stage of a write or read, mostly on the leader."),
];

const COUNTERS: [(&str, &str); 30] = [
    ("ballast_volume_commands_total", "Host commands completed by this node."),
    ("ballast_volume_bytes_total", "Bytes in successful host commands."),
    ("ballast_volume_errors_total", "Host commands that failed."),
    ("ballast_replica_reads_total", "Reads that this node's replica has answered, for any node."),
    ("ballast_resync_received_bytes_total", "Resync data received from peers."),
    ("ballast_resync_sent_bytes_total", "Resync data sent to peers."),
    ("ballast_resyncs_total", "Resyncs that were installed here."),
    ("ballast_log_written_bytes_total", "Bytes written for log entries, including headers."),
    ("ballast_log_writes_total", "Disk writes that carried log entries."),
    ("ballast_read_memory_bytes_total", "Bytes of host reads served from memory."),
    ("ballast_read_disk_bytes_total", "Bytes of host reads served from the disk."),
    ("ballast_read_ahead_bytes_total", "Bytes read from the disk by read-ahead."),
    ("ballast_pool_prewritten_bytes_total", "Zeroes written to the pool file ahead of its use."),
    ("ballast_buffers_allocated_total", "I/O buffers allocated because none was idle."),
    ("ballast_map_written_bytes_total", "Bytes written for extent map pages."),
    ("ballast_cleaner_moved_bytes_total", "Bytes moved by the cleaner."),
    ("ballast_cleaner_segments_total", "Segments that the cleaner emptied."),
    ("ballast_checkpoints_total", "Checkpoints made."),
    ("ballast_damaged_blocks_total", "Blocks on this disk whose checksum failed."),
    ("ballast_damaged_pages_total", "Unreadable map pages, whose blocks a peer restores."),
    (
        "ballast_damaged_headers_total",
        "Headers of batches and segments found damaged at the start.",
    ),
    ("ballast_damaged_superblocks_total", "Superblocks found damaged at the start."),
    ("ballast_damaged_votes_total", "Vote slots found damaged at the start."),
    ("ballast_repaired_blocks_total", "Damaged blocks that were repaired from a peer."),
    ("ballast_scrub_read_bytes_total", "Bytes read by all scrubs."),
    ("ballast_scrub_compared_blocks_total", "Blocks that were compared with another replica's."),
    ("ballast_scrub_damaged_total", "Blocks, map pages and log entries that scrubs found damaged."),
    (
        "ballast_nvme_paths_timed_out_total",
        "NVMe paths ended because the host timed out or this node was partitioned.",
    ),
    ("ballast_pool_boots_total", "Times the pool has been opened since it was formatted."),
    (
        "ballast_cluster_changes_total",
        "Changes of the cluster state applied on this node, in total.",
    ),
];

const GAUGES: [(&str, &str); 74] = [
    ("ballast_domain_dependent_volumes", "Volumes that stop if this zone or rack fails."),
    ("ballast_domain_holds_quorum", "The cluster group stops if this zone or rack fails."),
    (
        "ballast_survivor_awaited",
        "A recovered replica waits for the named node, which may have later data.",
    ),
    ("ballast_map_unreadable", "A replica waits for a page of its map that gives an I/O error."),
    (
        "ballast_write_in_doubt",
        "A replica with a damaged last write waits for the named node, which is unreachable.",
    ),
    ("ballast_volume_size_bytes", "The size that hosts see."),
    ("ballast_volume_used_bytes", "Bytes written and not trimmed, in this node's replica."),
    (
        "ballast_volume_replicas_not_in_sync",
        "On the leader: replicas that are missing, behind, or without their key.",
    ),
    ("ballast_pool_trash_bytes", "Bytes used by this pool's replicas of volumes in the trash."),
    ("ballast_volume_snapshots", "The volume's snapshots, without deleted ones."),
    ("ballast_volume_snapshot_bytes", "Bytes that only snapshots need, in this node's replica."),
    ("ballast_volume_shared_bytes", "Bytes written to a clone's source before it was cloned."),
    (
        "ballast_snapshot_held_bytes",
        "Bytes needed by this snapshot and no newer one; largest snapshots only.",
    ),
    ("ballast_pool_snapshot_bytes", "Bytes that only snapshots need, for all volumes."),
    ("ballast_raft_base_missing", "Whether this clone's replica waits for its source's replica."),
    ("ballast_rebuild_done_bytes", "On the leader: bytes that the resyncing peer has copied."),
    ("ballast_rebuild_left_bytes", "On the leader: estimated bytes that the peer has yet to copy."),
    (
        "ballast_nbd_request_memory_bytes",
        "Memory held by client requests, beyond each connection's own allowance.",
    ),
    ("ballast_nbd_request_memory_waiting", "Connections that wait for memory for a request."),
    ("ballast_nvme_connections", "Connections of NVMe hosts: two for each path."),
    ("ballast_nvme_open_paths", "NVMe paths through this node that may carry I/O."),
    ("ballast_nvme_standby_paths", "NVMe paths through this node that wait to take over."),
    ("ballast_recovery_seconds", "How long the last start took to open the pool."),
    ("ballast_peer_queue_bytes", "Bytes queued for sending to the peer."),
    ("ballast_node_ready", "Whether the cluster has accepted this start of the node."),
    ("ballast_pool_refused", "Whether the cluster refuses the pool, which is then out of service."),
    ("ballast_pool_failed", "Whether the pool has stopped or could not be opened."),
    ("ballast_pool_disk_slow", "Whether the pool's disk is marked as slow."),
    ("ballast_pool_disk_failing", "Whether the pool's disk is marked as failing."),
    ("ballast_pool_size_bytes", "Total size of the pool's segments."),
    ("ballast_pool_capacity_bytes", "The limit on live data and extent maps in the pool."),
    ("ballast_pool_used_bytes", "Capacity in use."),
    ("ballast_pool_live_bytes", "Bytes of live data; an upper bound under load."),
    ("ballast_pool_free_bytes", "Unused capacity."),
    ("ballast_pool_writable", "Whether the pool accepts writes: not full, and with credit left."),
    ("ballast_pool_credit_bytes", "Bytes that can be appended before segments must be freed."),
    ("ballast_pool_full", "Whether the pool is at capacity, so writes that add blocks wait."),
    (
        "ballast_writes_held",
        "On the leader: writes that wait because a pool has no space for their volume.",
    ),
    ("ballast_pool_meta_segments", "Segments of map pages."),
    ("ballast_retention_limit_bytes", "The limit on the log retained for lagging followers."),
    ("ballast_pool_segments", "Segments of the pool."),
    ("ballast_pool_free_segments", "Free segments of the pool."),
    ("ballast_checkpoint_log_bytes", "Bytes of log that a restart would replay."),
    ("ballast_retained_bytes", "Log kept on disk for followers that lag, all volumes."),
    ("ballast_log_cache_bytes", "Payload of recent log entries in memory."),
    ("ballast_read_cache_bytes", "Memory that holds blocks which hosts have read."),
    ("ballast_replicas_awake", "Replicas of volumes whose heartbeats and timers run."),
    ("ballast_map_delta_bytes", "Bytes of unmerged extent map changes in memory."),
    ("ballast_suspect_replicas", "Replicas that may have lost acknowledged entries."),
    ("ballast_recovery_replayed_records", "Records replayed by the last start."),
    ("ballast_recovery_replayed_bytes", "Log read by the last start."),
    ("ballast_recovery_damaged_entries", "Log entries with a damaged payload, at the last start."),
    ("ballast_damaged_entries", "Log entries known to be damaged here and not repaired yet."),
    ("ballast_recovery_torn_tail", "Whether the last start found an incomplete last write."),
    ("ballast_scrub_period_seconds", "The period in which the whole pool is scrubbed; 0 = never."),
    (
        "ballast_scrub_unread_seconds",
        "Time since the last complete scrub, or since the first one began.",
    ),
    ("ballast_scrub_last_timestamp_seconds", "Unix time of the last complete scrub."),
    ("ballast_scrub_last_damaged", "Damage found by the last complete scrub."),
    ("ballast_scrub_unmended_blocks", "Damaged blocks that could not be repaired from any peer."),
    ("ballast_raft_differing_blocks", "Blocks whose content differs on another replica."),
    ("ballast_peer_link_up", "Whether there is a link to the peer."),
    ("ballast_peer_maintenance", "Whether the peer is in maintenance."),
    ("ballast_node_info", "Always 1; a label has the name by which peers know this node."),
    ("ballast_attachments", "Clients of this node that may write."),
    ("ballast_replicas", "Replicas of volumes that run on this node."),
    ("ballast_raft_leader", "Whether this node's replica leads, and a majority follows it."),
    ("ballast_raft_term", "Raft's term."),
    ("ballast_raft_last_log_index", "The last entry in this replica's log."),
    ("ballast_raft_applied_index", "The last entry that this replica applied."),
    ("ballast_raft_suspect", "Whether this replica may have lost acknowledged entries."),
    (
        "ballast_raft_cramped",
        "Whether this replica's pool has no space for the replica to catch up.",
    ),
    ("ballast_raft_mixed", "Whether a resync replaces this replica's blocks in place."),
    ("ballast_raft_retained_bytes", "Log of this replica kept on disk."),
    (
        "ballast_raft_follower_lag_entries",
        "On the leader: entries that the replica on the peer is not known to have.",
    ),
];

const BACKUP_GAUGES: [(&str, &str); 8] = [
    ("ballast_backups_overdue", "Volumes that lack a backup which a schedule should have made."),
    ("ballast_backups_damaged", "Backups of this cluster's volumes that may be incomplete."),
    ("ballast_restore_tests_failed", "Volumes whose last restore test has failed."),
    ("ballast_schedules_failing", "Schedules whose last run missed a volume."),
    ("ballast_backup_jobs", "Backup, restore and other jobs that have not ended."),
    ("ballast_standbys_behind", "Standbys whose data is too old, or that cannot apply a backup."),
    ("ballast_series_taken_over", "Volumes whose backups stop because a standby was promoted."),
    ("ballast_takeovers_waiting", "Volumes that were promoted by force, and have no backup since."),
];

/// Registers each metric's help text. Call once per process, after installing the recorder.
pub fn describe_metrics() {
    for (name, text) in COUNTERS {
        describe_counter!(name, text);
    }
    for (name, text) in GAUGES.into_iter().chain(BACKUP_GAUGES) {
        describe_gauge!(name, text);
    }
    for (name, text) in HISTOGRAMS {
        describe_histogram!(name, text);
    }
}

impl Admin {
    /// `without_key` has the replicas that lacked their key at the last status. A leader does not
    /// learn that from its followers.
    pub fn collect_metrics(&self, without_key: &BTreeSet<ReplicaId>) {
        gauge!("ballast_node_ready").set(f64::from(self.is_ready()));
        pool(self);
        scrubs(self);
        recovery(self);
        clients(self);
        peers(self);
        volumes(self);
        let damaged = |group: &Group| group.replica().damaged_entries().len();
        let damaged: usize = self.groups.all().iter().map(damaged).sum();
        gauge!("ballast_damaged_entries").set(damaged as f64);
        gauge!("ballast_attachments").set(self.groups.attachments.count() as f64);
        if let Some(member) = self.cluster.group() {
            counter!("ballast_cluster_changes_total").absolute(self.cluster.state().revision());
            group(self, CLUSTER_GROUP, member);
            backups(self);
            failure_domains(self);
        }
        let volume_groups = self.groups.volume_groups();
        gauge!("ballast_replicas").set(volume_groups.len() as f64);
        snapshots(self, &volume_groups);
        trash(self, &volume_groups);
        for member in volume_groups {
            let id = member.group_id();
            let volume = volume_name(self, id);
            group(self, &volume, member.group());
            space(self, &volume, &member);
            service(self, &volume, &member, without_key);
        }
    }
}

/// Sets what depends on each zone and rack. A cluster without several of them gets no series.
fn failure_domains(admin: &Admin) {
    let state = admin.cluster.state();
    let layout = Layout::of(&state);
    let mut dependent: BTreeMap<Domain<'_>, u32> =
        layout.separate().map(|domain| (domain, 0)).collect();
    let volumes = state.volumes().filter(|volume| volume.is_live());
    for risk in volumes.flat_map(|volume| layout.risks_of_volume(volume)) {
        *dependent.entry(risk.domain).or_default() += 1;
    }
    let of_voters = layout.risks_of_voters();
    for (domain, volumes) in dependent {
        let rack = domain.rack.unwrap_or_default();
        let labels = [("zone", domain.zone.to_owned()), ("rack", rack.to_owned())];
        let holds_quorum = of_voters.iter().any(|risk| risk.domain == domain);
        gauge!("ballast_domain_dependent_volumes", &labels).set(volumes);
        gauge!("ballast_domain_holds_quorum", &labels).set(f64::from(holds_quorum));
    }
}

fn volume_name(admin: &Admin, group_id: GroupId) -> String {
    let state = admin.cluster.state();
    state.volume_of_group(group_id).map_or_else(|| group_id.to_string(), handle)
}

/// Sets what snapshots hold and clones share. Volumes that have neither get no series.
fn snapshots(admin: &Admin, members: &[VolumeGroup]) {
    let state = admin.cluster.state();
    let (mut held, mut total) = (Vec::new(), 0);
    for replica in members.iter().map(|member| member.replica()) {
        let Some(volume) = state.volume_of_group(replica.group_id()) else { continue };
        let labels = [("volume", volume_name(admin, volume.part.group_id))];
        if let Some((_, base)) = volume.base().and_then(|base| state.snapshot(base.snapshot)) {
            gauge!("ballast_volume_shared_bytes", &labels).set(base.data_bytes as f64);
            gauge!("ballast_raft_base_missing", &labels).set(f64::from(!replica.has_base()));
        }
        let history_bytes = replica.history_bytes();
        total += history_bytes;
        if history_bytes > 0 || !volume.snapshots.is_empty() {
            let listed = volume.snapshots.iter().filter(|snapshot| snapshot.is_listed()).count();
            gauge!("ballast_volume_snapshots", &labels).set(listed as f64);
            gauge!("ballast_volume_snapshot_bytes", &labels).set(history_bytes as f64);
            held.extend(replica.snapshot_bytes().into_iter().filter(|(_, bytes)| *bytes > 0));
        }
    }
    gauge!("ballast_pool_snapshot_bytes").set(total as f64);
    held.sort_unstable_by_key(|&(id, bytes)| (Reverse(bytes), id));
    for (id, bytes) in held.into_iter().take(SNAPSHOT_SERIES_MAX) {
        let Some((volume, snapshot)) = state.snapshot(id) else { continue };
        let name = if snapshot.is_listed() { snapshot.name.clone() } else { id.to_string() };
        let labels = [("volume", volume_name(admin, volume.part.group_id)), ("snapshot", name)];
        gauge!("ballast_snapshot_held_bytes", &labels).set(bytes as f64);
    }
}

fn trash(admin: &Admin, members: &[VolumeGroup]) {
    let state = admin.cluster.state();
    let replicas = members.iter().map(|member| member.replica());
    let kept = replicas.filter(|replica| {
        state.volume_of_group(replica.group_id()).is_some_and(|volume| volume.trashed.is_some())
    });
    gauge!("ballast_pool_trash_bytes")
        .set(kept.map(|replica| replica.used_bytes()).sum::<u64>() as f64);
}

/// Sets a replica's share of the reads, and on the leader how many replicas are lacking.
fn service(admin: &Admin, volume: &str, member: &VolumeGroup, without_key: &BTreeSet<ReplicaId>) {
    let (state, group) = (admin.cluster.state(), member.group());
    let labels = [("volume", volume.to_owned())];
    if let reads @ 1.. = member.reads_answered() {
        counter!("ballast_replica_reads_total", &labels).absolute(reads);
    }
    let led = state.volume_of_group(group.id());
    let Some(led) = led.filter(|_| admin.groups.is_followed(group)) else { return };
    let able = group.caught_up().into_iter().filter(|id| !without_key.contains(id));
    // A group that sleeps does not notice that a node has gone.
    let there = able.filter_map(|id| state.replica(id));
    let in_sync = there.filter(|replica| admin.is_linked(replica.node)).count() as u32;
    gauge!("ballast_volume_replicas_not_in_sync", &labels)
        .set(led.replica_count.saturating_sub(in_sync));
}

fn peer_name(admin: &Admin, node: NodeId) -> String {
    admin.members().get(node).map_or_else(|| node.to_string(), |peer| peer.name.clone())
}

/// Sets a volume's size and usage, and the progress of resyncs to its other replicas.
fn space(admin: &Admin, volume: &str, member: &VolumeGroup) {
    let replica = member.replica();
    let labels = [("volume", volume.to_owned())];
    if !member.state().snapshots().has_ended() {
        gauge!("ballast_volume_size_bytes", &labels).set(member.state().size() as f64);
        gauge!("ballast_volume_used_bytes", &labels).set(replica.used_bytes() as f64);
    }
    for rebuild in admin.repair.rebuilds_of(replica.group_id()) {
        let node =
            admin.cluster.state().replica(ReplicaId(rebuild.replica)).map(|replica| replica.node);
        let Some(node) = node else { continue };
        let labels = [("volume", volume.to_owned()), ("peer", peer_name(admin, node))];
        gauge!("ballast_rebuild_done_bytes", &labels).set(rebuild.done_bytes as f64);
        gauge!("ballast_rebuild_left_bytes", &labels).set(rebuild.left_bytes as f64);
    }
}

fn pool(admin: &Admin) {
    let stats = admin.context.pool.stats();
    let space = stats.space;
    let report = admin.context.pool.space_report();
    let condition =
        admin.cluster.state().pool(admin.context.pool.id()).map(|pool| pool.disk.condition);
    for (name, value) in [
        ("ballast_pool_capacity_bytes", space.capacity),
        ("ballast_pool_size_bytes", space.total),
        ("ballast_pool_used_bytes", space.taken()),
        ("ballast_pool_live_bytes", space.live),
        ("ballast_pool_free_bytes", space.free),
        ("ballast_pool_writable", u64::from(report.credit > 0 && !report.full)),
        ("ballast_pool_credit_bytes", report.credit),
        ("ballast_pool_full", u64::from(report.full)),
        ("ballast_writes_held", admin.groups.space.table.held() as u64),
        ("ballast_pool_meta_segments", stats.meta_segments),
        ("ballast_retention_limit_bytes", stats.retention_limit),
        ("ballast_pool_refused", u64::from(admin.groups.refusal().is_some())),
        ("ballast_pool_failed", u64::from(admin.context.pool.failure().borrow().is_some())),
        ("ballast_pool_disk_slow", u64::from(condition == Some(Condition::Slow))),
        ("ballast_pool_disk_failing", u64::from(condition == Some(Condition::Failing))),
        ("ballast_pool_segments", stats.segments),
        ("ballast_pool_free_segments", stats.segments_free),
        ("ballast_checkpoint_log_bytes", stats.log_since_checkpoint),
        ("ballast_retained_bytes", stats.retained_bytes),
        ("ballast_log_cache_bytes", stats.cache_bytes),
        ("ballast_read_cache_bytes", stats.read_cache_bytes),
        ("ballast_replicas_awake", admin.groups.awake().len() as u64),
        ("ballast_map_delta_bytes", stats.map_delta_bytes),
        ("ballast_suspect_replicas", stats.suspects),
    ] {
        gauge!(name).set(value as f64);
    }
    for (name, value) in [
        ("ballast_log_written_bytes_total", stats.log_bytes_written),
        ("ballast_log_writes_total", stats.log_writes),
        ("ballast_read_memory_bytes_total", stats.read_memory_bytes),
        ("ballast_read_disk_bytes_total", stats.read_disk_bytes),
        ("ballast_read_ahead_bytes_total", stats.read_ahead_bytes),
        ("ballast_pool_prewritten_bytes_total", stats.prewritten_bytes),
        ("ballast_buffers_allocated_total", stats.buffers_made + admin.context.buffers.made()),
        ("ballast_map_written_bytes_total", stats.map_bytes_written),
        ("ballast_cleaner_moved_bytes_total", stats.cleaner_bytes_moved),
        ("ballast_cleaner_segments_total", stats.cleaner_segments),
        ("ballast_checkpoints_total", stats.checkpoints),
        ("ballast_damaged_blocks_total", stats.damaged_blocks),
        ("ballast_damaged_pages_total", stats.damaged_pages),
        ("ballast_damaged_headers_total", stats.damaged_headers),
        ("ballast_damaged_superblocks_total", stats.damaged_superblocks),
        ("ballast_damaged_votes_total", stats.damaged_votes),
        ("ballast_repaired_blocks_total", stats.repaired_blocks),
        ("ballast_pool_boots_total", admin.context.pool.openings()),
    ] {
        counter!(name).absolute(value);
    }
}

/// Sets the per-volume counters of host I/O through this node, and the resync totals of all
/// volumes.
fn volumes(admin: &Admin) {
    let exists = |group_id| admin.cluster.state().volume_of_group(group_id).is_some();
    for (group_id, meter) in admin.hosts.meters.volumes(exists) {
        let volume = volume_name(admin, group_id);
        for (kind, operation) in KINDS.into_iter().enumerate() {
            for (name, value) in [
                ("ballast_volume_commands_total", &meter.commands[kind]),
                ("ballast_volume_bytes_total", &meter.bytes[kind]),
                ("ballast_volume_errors_total", &meter.errors[kind]),
            ] {
                let labels = [("volume", volume.clone()), ("operation", operation.to_owned())];
                counter!(name, &labels).absolute(value.get());
            }
        }
    }
    let resyncs = admin.repair.resyncs();
    for (name, value) in [
        ("ballast_resync_received_bytes_total", resyncs.received),
        ("ballast_resync_sent_bytes_total", resyncs.sent),
        ("ballast_resyncs_total", resyncs.installed),
    ] {
        counter!(name).absolute(value);
    }
}

fn recovery(admin: &Admin) {
    gauge!("ballast_recovery_seconds").set(admin.context.opened_in.as_secs_f64());
    for doubt in admin.groups.open_doubts(Cover::All) {
        let volume = match GroupId(doubt.group_id) {
            GroupId::CLUSTER => CLUSTER_GROUP.to_owned(),
            group_id => volume_name(admin, group_id),
        };
        for absent in doubt.absent {
            let (own, peer) =
                (peer_name(admin, admin.context.config.node), peer_name(admin, NodeId(absent)));
            let labels = [("volume", volume.clone()), ("name", own), ("peer", peer)];
            gauge!("ballast_write_in_doubt", &labels).set(1.0);
        }
    }
    for (group_id, node) in admin.groups.awaited_survivors(Cover::All) {
        let labels = [("volume", volume_name(admin, group_id)), ("peer", peer_name(admin, node))];
        gauge!("ballast_survivor_awaited", &labels).set(1.0);
    }
    for group_id in admin.groups.unloaded(Cover::All).into_iter().map(GroupId) {
        let own = peer_name(admin, admin.context.config.node);
        let labels = [("volume", volume_name(admin, group_id)), ("name", own)];
        gauge!("ballast_map_unreadable", &labels).set(1.0);
    }
    let found = &admin.context.recovery;
    for (name, value) in [
        ("ballast_recovery_replayed_records", found.replayed_records),
        ("ballast_recovery_replayed_bytes", found.replayed_bytes),
        ("ballast_recovery_damaged_entries", found.damaged_entries),
        ("ballast_recovery_torn_tail", u64::from(found.torn_tail)),
    ] {
        gauge!(name).set(value as f64);
    }
}

fn scrubs(admin: &Admin) {
    let scrubs = &admin.repair.scrubs;
    let progress = scrubs.progress();
    let seconds = |ms: Option<u64>| ms.unwrap_or_default() as f64 / 1e3;
    let period = admin.context.config.scrub_period.map_or(0.0, |period| period.as_secs_f64());
    for (name, value) in [
        ("ballast_scrub_period_seconds", period),
        ("ballast_scrub_unread_seconds", seconds(progress.unread_ms(admin.context.env.wall_ms()))),
        ("ballast_scrub_last_timestamp_seconds", seconds(progress.whole_ms)),
        ("ballast_scrub_last_damaged", progress.whole_damaged as f64),
        ("ballast_scrub_unmended_blocks", scrubs.count(Finding::Unrepaired) as f64),
    ] {
        gauge!(name).set(value);
    }
    counter!("ballast_scrub_read_bytes_total").absolute(scrubs.bytes.get());
    counter!("ballast_scrub_compared_blocks_total").absolute(scrubs.compared.get());
    counter!("ballast_scrub_damaged_total").absolute(scrubs.damaged.get());
}

fn clients(admin: &Admin) {
    let memory = &admin.hosts.request_memory;
    gauge!("ballast_nbd_request_memory_bytes").set(memory.used() as f64);
    gauge!("ballast_nbd_request_memory_waiting").set(memory.waiting() as f64);
    let nvme = admin.hosts.nvme_counts();
    gauge!("ballast_nvme_connections").set(nvme.connections as f64);
    gauge!("ballast_nvme_open_paths").set(nvme.open as f64);
    gauge!("ballast_nvme_standby_paths").set(nvme.standby as f64);
    counter!("ballast_nvme_paths_timed_out_total").absolute(nvme.timed_out);
}

fn peers(admin: &Admin) {
    gauge!("ballast_node_info", "name" => peer_name(admin, admin.context.config.node)).set(1.0);
    let dialled = admin.links.dialled();
    for peer in admin.members().peers() {
        let rests = ballast_cluster::nodes::in_maintenance(&admin.cluster.state(), peer.node);
        gauge!("ballast_peer_maintenance", "peer" => peer.name.clone()).set(f64::from(rests));
        let places = || dialled.iter().copied().filter(|place| place.node == peer.node);
        let is_up = |place| admin.links.peer(place).is_some();
        let up = places().any(is_up) || places().count() == 0 && admin.links.reaches(peer.node);
        gauge!("ballast_peer_link_up", "peer" => peer.name.clone()).set(f64::from(up));
        for (lane, name) in [(Lane::Data, "data"), (Lane::Control, "control")] {
            let connections = places().filter_map(|place| admin.links.existing(place, lane));
            let queued: usize = connections.map(|connection| connection.queued_bytes()).sum();
            let labels = [("peer", peer.name.clone()), ("lane", name.to_owned())];
            gauge!("ballast_peer_queue_bytes", &labels).set(queued as f64);
        }
    }
}

fn group(admin: &Admin, volume: &str, group: &Group) {
    let metrics = group.raft().metrics();
    let metrics = metrics.borrow_watched();
    let store = group.replica();
    let last = metrics.last_log_index.unwrap_or(0);
    let leads = admin.groups.is_followed(group);
    for (name, value) in [
        ("ballast_raft_leader", f64::from(leads)),
        ("ballast_raft_term", metrics.current_term as f64),
        ("ballast_raft_last_log_index", last as f64),
        ("ballast_raft_applied_index", metrics.last_applied.map_or(0, |id| id.index) as f64),
        ("ballast_raft_retained_bytes", store.retained_bytes() as f64),
        ("ballast_raft_suspect", f64::from(store.health() != Health::Good)),
        ("ballast_raft_cramped", f64::from(store.lacks_space_for_resync())),
        ("ballast_raft_mixed", f64::from(store.is_partly_resynced())),
        (
            "ballast_raft_differing_blocks",
            admin.repair.scrubs.of(Finding::Differing, store.id()).len() as f64,
        ),
    ] {
        gauge!(name, "volume" => volume.to_owned()).set(value);
    }
    let membership = metrics.membership_config.membership();
    for (id, matched) in metrics.replication.iter().flatten() {
        let other =
            membership.get_node(id).filter(|member| member.node != admin.context.config.node);
        let Some(member) = other else { continue };
        let peer = peer_name(admin, member.node);
        let lag = last.saturating_sub(matched.map_or(0, |id| id.index));
        let labels = [("volume", volume.to_owned()), ("peer", peer)];
        gauge!("ballast_raft_follower_lag_entries", &labels).set(lag as f64);
    }
}

/// These come from the cluster's state, so they need no worker.
fn backups(admin: &Admin) {
    let state = admin.cluster_state();
    let series =
        || state.volumes().filter(|volume| volume.is_live()).flat_map(|volume| volume.series());
    let left = orphans::of_no_live_volume(&state).map(|series| series.2);
    let failing =
        state.backups().schedules().values().filter(|schedule| !schedule.problem.is_empty());
    let counts = [
        schedules::overdue(&state, admin.context.env.wall_ms()).len(),
        series().chain(left).map(|series| series.found.damaged as usize).sum(),
        series()
            .filter(|series| series.test.as_ref().is_some_and(|test| !test.problem.is_empty()))
            .count(),
        failing.count(),
        state.backups().open().count(),
        standby::behind(&state, admin.context.env.wall_ms()).len(),
        series().filter(|series| series.is_taken_over).count(),
        standby::takeovers(&state).count(),
    ];
    for ((name, _), count) in BACKUP_GAUGES.into_iter().zip(counts) {
        gauge!(name).set(count as f64);
    }
}
