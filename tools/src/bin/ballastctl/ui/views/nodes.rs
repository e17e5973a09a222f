//! The map of zones, nodes and pools.

use std::collections::BTreeMap;

use ballast_api::v1;
use ballast_block::show::show_size;
use ballast_cluster::domains::RACK_LABEL;
use ballast_cluster::roster::ZONE_LABEL;
use ballast_tools::time::show_time;
use maud::{Markup, html};

use super::View;
use super::parts::{actions, badge, count, fill, text};
use crate::names::natural_key;
use crate::record::{Node, Pool};
use crate::ui::watch::Seen;

pub fn view(seen: &Seen) -> View {
    let mut nodes = Vec::from_iter(&seen.survey.nodes);
    nodes.sort_by_cached_key(|node| (node.labels.get(RACK_LABEL), natural_key(&node.name)));
    let mut zones = BTreeMap::<_, Vec<_>>::new();
    nodes
        .into_iter()
        .for_each(|node| zones.entry(node.labels.get(ZONE_LABEL)).or_default().push(node));
    let body = html! {
        h1 { "Nodes" }
        p.faint {
            "“May stop” holds for one node at a time. Begin its maintenance before you stop one."
        }
        div.zones {
            @for (zone, nodes) in &zones {
                section.zone.wide[nodes.len() > 1] {
                    h2 {
                        @match zone {
                            Some(name) => { "Zone " (text(name)) },
                            None => "Without a zone",
                        }
                    }
                    div.nodes { @for it in nodes { (node(seen, it)) } }
                }
            }
        }
    };
    View::live("Nodes", body)
}

fn node(seen: &Seen, api: &v1::Node) -> Markup {
    let (survey, node) = (&seen.survey, Node::from(api.clone()));
    let (is_up, need) = (node.liveness == "up", survey.needed_nodes.get(&node.id));
    let verdict = match (need, is_up) {
        (None, _) => "may stop",
        (Some(_), true) => "must stay up",
        (Some(_), false) => "is needed",
    };
    let keys = [
        if api.cordoned { "uncordon" } else { "cordon" },
        if api.draining { "" } else { "drain" },
        if api.maintenance_until_ms.is_some() { "end-maintenance" } else { "maintenance" },
    ];
    html! {
        article.card.unavailable[!is_up] id={ "node-" (node.id) } {
            div.line {
                h3 { (text(&node.name)) }
                (badge(node.liveness))
                @if node.state != "active" { (badge(node.state)) }
                (badge(verdict))
            }
            @if let Some(v1::Need { groups, example }) = need {
                p {
                    "Without it, " (text(example))
                    @if *groups > 1 { "; volumes that need it too: " (count((groups - 1).into())) }
                    "."
                }
            }
            dl {
                dt { "Peer address" } dd { (text(&node.peer_address)) }
                @if let Some(rack) = node.labels.get(RACK_LABEL) {
                    dt { "Rack" } dd { (text(rack)) }
                }
                @if let Some(at_ms) = api.maintenance_until_ms {
                    dt { "Maintenance" } dd { "until " (show_time(at_ms)) }
                }
                dt { "Replicas" } dd { (count(node.replicas.into())) }
                dt { "Leaders" } dd { (count(node.leaders.into())) }
                dt { "Hosts' load" } dd { (load(seen, node.id)) }
                @if let Some(version) = &node.version { dt { "Version" } dd { (text(version)) } }
            }
            ul.pools {
                @for it in survey.pools.iter().filter(|pool| pool.node == node.id) { (pool(it, is_up)) }
            }
            (actions(survey, &keys, (&node.id.to_string(), &node.name)))
        }
    }
}

fn load(seen: &Seen, node: u32) -> String {
    let Some(newest) =
        seen.samples.newest.as_ref().filter(|newest| !newest.silent_nodes.contains(&node))
    else {
        return "not known".to_owned();
    };
    let [reads, writes] = newest.nodes.get(&node).copied().unwrap_or_default();
    let bytes = show_size((reads.bytes_per_second + writes.bytes_per_second) as u64);
    format!("{} IOPS, {bytes}/s", count((reads.per_second + writes.per_second).round() as u64))
}

/// The state of a pool whose node is down is only the last that was known.
fn pool(it: &Pool, is_up: bool) -> Markup {
    let name = format!("Pool {}", it.shard);
    html! {
        li {
            div.line {
                strong title=[&it.path] { (name) }
                @if let Some(class) = &it.class { span.faint { (class) } }
                (badge(if is_up || it.state != "ok" { it.state } else { "unknown" }))
                @if ["slow", "failing"].contains(&it.condition) { (badge(it.condition)) }
                @if it.retired { (badge("retired")) }
            }
            (fill(&name, it.used_bytes, it.capacity_bytes))
        }
    }
}
