//! A volume's snapshots, the clones that rest on each, and theirs in turn.

use ballast_api::v1;
use ballast_block::show::show_size;
use maud::{Markup, html};

use super::parts::{actions, ago, badge, more, nothing, text, volume_link};
use crate::record::Volume;
use crate::ui::kept::Snapshots;
use crate::ui::limits::ROWS_MAX;
use crate::ui::watch::Seen;

pub fn view(seen: &Seen, volume: &Volume, all: &Snapshots) -> Markup {
    let tree = below(seen, volume, all);
    if tree.0.is_empty() { nothing("It has no snapshot and no clone.") } else { tree }
}

/// Newest first. Each clone is deeper than its source, so this ends.
fn below(seen: &Seen, volume: &Volume, all: &Snapshots) -> Markup {
    let is_shown = |snapshot: &&v1::Snapshot| {
        snapshot.phase() != v1::SnapshotPhase::Deleting || !snapshot.clones.is_empty()
    };
    let own = Vec::from_iter(all.get(&volume.id).into_iter().flatten().rev().filter(is_shown));
    html! {
        @if !own.is_empty() {
            ul.tree {
                @for it in &own {
                    li {
                        (snapshot(seen, it))
                        @if !it.clones.is_empty() {
                            ul.tree {
                                @for name in it.clones.iter().take(ROWS_MAX) {
                                    li { (clone(seen, name, volume, all)) }
                                }
                            }
                            (more(it.clones.len(), ROWS_MAX, "snapshot list --all"))
                        }
                    }
                }
            }
        }
    }
}

fn snapshot(seen: &Seen, it: &v1::Snapshot) -> Markup {
    html! {
        div.line {
            @match (it.phase(), &*it.name) {
                (_, "") => span { "Snapshot without a name, for a clone" },
                (v1::SnapshotPhase::Deleting, name) => span { "Deleted snapshot " (text(name)) },
                (_, name) => span { "Snapshot " strong { (text(name)) } },
            }
            span.faint {
                (ago(seen, it.created_at_ms))
                @if let Some(bytes) = it.held_bytes { ", holds " (show_size(bytes)) }
            }
            @match it.phase() {
                v1::SnapshotPhase::Ready =>
                    (actions(&seen.survey, &["clone-snapshot", "roll-back"], (&it.id, &it.name))),
                v1::SnapshotPhase::Cutting => (badge("cutting")),
                v1::SnapshotPhase::Lost => (badge("lost")),
                v1::SnapshotPhase::Deleting | v1::SnapshotPhase::Unspecified => {}
            }
        }
    }
}

fn clone(seen: &Seen, name: &str, source: &Volume, all: &Snapshots) -> Markup {
    // The lists are of two moments, between which a name may have passed to another volume.
    let is_deeper = |volume: &&Volume| depth(volume) > depth(source);
    let Some(it) = seen.survey.volume(name).filter(is_deeper) else {
        return html! { div.line { span { "Clone " (text(name)) } } };
    };
    html! {
        div.line {
            span { "Clone " (volume_link(&it.id, &it.name)) }
            span.faint {
                (show_size(it.used_bytes.unwrap_or(0))) " of its own"
                @if let Some(bytes) = it.shared_bytes { ", " (show_size(bytes)) " shared" }
                @if it.snapshots > 0 && !all.contains_key(&it.id) { ", snapshots: " (it.snapshots) }
            }
        }
        (below(seen, it, all))
    }
}

fn depth(volume: &Volume) -> u32 {
    volume.source.as_ref().map_or(0, |source| source.depth)
}
