//! A volume's snapshots, the clones that depend on each, and theirs in turn.

use ballast_api::v1;
use ballast_block::show::show_size;
use maud::{Markup, html};

use super::parts::{actions, ago, badge, more, nothing, text, volume_link};
use crate::ui::kept::Snapshots;
use crate::ui::limits::ROWS_MAX;
use crate::ui::watch::Seen;

pub fn view(seen: &Seen, volume: &v1::Volume, all: &Snapshots) -> Markup {
    let tree = below(seen, volume, all);
    if tree.0.is_empty() { nothing("It has no snapshot and no clone.") } else { tree }
}

/// Newest first. Each clone is deeper than its source, so this ends.
fn below(seen: &Seen, volume: &v1::Volume, all: &Snapshots) -> Markup {
    let is_shown = |snapshot: &&v1::Snapshot| {
        snapshot.phase() != v1::SnapshotPhase::Deleting || !snapshot.clones.is_empty()
    };
    let own = Vec::from_iter(all.get(&volume.id).into_iter().flatten().rev().filter(is_shown));
    html! {
        @if !own.is_empty() {
            ul.tree {
                @for snapshot in &own {
                    li {
                        (line(seen, snapshot))
                        @if !snapshot.clones.is_empty() {
                            ul.tree {
                                @for name in snapshot.clones.iter().take(ROWS_MAX) {
                                    li { (clone(seen, name, volume, all)) }
                                }
                            }
                            (more(snapshot.clones.len(), ROWS_MAX, "snapshot list --all"))
                        }
                    }
                }
            }
        }
    }
}

fn line(seen: &Seen, snapshot: &v1::Snapshot) -> Markup {
    let keys = ["clone-snapshot", "roll-back"];
    html! {
        div.line {
            @match (snapshot.phase(), &*snapshot.name) {
                (_, "") => span { "Snapshot without a name, for a clone" },
                (v1::SnapshotPhase::Deleting, name) => span { "Deleted snapshot " (text(name)) },
                (_, name) => span { "Snapshot " strong { (text(name)) } },
            }
            span.faint {
                (ago(seen, snapshot.created_at_ms))
                @if let Some(bytes) = snapshot.held_bytes { ", holds " (show_size(bytes)) }
            }
            @match snapshot.phase() {
                v1::SnapshotPhase::Ready =>
                    (actions(&seen.survey, &keys, (&snapshot.id, &snapshot.name))),
                v1::SnapshotPhase::Cutting => (badge("cutting")),
                v1::SnapshotPhase::Lost => (badge("lost")),
                v1::SnapshotPhase::Deleting | v1::SnapshotPhase::Unspecified => {}
            }
        }
    }
}

fn clone(seen: &Seen, name: &str, source: &v1::Volume, all: &Snapshots) -> Markup {
    // The lists are of two moments, between which a name may have passed to another volume.
    let is_deeper = |volume: &&v1::Volume| depth(volume) > depth(source);
    let Some(volume) = seen.survey.volume(name).filter(is_deeper) else {
        return html! { div.line { span { "Clone " (text(name)) } } };
    };
    html! {
        div.line {
            span { "Clone " (volume_link(&volume.id, &volume.name)) }
            span.faint {
                (show_size(volume.used_bytes.unwrap_or(0))) " of its own"
                @if let Some(bytes) = volume.shared_bytes { ", " (show_size(bytes)) " shared" }
                @if volume.snapshots > 0 && !all.contains_key(&volume.id) {
                    ", snapshots: " (volume.snapshots)
                }
            }
        }
        (below(seen, volume, all))
    }
}

fn depth(volume: &v1::Volume) -> u32 {
    volume.origin.as_ref().map_or(0, |source| source.depth)
}
