//! The overview: health, space, load, work and events.

use std::collections::BTreeSet;

use ballast_api::v1;
use ballast_block::show::show_size;
use maud::{Markup, html};

use super::parts::{ago, badge, card, count, fill, more, nothing, reasons, text};
use super::{View, plot, work};
use crate::commands::status::reasons_and_notes;
use crate::output::percent;
use crate::ui::limits::{OVERVIEW_ROWS_MAX, ROWS_MAX};
use crate::ui::watch::Seen;

pub fn view(seen: &Seen) -> View {
    let body = html! {
        h1 { "Overview" }
        (health(seen))
        (tiles(&seen.survey.status.totals()))
        (plot::all(seen, |sample| sample.cluster))
        div.columns {
            (card("work", "Under way and planned", work::all(seen, None, OVERVIEW_ROWS_MAX)))
            (card("events", "Recent events", events(seen)))
        }
    };
    View::live("Overview", body)
}

fn health(seen: &Seen) -> Markup {
    let (status, lines) = (&seen.survey.status, &seen.survey.lines);
    let muted = reasons_and_notes(status).filter(|reason| reason.muted_until_ms.is_some());
    let muted = Vec::from_iter(BTreeSet::from_iter(muted.map(|reason| &*reason.code))).join(", ");
    html! {
        section.card.(status.health().name()) #causes {
            div.line {
                h2 { "Health" } (badge(status.health().name()))
                @if status.health() == v1::ClusterHealth::Ok && lines.is_empty() {
                    span.faint { "Nothing needs attention." }
                }
            }
            @if !lines.is_empty() { (reasons(seen, &lines[..lines.len().min(ROWS_MAX)])) }
            (more(lines.len(), ROWS_MAX, "status"))
            @if !muted.is_empty() {
                (nothing(&format!("Muted: {muted}. See `ballastctl status --detail`.")))
            }
        }
    }
}

fn tiles(counts: &v1::Counts) -> Markup {
    let v1::Counts { capacity_bytes: capacity, used_bytes: used, promised_bytes: promised, .. } =
        *counts;
    let troubled =
        [(counts.volumes_unavailable, "unavailable"), (counts.volumes_degraded, "degraded")];
    html! {
        div.tiles {
            section.card #space {
                h2 { "Space" }
                p.figure {
                    (show_size(capacity.saturating_sub(used))) small { " left in all pools" }
                }
                (fill("Space used", used, capacity))
            }
            section.card #provisioned {
                h2 { "Provisioned" }
                p.figure { (show_size(promised)) }
                p.faint { (percent(promised, capacity)) " of the pools, with all replicas" }
            }
            section.card #node-count {
                h2 { a href="nodes" { "Nodes" } }
                p.figure { (counts.nodes_up) small { " of " (counts.nodes) " up" } }
                p.faint { (counts.pools_ok) " of " (counts.pools) " pools ok" }
            }
            section.card #volume-count {
                h2 { a href="volumes" { "Volumes" } }
                p.figure {
                    (count(counts.volumes_ok.into()))
                    small { " of " (count(counts.volumes.into())) " ok" }
                }
                div.line {
                    @for (number, word) in troubled.into_iter().filter(|trouble| trouble.0 > 0) {
                        a href="volumes?health=not+ok" { (count(number.into())) " " (word) }
                    }
                    span.faint { "Snapshots: " (count(counts.snapshots.into())) }
                }
            }
        }
    }
}

fn events(seen: &Seen) -> Markup {
    html! {
        @if seen.survey.events.is_empty() { (nothing("Nothing has happened yet.")) } @else {
            ul.work {
                @for event in &seen.survey.events {
                    li {
                        p { (text(&event.text)) }
                        p.faint {
                            (ago(seen, event.at_ms)) ", by "
                            (text(&event.by.replacen("not proven,", "a client without a certificate at", 1)))
                        }
                    }
                }
            }
        }
    }
}
