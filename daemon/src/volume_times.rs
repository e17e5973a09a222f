//! The part of the metrics page that says how long each volume waits, and at which limits.
//!
//! Written out here, because the library's histograms cost a sample for each command, and its
//! counters are whole numbers. So the series also end with their volume.

use std::fmt::Write;

use ballast_block::GroupId;
use ballast_block::attributes::Limits;
use ballast_node::admin::load::{self, BUCKET_BOUNDS_US, CommandsV1, VolumeLoadV1};
use ballast_node::cluster::volumes::handle;
use ballast_node::node::Node;

const COMMANDS: &str = "ballast_volume_command_seconds";
const TURNS: &str = "ballast_volume_turn_wait_seconds_total";
const LIMIT: &str = "ballast_volume_limit";
const THROTTLED: &str = "ballast_volume_throttled_seconds_total";

/// A volume's counters on one shard.
pub struct Series {
    labels: String,
    load: VolumeLoadV1,
    /// Only while it is attached through that shard.
    limits: Option<Limits>,
}

pub fn of(node: &Node) -> Vec<Series> {
    let (volumes, state) = (load::of_shard(node.admin()).volumes, node.admin().cluster_state());
    let series = |load: VolumeLoadV1| {
        let volume = state.volume_of_group(GroupId(load.group_id))?;
        // A volume's name has nothing to escape.
        let labels = format!("volume=\"{}\",shard=\"{}\"", handle(volume), load.shard);
        Some(Series { labels, limits: volume.limits().filter(|_| load.reads.is_some()), load })
    };
    volumes.into_iter().filter_map(series).collect()
}

pub fn render(all: &[Series]) -> String {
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
        (COMMANDS, "histogram", "From a host's command to its answer, by volume.", commands),
        (TURNS, "counter", "Waits of this replica's requests for their turn on the pool.", turns),
        (LIMIT, "gauge", "Commands or bytes a second that each host may have.", rates),
        (THROTTLED, "counter", "How long that limit has held back the volume's hosts.", throttled),
    ];
    let family = |(name, kind, help, lines): (&str, &str, &str, String)| {
        (!lines.is_empty())
            .then(|| format!("# HELP {name} {help}\n# TYPE {name} {kind}\n{lines}\n"))
    };
    families.into_iter().filter_map(family).collect()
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
