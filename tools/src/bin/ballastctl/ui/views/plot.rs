//! Plots of commands, bytes and latency. Reads and writes differ by their line, not only by colour.

use ballast_block::show::{show_seconds, show_size};
use maud::{Markup, html};

use super::parts::{count, nothing};
use crate::load::show_bucket;
use crate::output::{node_name, some_names};
use crate::ui::limits::PLOT_MS_MAX;
use crate::ui::samples::{Flow, Flows, Sample};
use crate::ui::watch::Seen;

/// The size of the drawing's own grid, which is stretched to fit.
const WIDTH: f64 = 300.0;
const HEIGHT: f64 = 100.0;

struct Kind {
    id: &'static str,
    title: &'static str,
    value: fn(&Flow) -> Option<f64>,
    now: fn(&Flow) -> String,
    /// The top of the axis for that highest value, and its text.
    top: fn(f64) -> (f64, String),
}

const KINDS: [Kind; 3] = [
    Kind {
        id: "iops",
        title: "IOPS",
        value: |flow| Some(flow.per_second),
        now: |flow| count(flow.per_second.round() as u64),
        top: |most| (round_up(most.max(10.0)), count(round_up(most.max(10.0)) as u64)),
    },
    Kind {
        id: "throughput",
        title: "Throughput",
        value: |flow| Some(flow.bytes_per_second),
        now: |flow| format!("{}/s", show_size(flow.bytes_per_second as u64)),
        top: |most| {
            let top = (most as u64).max(1 << 20).next_power_of_two();
            (top as f64, format!("{}/s", show_size(top)))
        },
    },
    Kind {
        id: "latency",
        title: "Latency, p99",
        value: |flow| flow.p99.map(|bucket| bucket.at_most_us.unwrap_or(bucket.above_us) as f64),
        now: |flow| show_bucket(flow.p99),
        top: |most| (round_up(most.max(1e3)), format!("{} ms", round_up(most.max(1e3)) / 1e3)),
    },
];

/// To 1, 2 or 5 times a power of ten.
fn round_up(value: f64) -> f64 {
    let power = 10_f64.powf(value.log10().floor());
    [1.0, 2.0, 5.0]
        .map(|factor| factor * power)
        .into_iter()
        .find(|rounded| *rounded >= value)
        .unwrap_or(10.0 * power)
}

/// The three plots of what `of` takes from each sample.
pub fn all(seen: &Seen, of: impl Fn(&Sample) -> Flows) -> Markup {
    let samples = &seen.samples;
    let points = Vec::from_iter(samples.all.iter().map(|sample| (&**sample, of(sample))));
    let now = points.last().filter(|_| samples.newest.is_some()).map(|point| point.1);
    let silent = samples.newest.iter().flat_map(|newest| &newest.silent_nodes);
    let silent = Vec::from_iter(silent.copied().map(node_name));
    html! {
        div.plots { @for kind in &KINDS { (one(kind, &points, now, seen.at_ms)) } }
        @if !silent.is_empty() {
            (nothing(&format!("Figures are missing from {}.", some_names(&silent))))
        }
    }
}

fn one(kind: &Kind, points: &[(&Sample, Flows)], now: Option<Flows>, now_ms: u64) -> Markup {
    let values = points.iter().flat_map(|(_, flows)| flows).filter_map(kind.value);
    let (top, top_text) = (kind.top)(values.fold(0.0, f64::max));
    let oldest_ms = points.first().map_or(0, |point| now_ms.saturating_sub(point.0.at_ms));
    let span_ms = oldest_ms.next_multiple_of(60_000).clamp(60_000, PLOT_MS_MAX);
    let path = |side: usize| {
        let (mut path, mut is_drawing) = (String::new(), false);
        for (sample, flows) in points {
            let value = (kind.value)(&flows[side]);
            let x = WIDTH * (1.0 - now_ms.saturating_sub(sample.at_ms) as f64 / span_ms as f64);
            match value.map(|amount| HEIGHT * (1.0 - amount / top)) {
                Some(y) if is_drawing && !sample.follows_gap => path += &format!("L{x:.1} {y:.1}"),
                // Without a length, a point that stands alone would not be drawn.
                Some(y) => path += &format!("M{x:.1} {y:.1}h0.1"),
                None => {}
            }
            is_drawing = value.is_some();
        }
        path
    };
    let span = show_seconds(span_ms / 1000);
    html! {
        figure.card id=(kind.id) {
            figcaption {
                h2 { (kind.title) }
                @for (side, name) in ["read", "write"].into_iter().enumerate() {
                    span.key.(name) {
                        (name) " "
                        strong { (now.map_or("…".to_owned(), |flows| (kind.now)(&flows[side]))) }
                    }
                }
            }
            div.axis { (top_text) }
            @let label = format!("{} in the last {span}", kind.title);
            svg role="img" aria-label=(label) viewBox={ "0 0 " (WIDTH) " " (HEIGHT) }
                preserveAspectRatio="none" {
                path.grid d={ "M0 0H" (WIDTH) "M0 " (HEIGHT / 2.0) "H" (WIDTH) "M0 " (HEIGHT) "H" (WIDTH) } {}
                path.read d=(path(0)) {}
                path.write d=(path(1)) {}
            }
            div.axis { span { (span) " ago" } span { "now" } }
        }
    }
}
