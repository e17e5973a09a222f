//! The list of volumes: searched, filtered and sorted here, and sent a page at a time.

use std::cmp::Ordering;
use std::collections::BTreeSet;

use ballast_api::v1::Volume;
use ballast_block::show::show_size;
use maud::{Markup, html};

use super::View;
use super::parts::{
    actions, ago, badge, body, count, health_of, nothing, or_dash, text, volume_link,
};
use crate::commands::backup;
use crate::commands::volume::text::activity;
use crate::ui::query::Query;
use crate::ui::watch::Seen;

const DAY_MS: u64 = 24 * 3_600_000;

/// The worst first.
const HEALTHS: [&str; 6] =
    ["data-loss", "unavailable", "inaccessible", "degraded", "unknown", "ok"];
const BACKUP_AGES: [&str; 4] = ["never", "within a day", "over a day ago", "over a week ago"];

/// Volumes on one page of their list.
const PAGE_ROWS: usize = 50;

type Order = fn(&Volume, &Volume) -> Ordering;

/// The survey is sorted by name, and the sort is stable.
const COLUMNS: [(&str, Order); 8] = [
    ("Name", |_, _| Ordering::Equal),
    ("Namespace", |a, b| claim(a).map(|claim| claim.0).cmp(&claim(b).map(|claim| claim.0))),
    ("Claim", |a, b| claim(a).map(|claim| claim.1).cmp(&claim(b).map(|claim| claim.1))),
    ("Health", |a, b| rank(a).cmp(&rank(b))),
    ("Size", |a, b| a.size_bytes.cmp(&b.size_bytes)),
    ("Used", |a, b| a.used_bytes.cmp(&b.used_bytes)),
    ("Replicas", |a, b| a.replicas.cmp(&b.replicas)),
    ("Last backup", |a, b| last_backup(a).cmp(&last_backup(b))),
];

/// Its namespace and name.
fn claim(volume: &Volume) -> Option<(&str, &str)> {
    volume.claim.as_ref().map(|claim| (&*claim.namespace, &*claim.name))
}

fn rank(volume: &Volume) -> Option<usize> {
    HEALTHS.iter().position(|health| *health == health_of(volume))
}

pub fn last_backup(volume: &Volume) -> Option<u64> {
    backup::last_ms(volume.backups.as_ref()?)
}

/// The volumes that the query asks for, in its order.
fn chosen<'a>(volumes: &'a [Volume], query: &Query, now_ms: u64) -> Vec<&'a Volume> {
    let (search, namespace) = (query.get("search").to_lowercase(), query.get("namespace"));
    let (health, backup) = (query.get("health"), query.get("backup"));
    let is_wanted = |volume: &&Volume| {
        let claim_name = volume.claim_name();
        let texts = [Some(&volume.name), claim_name.as_ref()];
        let has =
            |word| texts.iter().flatten().any(|text| text.contains(word)) || volume.id == word;
        let age_ms = last_backup(volume).map(|at_ms| now_ms.saturating_sub(at_ms));
        let has_age = match backup {
            "never" => age_ms.is_none(),
            "within a day" => age_ms.is_some_and(|age_ms| age_ms <= DAY_MS),
            "over a day ago" => age_ms > Some(DAY_MS),
            "over a week ago" => age_ms > Some(7 * DAY_MS),
            _ => true,
        };
        has_age
            && search.split_whitespace().all(has)
            && (namespace.is_empty() || claim(volume).is_some_and(|claim| claim.0 == namespace))
            && (["", health_of(volume)].contains(&health)
                || health == "not ok" && health_of(volume) != "ok")
    };
    let mut found = Vec::from_iter(volumes.iter().filter(is_wanted));
    if let Some((_, order)) = COLUMNS.iter().find(|column| column.0 == query.get("sort")) {
        found.sort_by(|a, b| order(a, b));
    }
    if query.get("order") == "descending" {
        found.reverse();
    }
    found
}

pub fn view(seen: &Seen, query: &Query) -> View {
    let all = &seen.survey.volumes;
    let found = chosen(all, query, seen.at_ms);
    let pages = found.len().div_ceil(PAGE_ROWS).max(1);
    let page = query.get("page").parse().unwrap_or(1).clamp(1, pages);
    let rows = found.iter().skip((page - 1) * PAGE_ROWS).take(PAGE_ROWS);
    let rows = Vec::from_iter(rows.map(|volume| row(seen, volume)));
    let turn = |page: usize| query.with("page", &page.to_string()).link("volumes");
    let body = html! {
        div.head { h1 { "Volumes" } (actions(&seen.survey, &["create"], ("", ""))) }
        (filters(all, query))
        section.card #list aria-label="Volumes" {
            @if all.is_empty() { (nothing("There is no volume yet.")) }
            @else if rows.is_empty() { (nothing("No volume matches.")) }
            @else { table.sorted { (header(query)) (body(COLUMNS.map(|column| column.0), &rows)) } }
        }
        nav.line aria-label="Pages" {
            span #found role="status" {
                (count(found.len() as u64)) " of " (count(all.len() as u64)) " volumes"
            }
            @if pages > 1 { span.faint { "Page " (page) " of " (pages) } }
            @if page > 1 { a.button href=(turn(page - 1)) { "Previous" } }
            @if page < pages { a.button href=(turn(page + 1)) { "Next" } }
        }
    };
    View::live("Volumes", body)
}

fn filters(all: &[Volume], query: &Query) -> Markup {
    let namespaces = BTreeSet::from_iter(all.iter().filter_map(claim).map(|claim| claim.0));
    let choices = [
        ("namespace", "Namespace", Vec::from_iter(namespaces)),
        ("health", "Health", [&["not ok"], &HEALTHS[..]].concat()),
        ("backup", "Last backup", BACKUP_AGES.to_vec()),
    ];
    html! {
        form #filters.filters role="search" action="volumes" {
            label { "Name or claim" input type="search" name="search" value=(query.get("search")); }
            @for (name, label, values) in choices {
                label {
                    (label)
                    select name=(name) {
                        option value="" { "any" }
                        @for value in values {
                            option value=(value) selected[value == query.get(name)] {
                                (text(value))
                            }
                        }
                    }
                }
            }
            @for name in ["sort", "order"] {
                input type="hidden" name=(name) value=(query.get(name));
            }
            noscript { button { "Filter" } }
        }
    }
}

fn header(query: &Query) -> Markup {
    let sorted_by = Some(query.get("sort")).filter(|column| !column.is_empty()).unwrap_or("Name");
    let order = if query.get("order") == "descending" { "descending" } else { "ascending" };
    html! {
        thead { tr {
            @for (name, _) in COLUMNS {
                @let now = (name == sorted_by).then_some(order);
                @let next = if now == Some("ascending") { "descending" } else { "" };
                @let sorted = query.with("sort", name).with("order", next).with("page", "");
                th scope="col" aria-sort=[now] { a href=(sorted.link("volumes")) { (name) } }
            }
        } }
    }
}

fn row(seen: &Seen, volume: &Volume) -> [Markup; 8] {
    [
        volume_link(&volume.id, &volume.name),
        or_dash(claim(volume).map(|claim| claim.0.to_owned())),
        or_dash(claim(volume).map(|claim| claim.1.to_owned())),
        html! {
            (badge(health_of(volume)))
            @if let Some(activity) = activity(volume) { " " (badge(activity)) }
        },
        text(&show_size(volume.size_bytes)),
        or_dash(volume.used_bytes.map(show_size)),
        html! { (volume.replicas) },
        last_backup(volume).map_or(html! { "never" }, |at_ms| ago(seen, at_ms)),
    ]
}

#[cfg(test)]
mod tests {
    use ballast_api::v1;

    use super::*;

    #[test]
    fn volumes_are_found_and_sorted_by_what_the_list_shows() {
        let volume = |name: &str, claim: &str, health: v1::VolumeHealth, days_ago: Option<u64>| {
            let claim = claim.split_once('/').map(|(namespace, name)| v1::Claim {
                namespace: namespace.into(),
                name: name.into(),
                ..Default::default()
            });
            let good_ms = days_ago.map(|days| (10 - days) * DAY_MS);
            let series = vec![v1::BackupSeries { good_ms, ..Default::default() }];
            let backups = Some(v1::VolumeBackups { series, ..Default::default() });
            v1::Volume {
                name: name.into(),
                claim,
                health: health.into(),
                backups,
                ..Default::default()
            }
        };
        let all = [
            volume("a", "shop/orders", v1::VolumeHealth::Ok, Some(0)),
            volume("b", "blog/posts", v1::VolumeHealth::Degraded, Some(8)),
            volume("c", "shop/carts", v1::VolumeHealth::Unavailable, Some(2)),
            volume("d", "", v1::VolumeHealth::Ok, None),
        ];
        for (query, names) in [
            ("search=+SHOP+cart", "c"),
            ("namespace=shop", "ac"),
            ("health=not+ok", "bc"),
            ("health=ok&backup=never", "d"),
            ("backup=within+a+day", "a"),
            ("backup=over+a+day+ago", "bc"),
            ("backup=over+a+week+ago", "b"),
            ("sort=Namespace", "dbac"),
            ("sort=Claim", "dcab"),
            ("sort=Health", "cbad"),
            ("sort=Last+backup&order=descending", "acbd"),
            ("sort=nonsense&order=descending", "dcba"),
        ] {
            let found = chosen(&all, &Query::parse(query), 10 * DAY_MS);
            assert_eq!(
                String::from_iter(found.iter().map(|volume| &*volume.name)),
                names,
                "{query}"
            );
        }
    }
}
