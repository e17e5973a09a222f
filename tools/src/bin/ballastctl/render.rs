//! Human-readable tables. They may change at any time; programs should read the JSON.

use std::collections::{BTreeMap, BTreeSet};

use ballast_block::show::{show_seconds, show_size};
use serde::Serialize;

use crate::leases::lease_table;
use crate::names::{natural_key, node_name, some_names};
use crate::record::{
    Created, Deleted, LeaderMoved, Level, NodeDetail, Nodes, OneVolume, Pool, PoolReplaced, Pools,
    Reason, Replica, Status, Volume, VolumeDetail, Volumes, Writer,
};
use ballast_tools::table::{fields, some_columns, table};
use ballast_tools::time::show_time;

/// Up to this many reasons of one kind are listed individually.
const REASONS_ALIKE: usize = 3;

/// Code prefixes of the reasons that cause other reasons.
const CAUSES: [&str; 5] = ["node-", "link-", "shard-", "pool-", "base-"];

/// A command's result. `Serialize` defines its JSON form.
pub trait Answer: Serialize {
    /// The human-readable form.
    fn text(&self) -> String;

    /// The JSON form.
    fn json(&self) -> String {
        let mut json = serde_json::to_string_pretty(self).expect("keys are strings");
        json.push('\n');
        json
    }
}

impl Answer for Created {
    fn text(&self) -> String {
        let note = if self.existed { "\nIt was there already, and is unchanged.\n" } else { "" };
        volume_fields(&self.volume) + note
    }
}

impl Answer for OneVolume {
    fn text(&self) -> String {
        volume_fields(&self.volume)
    }
}

impl Answer for VolumeDetail {
    fn text(&self) -> String {
        let mut text =
            format!("{}\n{}", volume_fields(&self.volume), replica_table(&self.replicas));
        for replica in &self.replicas {
            if let Some(rebuild) = &replica.rebuild {
                text.push('\n');
                let what = format!("on {}, {}", node_name(replica.node), rebuild.text);
                text.push_str(&fields(&[("Rebuilding", what)]));
            }
        }
        if !self.volume.leases.is_empty() {
            text.push('\n');
            text.push_str(&lease_table(&self.volume.leases));
        }
        if !self.writers.is_empty() {
            text.push('\n');
            text.push_str(&writer_table(&self.writers));
        }
        text
    }
}

impl Answer for Volumes {
    fn text(&self) -> String {
        let row = |volume: &Volume| {
            [
                volume.name.clone(),
                show_size(volume.size_bytes),
                volume.replicas.to_string(),
                crate::rewrites::phase_of(volume).to_owned(),
                volume.health.to_owned(),
                or_dash(volume.leader_node.map(node_name)),
                volume.id.clone(),
                or_dash(volume.used_bytes.map(show_size)),
                volume.snapshots.to_string(),
                or_dash(volume.snapshot_bytes.map(show_size)),
                or_dash(volume.shared_bytes.map(show_size)),
                or_dash(
                    volume
                        .source
                        .as_ref()
                        .and_then(|source| source.snapshot.as_ref().or(source.volume.as_ref())),
                ),
                or_dash(volume.backups.as_ref().map(|backups| backups.last())),
            ]
        };
        let header = [
            "NAME",
            "SIZE",
            "REPLICAS",
            "PHASE",
            "HEALTH",
            "LEADER",
            "ID",
            "USED",
            "SNAPSHOTS",
            "HELD",
            "SHARED",
            "SOURCE",
            "LAST BACKUP",
        ];
        let mut rows: Vec<_> = self.volumes.iter().map(row).collect();
        rows.sort_by_cached_key(|[name, ..]| natural_key(name));
        let has_history =
            self.volumes.iter().any(|volume| has_history(volume) || volume.source.is_some());
        let has_backups = self.volumes.iter().any(|volume| volume.backups.is_some());
        // The others would say nothing.
        some_columns(header, &rows, |name| match name {
            "SNAPSHOTS" | "HELD" | "SHARED" | "SOURCE" => has_history,
            "LAST BACKUP" => has_backups,
            _ => true,
        })
    }
}

impl Answer for Deleted {
    fn text(&self) -> String {
        if !self.deleted {
            return "not there: nothing to delete\n".to_owned();
        }
        let mut text = "deleted\n".to_owned();
        if self.kept_seconds > 0 {
            let time = show_seconds(self.kept_seconds);
            text += &format!(
                "The trash keeps it, and its space, for {time} (`ballastctl trash list`)\n"
            );
        }
        if self.snapshots > 0 {
            let count = self.snapshots;
            text += &format!(
                "Its snapshots stay, with their space: {count} (`ballastctl snapshot list`)\n"
            );
        }
        if !self.clones.is_empty() {
            let clones = some_names(&self.clones);
            text +=
                &format!("Its clones stay, and so does the space that they read from: {clones}\n");
        }
        text
    }
}

impl Answer for LeaderMoved {
    fn text(&self) -> String {
        format!("{} leads\n", node_name(self.leader_node))
    }
}

impl Answer for PoolReplaced {
    fn text(&self) -> String {
        let PoolReplaced { pool, node, shard, replacement, without_number, least_bytes } = self;
        let node = node_name(*node);
        let number = match replacement {
            0 if *without_number => format!(" --shard {shard}"),
            0 => return format!("pool {pool} was replaced already\n"),
            _ => format!(" --replacement {replacement}"),
        };
        let least = least_bytes.map_or(String::new(), |bytes| {
            format!(
                "For what its volumes hold now, the disk needs at least {}.\n",
                show_size(bytes)
            )
        });
        let by_itself = match shard {
            0 => {
                "A node with `join` and `format = true` needs no `format`: it takes an empty first \
                 disk by itself.\n"
            }
            _ => "",
        };
        format!(
            "pool {pool} is abandoned. On {node}, with the disk that is to take its place:\n  \
             ballastd format --config FILE{number}\n\
             (with --create SIZE, too, where the pool is a file); then restart the node; its replicas are brought back from the other nodes.\n\
             {by_itself}{least}"
        )
    }
}

impl Answer for Nodes {
    fn text(&self) -> String {
        let row = |node: &crate::record::Node| {
            [
                node.id.to_string(),
                node.name.clone(),
                node.liveness.to_owned(),
                node.state.to_owned(),
                node.peer_address.clone(),
                node.pools.to_string(),
                node.replicas.to_string(),
                node.leaders.to_string(),
                show_size(node.used_bytes),
                show_size(node.capacity_bytes),
                or_dash(node.version.as_ref()),
                node.role.to_owned(),
            ]
        };
        let header = [
            "NODE", "NAME", "LIVENESS", "STATE", "ADDRESS", "POOLS", "REPLICAS", "LEADERS", "USED",
            "CAPACITY", "VERSION", "ROLE",
        ];
        table(header, &self.nodes.iter().map(row).collect::<Vec<_>>())
    }
}

impl Answer for NodeDetail {
    fn text(&self) -> String {
        let node = &self.node;
        let labels: Vec<String> =
            node.labels.iter().map(|(key, value)| format!("{key}={value}")).collect();
        let head = fields(&[
            ("Node", node.id.to_string()),
            ("Name", node.name.clone()),
            ("Liveness", node.liveness.to_owned()),
            ("State", node.state.to_owned()),
            ("Role", node.role.to_owned()),
            ("Address", node.peer_address.clone()),
            ("Labels", labels.join(", ")),
            ("Version", node.version.clone().unwrap_or_else(|| "-".to_owned())),
            ("Replicas", format!("{}, {} of them leaders", node.replicas, node.leaders)),
            ("Used", use_of(node.used_bytes, node.capacity_bytes)),
        ]);
        format!("{head}\n{}", pool_table(&self.pools))
    }
}

impl Answer for Pools {
    fn text(&self) -> String {
        pool_table(&self.pools)
    }
}

impl Answer for Level {
    fn text(&self) -> String {
        let Level { level, next, in_the_way } = self;
        let Some(next) = next else { return format!("level {level}, the newest\n") };
        if in_the_way.is_empty() && *level < ballast_block::Level::OLDEST.0 {
            return format!(
                "level {level}; {next} comes with --raise, or by itself if the nodes run this release\n"
            );
        }
        if in_the_way.is_empty() {
            return format!(
                "level {level}; {next} comes by itself when all nodes have run for a day, or now with \
                 --raise\n"
            );
        }
        let in_the_way: String =
            in_the_way.iter().map(|obstacle| format!("  {obstacle}\n")).collect();
        format!("level {level}; in the way of {next}:\n{in_the_way}")
    }
}

impl Answer for Status {
    fn text(&self) -> String {
        let counts = &self.counts;
        let mut text = fields(&[
            ("Health", self.health.to_owned()),
            ("Cluster", self.cluster_id.clone()),
            ("Leader", or_dash(self.leader_node.map(node_name))),
            ("Answered by", node_name(self.answering_node)),
            ("Nodes", format!("{} of {} up", counts.nodes_up, counts.nodes)),
            ("Pools", format!("{} of {} ok", counts.pools_ok, counts.pools)),
            ("Volumes", volume_counts(self)),
            ("Replicas", counts.replicas.to_string()),
            ("Used", use_of(counts.used_bytes, counts.capacity_bytes)),
            // The provisioned bytes. Scripts may look for the released label.
            ("Promised", use_of(counts.promised_bytes, counts.capacity_bytes)),
        ]);
        if counts.nodes_up == 0 {
            text = fields(&[
                ("Health", self.health.to_owned()),
                ("Cluster", self.cluster_id.clone()),
                ("Answered by", node_name(self.answering_node)),
                ("Volumes", "not known: this node has not joined yet".to_owned()),
            ]);
        }
        text + &reason_table(&[&self.reasons, &self.notes], self.detail)
    }
}

/// These lists one after another, behind an empty line. Unless `detail` is set, muted reasons are
/// only named.
pub fn reason_table(lists: &[&[Reason]], detail: bool) -> String {
    let rows = Vec::from_iter(lists.iter().flat_map(|reasons| reason_rows(reasons, detail)));
    let mut text = match rows.is_empty() {
        true => String::new(),
        false => {
            format!("\n{}", table(["SEVERITY", "REASON", "OBJECT", "SINCE", "WHAT TO DO"], &rows))
        }
    };
    let muted = lists
        .iter()
        .copied()
        .flatten()
        .filter_map(|reason| Some((&reason.code, reason.muted_until_ms?)));
    for (code, until_ms) in BTreeSet::from_iter(muted) {
        text += &fields(&[("Muted", format!("{code}, until {}", show_time(until_ms)))]);
    }
    text
}

/// One reason, or several that are alike.
pub struct ReasonLine {
    /// The first of them, with an object and a message that stand for all if they are pools.
    pub reason: Reason,
    /// How many more it stands for.
    pub more: usize,
}

/// Lists causes first: a node that is down precedes the volumes that wait for it, although they are
/// more severe. Unless `detail` is set, a reason shared by many objects takes one line.
pub fn reason_lines<'a>(
    reasons: impl IntoIterator<Item = &'a Reason>,
    detail: bool,
) -> Vec<ReasonLine> {
    let shown = reasons.into_iter().filter(|reason| detail || reason.muted_until_ms.is_none());
    let mut reasons = Vec::from_iter(shown);
    reasons.sort_by_key(|reason| !CAUSES.iter().any(|cause| reason.code.starts_with(cause)));
    let mut kinds = BTreeMap::<_, Vec<&Reason>>::new();
    for &reason in &reasons {
        kinds.entry((reason.severity, &reason.code)).or_default().push(reason);
    }
    let mut lines = Vec::new();
    for reason in reasons {
        let kind = (reason.severity, &reason.code);
        let Some(alike) = kinds.get(&kind) else { continue };
        let (mut reason, mut more) = (reason.clone(), 0);
        if !detail && let Some(message) = pools_in_one(alike) {
            (reason.object, reason.message) = (format!("{} pools", alike.len()), message);
            kinds.remove(&kind);
        } else if !detail && alike.len() > REASONS_ALIKE {
            more = alike.len() - 1;
            kinds.remove(&kind);
        }
        lines.push(ReasonLine { reason, more });
    }
    lines
}

fn reason_rows(reasons: &[Reason], detail: bool) -> Vec<[String; 5]> {
    let row = |ReasonLine { reason, more }| {
        let Reason { severity, code, mut object, mut message, since_ms, .. } = reason;
        if object.is_empty() {
            object.push('-');
        }
        if more > 0 {
            object += &format!(" +{more}");
            message += &format!("; likewise {more} more: --detail");
        }
        [severity.to_owned(), code, object, or_dash(since_ms.map(show_time)), message]
    };
    reason_lines(reasons, detail).into_iter().map(row).collect()
}

/// One message for several pools that are short of space, as those of a volume are together.
fn pools_in_one(alike: &[&Reason]) -> Option<String> {
    let [first, _, ..] = alike else { return None };
    let what = match first.code.as_str() {
        "pool-full" => "full",
        "pool-nearly-full" => "nearly full",
        _ => return None,
    };
    let nodes: BTreeSet<u32> = alike.iter().map(|reason| reason.node).collect::<Option<_>>()?;
    let nodes: Vec<String> = nodes.into_iter().map(node_name).collect();
    let (_, remedy) = first.message.split_once(": ")?;
    Some(format!("{what} on {}: {remedy}", nodes.join(", ")))
}

/// Whether a volume has snapshots, or deleted ones still hold space.
fn has_history(volume: &Volume) -> bool {
    volume.snapshots > 0 || volume.snapshot_bytes.is_some_and(|bytes| bytes > 0)
}

fn volume_fields(volume: &Volume) -> String {
    let own =
        if volume.shared_bytes.is_some() { " of its own, besides what is shared" } else { "" };
    let mut shown = vec![
        ("Name", volume.name.clone()),
        ("Id", volume.id.clone()),
        ("Size", format!("{} ({} bytes)", show_size(volume.size_bytes), volume.size_bytes)),
        ("Used", or_dash(volume.used_bytes.map(show_size)) + own),
        ("Replicas", volume.replicas.to_string()),
        ("Phase", volume.phase.to_owned()),
        ("Health", volume.health.to_owned()),
        ("Leader", or_dash(volume.leader_node.map(node_name))),
        ("Family", volume.family.to_string()),
        ("Shard", volume.shard.to_string()),
        ("Created", show_time(volume.created_at_ms)),
    ];
    shown.extend(volume.disks.clone().map(|class| ("Disks", class)));
    if let Some(encryption) = &volume.encryption {
        shown.push(("Encrypted", encryption.text()));
        shown.extend(encryption.plain_data.as_ref().map(|plain| ("Plain data", plain.text())));
    }
    if has_history(volume) {
        shown.push(("Snapshots", volume.snapshots.to_string()));
        shown.push(("Held", or_dash(volume.snapshot_bytes.map(show_size))));
    }
    if let Some(source) = &volume.source {
        let snapshot = source.snapshot.iter().map(|name| format!("snapshot {name}"));
        let deleted = if source.volume_deleted { " (deleted)" } else { "" };
        let parts =
            snapshot.chain(source.volume.iter().map(|name| format!("volume {name}{deleted}")));
        shown.push(("Source", parts.collect::<Vec<_>>().join(" of ")));
        shown.push(("Shared", or_dash(volume.shared_bytes.map(show_size))));
    }
    shown.extend(crate::rewrites::fields_of(volume));
    shown.extend(crate::replicas::field_of(volume));
    shown.extend(volume.profile.fields());
    shown.extend(volume.backups.iter().flat_map(|backups| backups.fields()));
    fields(&shown)
}

fn replica_table(replicas: &[Replica]) -> String {
    let row = |replica: &Replica| {
        [
            replica.id.to_string(),
            node_name(replica.node),
            replica.state.to_owned(),
            replica.role.to_owned(),
            or_dash(replica.term),
            or_dash(replica.last_log_index),
            or_dash(replica.applied_index),
            replica.lag_bytes.map_or("-".to_owned(), show_size),
            replica.in_sync.map_or("-", |yes| if yes { "yes" } else { "no" }).to_owned(),
            replica.pool_id.clone(),
        ]
    };
    let header =
        ["REPLICA", "NODE", "STATE", "ROLE", "TERM", "LOG", "APPLIED", "LAG", "IN SYNC", "POOL"];
    table(header, &replicas.iter().map(row).collect::<Vec<_>>())
}

fn writer_table(writers: &[Writer]) -> String {
    let row = |writer: &Writer| {
        let lease = writer.epoch.map_or("none".to_owned(), |epoch| epoch.to_string());
        [node_name(writer.node), lease, or_dash(writer.host.as_ref())]
    };
    let header = ["WRITTEN THROUGH", "UNDER LEASE", "HOST"];
    table(header, &writers.iter().map(row).collect::<Vec<_>>())
}

fn pool_table(pools: &[Pool]) -> String {
    let row = |pool: &Pool| {
        [
            pool.id.clone(),
            node_name(pool.node),
            pool.shard.to_string(),
            pool.state.to_owned(),
            show_size(pool.used_bytes),
            show_size(pool.capacity_bytes),
            percent(pool.used_bytes, pool.capacity_bytes),
            pool.replicas.to_string(),
            pool.boot_counter.to_string(),
            or_dash(pool.path.as_ref()),
            or_dash(pool.class.as_ref()),
            disk_of(pool),
        ]
    };
    let header = [
        "POOL", "NODE", "SHARD", "STATE", "USED", "CAPACITY", "USE", "REPLICAS", "COUNTER", "PATH",
        "CLASS", "DISK",
    ];
    table(header, &pools.iter().map(row).collect::<Vec<_>>())
}

/// Nothing is known of the disk of a pool that does not serve.
fn disk_of(pool: &Pool) -> String {
    match (pool.condition, pool.retired) {
        ("sound", true) => "retired".to_owned(),
        (condition, true) => format!("{condition},retired"),
        ("sound", false) if pool.state != "ok" => "-".to_owned(),
        (condition, false) => condition.to_owned(),
    }
}

fn volume_counts(status: &Status) -> String {
    let counts = &status.counts;
    let mut text = format!("{}, {} ok", counts.volumes, counts.volumes_ok);
    for (count, what) in [
        (counts.volumes_degraded, "degraded"),
        (counts.volumes_unavailable, "unavailable"),
        (counts.volumes_deleting, "being deleted"),
    ] {
        if count > 0 {
            text.push_str(&format!(", {count} {what}"));
        }
    }
    if counts.snapshots > 0 {
        text.push_str(&format!("; snapshots: {}", counts.snapshots));
    }
    text
}

fn use_of(used: u64, capacity: u64) -> String {
    format!("{} of {} ({})", show_size(used), show_size(capacity), percent(used, capacity))
}

pub fn percent(used: u64, capacity: u64) -> String {
    match u128::from(used) * 100 {
        _ if capacity == 0 => "-".to_owned(),
        hundredfold => format!("{}%", hundredfold / u128::from(capacity)),
    }
}

/// The value, or a dash if it is unknown.
pub fn or_dash<T: ToString>(value: Option<T>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reason_that_many_share_is_one_line() {
        let reason = |code: &str, object: usize| Reason {
            severity: "degraded",
            code: code.to_owned(),
            object: format!("pvc-{object}"),
            message: format!("volume pvc-{object} lacks a replica"),
            since_ms: None,
            muted_until_ms: None,
            node: None,
        };
        let mut reasons = vec![reason("node-down", 0)];
        reasons.extend((1..=101).map(|number| reason("volume-degraded", number)));
        let rows = reason_rows(&reasons, false);
        assert_eq!(rows.len(), 2);
        assert_eq!(rows[1][2], "pvc-1 +100");
        assert!(rows[1][4].ends_with("likewise 100 more: --detail"));
        assert_eq!(reason_rows(&reasons, true).len(), 102);
        assert_eq!(reason_rows(&reasons[..4], false).len(), 4);
        let full = |node| Reason {
            message: "the pool of a node is full: delete or trim".to_owned(),
            node: Some(node),
            ..reason("pool-full", 0)
        };
        let [[.., message]] = &reason_rows(&[1, 2, 3].map(full), false)[..] else { panic!() };
        let nodes = [1, 2, 3].map(node_name).join(", ");
        assert_eq!(*message, format!("full on {nodes}: delete or trim"));
    }

    #[test]
    fn pool_replace_prints_how_to_format_the_new_pool() {
        let text = |shard, replacement, without_number| {
            let pool = "p".to_owned();
            let least_bytes = Some(3 << 30);
            PoolReplaced { pool, node: 2, shard, replacement, without_number, least_bytes }.text()
        };
        assert!(text(0, 1007, false).ends_with("needs at least 3 GiB.\n"));
        assert!(text(0, 1007, false).contains("--config FILE --replacement 1007\n"));
        assert!(text(3, 0, true).contains("--config FILE --shard 3\n"));
        assert_eq!(text(0, 0, false), "pool p was replaced already\n");
    }
}
