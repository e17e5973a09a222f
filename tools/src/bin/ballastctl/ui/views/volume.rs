//! One volume: what `volume show`, `explain` and `top` say of it, with its snapshots and backups.

use ballast_api::v1;
use ballast_block::show::show_size;
use ballast_tools::time::show_time;
use futures_util::future::{join_all, join3};
use maud::{Markup, html};

use super::parts::{
    actions, ago, answered, badge, card, health_of, nothing, or_dash, prose, reasons, table, text,
    volume_link,
};
use super::{View, backups, plot, tree, work};
use crate::explain::{self, Place};
use crate::names::node_name;
use crate::record::{Replica, Volume, VolumeDetail};
use crate::render::reason_lines;
use crate::rewrites::{self, phase_of};
use crate::ui::Site;
use crate::ui::limits::OVERVIEW_ROWS_MAX;
use crate::ui::watch::Seen;

pub(in crate::ui) async fn view(site: &Site, seen: &Seen, wanted: &str) -> View {
    let Some(listed) = seen.survey.volume(wanted) else {
        return View::missing(
            "There is no such volume. If it was deleted, see `ballastctl trash list`.",
        );
    };
    let (details, client, id) = (&site.details, &site.client, &listed.id);
    let series = listed.backups.iter().flat_map(|backups| &backups.series);
    let names = Vec::from_iter(series.map(|series| format!("{}/{}", series.repository, series.id)));
    let stored = join_all(names.iter().map(|name| details.backups(client, seen, name)));
    let (found, snapshots, stored) =
        join3(details.volume(client, seen, id), details.snapshots(client, seen, id), stored).await;
    let keys = ["grow", "snapshot", "clone", "back-up", "limits", "replicas", "delete"];
    let body = html! {
        div.head {
            h1 { span.faint { "Volume " } (text(&listed.name)) }
            @if listed.phase != "deleting" { (actions(&seen.survey, &keys, (id, ""))) }
        }
        div #now { (answered(&found, |detail| now(seen, detail))) }
        (card("snapshots", "Snapshots and clones",
            answered(&snapshots, |snapshots| tree::view(seen, listed, snapshots))))
        (card("backups", "Backups", html! {
            (facts(listed.backups.iter().flat_map(|backups| backups.fields())))
            @if listed.backups.is_none() { (nothing("It has never been backed up.")) }
            @for answer in &stored { (answered(answer, |stored| backups::list(seen, stored, ""))) }
        }))
    };
    View::live(&listed.name, body)
}

fn now(seen: &Seen, found: &v1::GetVolumeResponse) -> Markup {
    let (survey, api) = (&seen.survey, found.volume.clone().unwrap_or_default());
    let places = explain::places(&api, &found.replicas, &survey.nodes);
    let lines =
        reason_lines(explain::reasons(&survey.status, &api, &found.replicas, &places), true);
    let why_leader = explain::why_leader(&api, &found.replicas, &found.writers);
    let detail = VolumeDetail::new(api, found.replicas.clone(), found.writers.clone());
    let volume = &detail.volume;
    html! {
        section.card.(health_of(volume)) #causes {
            div.line {
                h2 { "Health" } (badge(health_of(volume)))
                @if phase_of(volume) != "ready" { (badge(phase_of(volume))) }
            }
            @if !lines.is_empty() { (reasons(seen, &lines)) }
        }
        (plot::all(seen, |sample| sample.volumes.get(&volume.id).copied().unwrap_or_default()))
        div.columns {
            (card("facts", "About it", about(seen, volume)))
            div.stack {
                (card("hosts", "Who holds it", hosts(seen, &detail)))
                (card("work", "Under way and planned",
                    work::all(seen, Some(&volume.name), OVERVIEW_ROWS_MAX)))
            }
        }
        (card("replicas", "Replicas", html! {
            p { @match volume.leader_node.zip(why_leader) {
                Some((node, why)) => { strong { (text(&node_name(node))) } " leads: " (why) "." },
                None => "It has no leader.",
            } }
            (replicas(&detail.replicas, &places))
        }))
    }
}

fn facts(all: impl IntoIterator<Item = (&'static str, String)>) -> Markup {
    let all = Vec::from_iter(all);
    html! {
        @if !all.is_empty() {
            dl { @for (name, value) in all { dt { (name) } dd { (prose(&value)) } } }
        }
    }
}

fn about(seen: &Seen, it: &Volume) -> Markup {
    let held_back = seen.samples.newest.as_ref().map(|newest| newest.held_back.get(&it.id));
    let held_back =
        held_back.map_or("not known yet", |cause| cause.map_or("nothing", |cause| cause));
    let limits = it.profile.limits().map_or("none".to_owned(), |limits| limits + " for each host");
    let all = [
        ("Claim", it.profile.claim.clone()),
        ("Size", Some(show_size(it.size_bytes))),
        ("Used", it.used_bytes.map(show_size)),
        ("Snapshots' space", it.snapshot_bytes.filter(|bytes| *bytes > 0).map(show_size)),
        ("Shared with source", it.shared_bytes.map(show_size)),
        ("Limits", Some(limits)),
        ("Held back by", Some(held_back.to_owned())),
        (
            "Encrypted",
            Some(it.encryption.as_ref().map_or("no".to_owned(), |encryption| encryption.text())),
        ),
        ("Disks", it.disks.clone()),
        ("Goal", it.profile.goal_text()),
        ("Created", Some(show_time(it.created_at_ms))),
        ("Id", Some(it.id.clone())),
    ];
    let all = all.into_iter().filter_map(|(name, value)| Some((name, value?)));
    html! {
        (facts(all.chain(rewrites::fields_of(it)).chain(crate::replicas::field_of(it))))
        @if let Some(source) = &it.source {
            p {
                "A clone of "
                @if let Some(name) = &source.snapshot { "snapshot " (text(name)) " of " }
                @match source.volume_id.as_ref().and_then(|id| seen.survey.volume(id)) {
                    Some(volume) => (volume_link(&volume.id, &volume.name)),
                    None => "a deleted volume",
                }
                "."
            }
        }
    }
}

fn hosts(seen: &Seen, VolumeDetail { volume, writers, .. }: &VolumeDetail) -> Markup {
    let unleased = Vec::from_iter(writers.iter().filter(|writer| writer.host.is_none()));
    html! {
        @if volume.leases.is_empty() && unleased.is_empty() { (nothing("No host has it.")) } @else {
            ul.work {
                @for lease in &volume.leases {
                    li {
                        div.line {
                            strong { (text(&lease.host)) }
                            span { (lease.mode) @if lease.read_only { ", read-only" } }
                            span.faint { "attached " (ago(seen, lease.acquired_at_ms)) }
                        }
                        @for it in writers.iter().filter(|writer| writer.epoch == Some(lease.epoch)) {
                            p { "Writes through " (text(&node_name(it.node))) "." }
                        }
                        @if let Some(reason) = &lease.reason {
                            p { "Taken by force: " (text(reason)) }
                        }
                    }
                }
                @for it in unleased {
                    li { "A host without a lease writes through " (text(&node_name(it.node))) "." }
                }
            }
        }
    }
}

fn replicas(replicas: &[Replica], places: &[Place]) -> Markup {
    let row = |place: &Place| {
        let it = replicas.iter().find(|replica| replica.id == place.replica)?;
        let state = match (it.state, it.in_sync) {
            ("ready", Some(true)) => "in sync",
            ("ready", Some(false)) => "behind",
            ("ready", None) => "no answer",
            (state, _) => state,
        };
        let domain = Vec::from_iter(place.zone.iter().chain(&place.rack).cloned()).join(", ");
        Some([
            html! { a href={ "nodes#node-" (it.node) } { (text(&place.node)) } },
            or_dash(Some(domain).filter(|domain| !domain.is_empty())),
            or_dash(Some(it.role.to_owned()).filter(|role| role != "unknown")),
            html! { (badge(state)) @if let Some(copy) = &it.rebuild { " " (text(&copy.text)) } },
            text(place.why),
        ])
    };
    let rows = Vec::from_iter(places.iter().filter_map(row));
    table(["Node", "Zone, rack", "Role", "State", "Why there"], &rows)
}
