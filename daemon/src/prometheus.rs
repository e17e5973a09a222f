//! The metrics page: what the node counts, and what the process uses.
//!
//! Each scrape sets counters and gauges from the node's state, so the series of deleted volumes
//! expire by timeout. Histograms are updated as events happen. Metrics from a shard's thread carry
//! the shard number as a label; process-wide metrics do not.

use std::collections::BTreeSet;
use std::fmt::Write;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ballast_block::attributes::Limits;
use ballast_block::{GroupId, NodeId, ReplicaId, ShardId};
use ballast_control::Server;
use ballast_env::linux::CountingAllocator;
use ballast_node::admin::load::{self, BUCKET_BOUNDS_US, CommandsV1, VolumeLoadV1};
use ballast_node::cluster::health::Provisioning;
use ballast_node::cluster::security::Traffic;
use ballast_node::cluster::volumes::handle;
use ballast_node::node::Node;
use ballast_node::security::Security;
use metrics::{
    Counter, Gauge, Histogram, Key, KeyName, Label, Metadata, Recorder, SharedString, Unit,
    counter, describe_counter, describe_gauge, gauge,
};
use metrics_exporter_prometheus::{
    Matcher, PrometheusBuilder, PrometheusHandle, PrometheusRecorder,
};
use metrics_util::MetricKindMask;

use crate::process::{Usage, wall_ms};
use crate::settings::Settings;
use crate::shard::{Condition, Shard};
use crate::status::{LastStatus, Summary, Tally};

/// Bucket bounds of latency histograms, in seconds: doubling from one disk write up to a failover,
/// then on to the hosts' timeouts.
const BUCKETS: [f64; 20] = [
    25e-6, 50e-6, 100e-6, 200e-6, 400e-6, 800e-6, 1.6e-3, 3.2e-3, 6.4e-3, 12.8e-3, 25.6e-3,
    51.2e-3, 0.1, 0.2, 0.5, 1.0, 2.0, 5.0, 20.0, 60.0,
];
/// A series that is not set for this long is dropped: its volume or peer is gone.
const STALE: Duration = Duration::from_secs(5);
/// How often histogram samples are folded into buckets, which bounds memory between scrapes.
const UPKEEP_INTERVAL: Duration = Duration::from_secs(1);
/// Longest that a scrape waits for the shards.
const COLLECT_MAX: Duration = Duration::from_secs(3);

const SHARD_LABEL: &str = "shard";

const COMMANDS: &str = "ballast_volume_command_seconds";
const TURNS: &str = "ballast_volume_turn_wait_seconds_total";
const LIMIT: &str = "ballast_volume_limit";
const THROTTLED: &str = "ballast_volume_throttled_seconds_total";
const REASONS: &str = "ballast_status_reasons";
const LASTED: &str = "ballast_status_reason_seconds";

/// All metrics of the process. Clones share them.
#[derive(Clone)]
pub struct Metrics {
    handle: PrometheusHandle,
    recorder: Arc<PrometheusRecorder>,
    cluster: String,
    status: LastStatus,
}

impl Metrics {
    /// Starts to keep metrics; once per process, before anything counts.
    pub fn install(settings: &Settings) -> Self {
        let builder = PrometheusBuilder::new()
            .set_buckets_for_metric(Matcher::Suffix("_seconds".to_owned()), &BUCKETS)
            .expect("there are buckets")
            .idle_timeout(MetricKindMask::COUNTER | MetricKindMask::GAUGE, Some(STALE));
        let recorder = Arc::new(builder.build_recorder());
        let handle = recorder.handle();
        assert!(metrics::set_global_recorder(recorder.clone()).is_ok(), "installed once");
        ballast_node::admin::describe_metrics();
        describe();
        let cluster = settings.first().cluster.to_string();
        Self { handle, recorder, cluster, status: LastStatus::default() }
    }

    pub fn of_shard(&self, shard: ShardId) -> ShardRecorder {
        let label = Label::new(SHARD_LABEL, shard.0.to_string());
        ShardRecorder { recorder: self.recorder.clone(), label }
    }

    /// Keeps the memory of histograms bounded from now on.
    pub fn keep_up(&self) {
        let handle = self.handle.clone();
        tokio::spawn(async move {
            loop {
                tokio::time::sleep(UPKEEP_INTERVAL).await;
                handle.run_upkeep();
            }
        });
    }

    /// Keeps the reasons of the status up to date from now on.
    pub fn follow_status(&self, server: Server) {
        tokio::spawn(self.status.clone().follow(server));
    }

    /// `node` is read after the shards have answered: a node that joins gets its id meanwhile.
    pub async fn render(
        &self,
        shards: &[Shard],
        node: impl FnOnce() -> NodeId,
        security: &Security,
    ) -> String {
        let without_key = Arc::new(self.status.replicas_without_key());
        let collected =
            Vec::from_iter(shards.iter().map(|shard| collect(shard, without_key.clone())));
        let times = futures_util::future::join_all(collected).await;
        let labels = [
            ("version", env!("CARGO_PKG_VERSION").to_owned()),
            ("cluster", self.cluster.clone()),
            ("node", node().0.to_string()),
        ];
        gauge!("ballast_build_info", &labels).set(1.0);
        collect_security(security);
        let mut page = self.handle.render();
        page.push_str(&volume_times(&Vec::from_iter(times.into_iter().flatten())));
        page.push_str(&status_reasons(&self.status.summary(Instant::now())));
        page.push_str(&usage(&Usage::now()));
        page
    }
}

fn collect_security(security: &Security) {
    let report = security.report(wall_ms());
    for traffic in Traffic::ALL {
        let plain = report.plain.get(traffic.name()).map_or(0, |usage| usage.connections);
        gauge!("ballast_plain_connections", "traffic" => traffic.name()).set(plain);
        counter!("ballast_callers_refused_total", "traffic" => traffic.name())
            .absolute(security.refusals(traffic));
    }
    if let Some(dates) = report.certificate {
        gauge!("ballast_certificate_expiry_time_seconds").set(dates.expires as f64);
    }
}

/// Sets the shard's gauges and counters, and returns the series that the library does not keep.
async fn collect(shard: &Shard, without_key: Arc<BTreeSet<ReplicaId>>) -> Vec<Series> {
    let collected = shard.ask(move |node| async move {
        node.admin().collect_metrics(&without_key);
        counter!("ballast_heap_allocations_total").absolute(CountingAllocator::allocations());
        if node.shard() == ShardId(0) {
            let Provisioning { provisioned, capacity } =
                Provisioning::of(&node.admin().cluster_state());
            gauge!("ballast_cluster_promised_bytes").set(provisioned as f64);
            gauge!("ballast_cluster_capacity_bytes").set(capacity as f64);
        }
        series_of(&node)
    });
    let times = tokio::time::timeout(COLLECT_MAX, collected).await.ok().and_then(Result::ok);
    let up = times.is_some();
    let label = || shard.id().0.to_string();
    gauge!("ballast_shard_up", SHARD_LABEL => label()).set(if up { 1.0 } else { 0.0 });
    if matches!(shard.condition(), Condition::Ended(_)) {
        // An ended shard can't report its own failure.
        gauge!("ballast_pool_failed", SHARD_LABEL => label()).set(1.0);
    }
    times.unwrap_or_default()
}

/// Records what one shard's thread counts, under its number.
pub struct ShardRecorder {
    recorder: Arc<PrometheusRecorder>,
    label: Label,
}

impl ShardRecorder {
    fn labelled(&self, key: &Key) -> Key {
        key.with_extra_labels(vec![self.label.clone()])
    }
}

impl Recorder for ShardRecorder {
    fn describe_counter(&self, key: KeyName, unit: Option<Unit>, description: SharedString) {
        self.recorder.describe_counter(key, unit, description);
    }

    fn describe_gauge(&self, key: KeyName, unit: Option<Unit>, description: SharedString) {
        self.recorder.describe_gauge(key, unit, description);
    }

    fn describe_histogram(&self, key: KeyName, unit: Option<Unit>, description: SharedString) {
        self.recorder.describe_histogram(key, unit, description);
    }

    fn register_counter(&self, key: &Key, metadata: &Metadata<'_>) -> Counter {
        self.recorder.register_counter(&self.labelled(key), metadata)
    }

    fn register_gauge(&self, key: &Key, metadata: &Metadata<'_>) -> Gauge {
        self.recorder.register_gauge(&self.labelled(key), metadata)
    }

    fn register_histogram(&self, key: &Key, metadata: &Metadata<'_>) -> Histogram {
        self.recorder.register_histogram(&self.labelled(key), metadata)
    }
}

fn describe() {
    describe_gauge!(
        "ballast_plain_connections",
        "Connections that would be closed if TLS were required."
    );
    describe_counter!("ballast_callers_refused_total", "Rejected handshakes, calls and exports.");
    describe_gauge!(
        "ballast_certificate_expiry_time_seconds",
        "Expiry time of the node's certificate, in seconds since 1970."
    );
    describe_counter!("ballast_heap_allocations_total", "Heap allocations made by the shard.");
    describe_gauge!(
        "ballast_cluster_promised_bytes",
        "Provisioned bytes: each volume's size times its replica count."
    );
    describe_gauge!("ballast_cluster_capacity_bytes", "Capacity of all pools that are not lost.");
    describe_gauge!("ballast_shard_up", "Whether the shard answered this scrape.");
    describe_gauge!("ballast_build_info", "Always 1; version, cluster and node are its labels.");
}

/// What the process uses, under the names that Prometheus' own client libraries use. Written out
/// here because counters of the library are whole numbers.
fn usage(usage: &Usage) -> String {
    let mut text = String::new();
    for (name, kind, help, value) in [
        ("resident_memory_bytes", "gauge", "Resident memory.", usage.resident_bytes as f64),
        ("virtual_memory_bytes", "gauge", "Virtual memory.", usage.virtual_bytes as f64),
        ("open_fds", "gauge", "Open files and sockets.", usage.open_files as f64),
        ("threads", "gauge", "Threads.", usage.threads as f64),
        (
            "start_time_seconds",
            "gauge",
            "Process start time, in seconds since 1970.",
            usage.start_seconds,
        ),
        ("cpu_seconds_total", "counter", "User and system CPU time.", usage.cpu_seconds),
    ] {
        let name = format!("process_{name}");
        text.push_str(&family(&name, kind, help, &format!("{name} {value}\n")));
    }
    text
}

/// Written out here, because the library would keep an ended reason until its series is stale.
fn status_reasons(summary: &Summary) -> String {
    let [mut counts, mut times] = <[String; 2]>::default();
    for ((code, severity), Tally { count, lasted_seconds }) in summary {
        // A code has nothing to escape.
        let labels = format!("reason=\"{code}\",severity=\"{severity}\"");
        let _ = writeln!(counts, "{REASONS}{{{labels}}} {count}");
        let _ = writeln!(times, "{LASTED}{{{labels}}} {lasted_seconds}");
    }
    let families = [
        (REASONS, "Reasons and notes in this node's answer to ballastctl status.", counts),
        (LASTED, "How long the oldest such reason had lasted at the last poll.", times),
    ];
    families.map(|(name, help, lines)| family(name, "gauge", help, &lines)).concat()
}

/// A volume's counters on one shard.
struct Series {
    labels: String,
    load: VolumeLoadV1,
    /// Only while it is attached through that shard.
    limits: Option<Limits>,
}

fn series_of(node: &Node) -> Vec<Series> {
    let (volumes, state) = (load::of_shard(node.admin()).volumes, node.admin().cluster_state());
    let series = |load: VolumeLoadV1| {
        let volume = state.volume_of_group(GroupId(load.group_id))?;
        // A volume's name has nothing to escape.
        let labels = format!("volume=\"{}\",shard=\"{}\"", handle(volume), load.shard);
        Some(Series { labels, limits: volume.limits().filter(|_| load.reads.is_some()), load })
    };
    volumes.into_iter().filter_map(series).collect()
}

/// How long each volume waits, and at which limits.
///
/// Written out here, because the library's histograms cost a sample for each command, and its
/// counters are whole numbers. So the series also end with their volume.
fn volume_times(all: &[Series]) -> String {
    let [mut commands, mut turns, mut rates, mut throttled] = <[String; 4]>::default();
    for Series { labels, load, limits } in all {
        for (limit, rate, waited_us) in [
            ("iops", limits.and_then(|limits| limits.iops), load.iops_wait_us),
            ("throughput", limits.and_then(|limits| limits.throughput), load.throughput_wait_us),
        ] {
            let Some(rate) = rate else { continue };
            let labels = format!("{labels},limit=\"{limit}\"");
            let _ = writeln!(rates, "{LIMIT}{{{labels}}} {}", rate.per_second);
            let _ = writeln!(throttled, "{THROTTLED}{{{labels}}} {}", seconds(waited_us));
        }
        for (operation, counts) in [("read", &load.reads), ("write", &load.writes)] {
            let labels = format!("{labels},operation=\"{operation}\"");
            commands.extend(counts.iter().map(|counts| histogram(&labels, counts)));
        }
        if load.turn_wait_us > 0 {
            let _ = writeln!(turns, "{TURNS}{{{labels}}} {}", seconds(load.turn_wait_us));
        }
    }
    let families = [
        (COMMANDS, "histogram", "Latency of host commands, by volume.", commands),
        (
            TURNS,
            "counter",
            "Waits of this replica's requests for an I/O scheduler slot on the pool.",
            turns,
        ),
        (LIMIT, "gauge", "Limit for each host, in commands or bytes per second.", rates),
        (
            THROTTLED,
            "counter",
            "Time for which the limit has throttled the volume's hosts.",
            throttled,
        ),
    ];
    families.map(|(name, kind, help, lines)| family(name, kind, help, &lines)).concat()
}

/// One metric of the page; nothing if it has no `lines`.
fn family(name: &str, kind: &str, help: &str, lines: &str) -> String {
    match lines {
        "" => String::new(),
        _ => format!("# HELP {name} {help}\n# TYPE {name} {kind}\n{lines}\n"),
    }
}

fn histogram(labels: &str, counts: &CommandsV1) -> String {
    let bounds = BUCKET_BOUNDS_US.iter().map(|&us| seconds(us).to_string());
    let (mut text, mut sum) = (String::new(), 0);
    for (bound, count) in bounds.chain(["+Inf".to_owned()]).zip(&counts.buckets) {
        sum += count;
        let _ = writeln!(text, "{COMMANDS}_bucket{{{labels},le=\"{bound}\"}} {sum}");
    }
    let _ = writeln!(text, "{COMMANDS}_sum{{{labels}}} {}", seconds(counts.total_us));
    let _ = writeln!(text, "{COMMANDS}_count{{{labels}}} {sum}");
    text
}

fn seconds(micros: u64) -> f64 {
    micros as f64 / 1e6
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_reason_has_a_count_and_a_duration_and_no_reason_has_no_series() {
        assert_eq!(status_reasons(&Summary::new()), "");
        let tally = Tally { count: 2, lasted_seconds: 90 };
        let page = status_reasons(&Summary::from([(("node-down".to_owned(), "degraded"), tally)]));
        let lines = page.lines().filter(|line| !line.is_empty() && !line.starts_with("# HELP"));
        let wanted = [
            "# TYPE ballast_status_reasons gauge",
            "ballast_status_reasons{reason=\"node-down\",severity=\"degraded\"} 2",
            "# TYPE ballast_status_reason_seconds gauge",
            "ballast_status_reason_seconds{reason=\"node-down\",severity=\"degraded\"} 90",
        ];
        assert_eq!(Vec::from_iter(lines), wanted);
    }
}
