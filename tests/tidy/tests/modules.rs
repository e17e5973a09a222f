//! Inside a crate, too, arrows point down only: a module uses the modules on the floors below it.
//!
//! A module is a folder or a file directly under one of the roots below. Every path that begins
//! with `crate` or `super` counts, also outside `use` lines. Unit tests are left out.

use std::collections::BTreeSet;

use ballast_tidy::{mask, rust_files, words};

/// Floors from the top down. The modules of one floor may use each other.
type Floors = &'static [&'static [&'static str]];

const NODE: Floors = &[
    &["node"],
    &["server"],
    &["modules"],
    &["offline"],
    &["upkeep"],
    &["admin"],
    &["hosts"],
    &["repair"],
    &["groups"],
    &["cluster_group"],
    &["space"],
    &["peers"],
    &["context"],
    &["config", "counter", "error", "pace", "shards"],
    &["security"],
    &["limits"],
];

/// A pool's replicas share its streams and its checkpoint, so `pool`, `replica` and `log` are one
/// floor.
const STORE: Floors = &[
    &["survey"],
    &["pool", "replica", "log", "salvage"],
    &["stream"],
    &["segment"],
    &["format"],
    &["entry", "types"],
    &["limits"],
];

const ADMIN: Floors = &[
    &["connections", "roles", "service"],
    &["diagnostics", "in_sync", "jobs", "load", "nodes", "pools", "snapshots"],
    &["leases", "replicas", "verify", "volumes"],
    &["status"],
    &["status_report"],
    &["access", "ancestry", "change", "errors", "profile"],
    &["visitor"],
];

const ATTACH: Floors = &[
    &["map"],
    &["protocols"],
    &["attacher"],
    &["link"],
    &["route", "server_list"],
    &["nbd"],
    &["tls"],
    &["error"],
    &["cluster"],
    &["host"],
    &["servers"],
    &["address", "logging", "names", "steps"],
    &["limits"],
];

const DRIVER: Floors = &[
    &["main"],
    &["serve"],
    &["cli", "controller", "identity", "metadata", "node"],
    &["parameters", "replay"],
    &["answer", "context", "health", "locks", "modes", "size"],
    &["error", "names"],
    &["kubernetes"],
    &["limits", "v1"],
];

/// The first names of the paths in `text`, which is a path or a group in braces.
fn first_names(text: &str) -> Vec<&str> {
    fn name(text: &str) -> &str {
        let mut parts = text.trim_start().split(|c: char| !c.is_alphanumeric() && c != '_');
        parts.next().unwrap_or_default()
    }
    let Some(group) = text.strip_prefix('{') else { return vec![name(text)] };
    let (mut names, mut depth) = (vec![name(group)], 0);
    for (at, c) in group.char_indices() {
        match c {
            '{' => depth += 1,
            '}' if depth == 0 => break,
            '}' => depth -= 1,
            ',' if depth == 0 => names.push(name(&group[at + 1..])),
            _ => {}
        }
    }
    names.retain(|name| !name.is_empty());
    names
}

/// What a module `depth` levels under the root uses of the root, whose own path is `root`.
fn used<'a>(code: &'a str, root: &str, depth: usize) -> BTreeSet<&'a str> {
    let up = "super::".repeat(depth);
    let paths = words(code, "crate").chain(words(code, "super"));
    let paths = paths.filter(|&at| !code[..at].ends_with("::")).map(|at| &code[at..]);
    let inside = paths.filter_map(|path| path.strip_prefix(root).or(path.strip_prefix(&up)));
    inside.flat_map(first_names).collect()
}

fn check(folder: &str, root: &str, floors: Floors) {
    let floor = |module: &str| floors.iter().position(|floor| floor.contains(&module));
    let (mut seen, mut findings) = (BTreeSet::new(), Vec::new());
    for file in rust_files() {
        let Some(path) = file.path.strip_prefix(folder) else { continue };
        if ["lib.rs", "mod.rs"].contains(&path) || path.contains("/tests") {
            continue;
        }
        let parts: Vec<&str> =
            path.trim_end_matches(".rs").trim_end_matches("/mod").split('/').collect();
        seen.insert(parts[0].to_owned());
        let masked = mask(&file.text);
        let code = masked.split("mod tests {").next().unwrap_or_default();
        // A name that is no module comes from the root, which stands above all floors.
        let above = used(code, root, parts.len())
            .into_iter()
            .filter(|module| floor(module) < floor(parts[0]));
        findings.extend(above.map(|module| format!("{} uses {module}", file.path)));
    }
    let listed: BTreeSet<String> = floors.concat().into_iter().map(str::to_owned).collect();
    assert_eq!(seen, listed, "every module of {folder} needs a floor");
    assert!(findings.is_empty(), "arrows point up:\n  {}", findings.join("\n  "));
}

#[test]
fn modules_of_the_node_use_only_lower_ones() {
    check("crates/node/src/", "crate::", NODE);
}

#[test]
fn modules_of_the_store_use_only_lower_ones() {
    check("raft-store/src/", "crate::", STORE);
}

#[test]
fn modules_of_the_admin_service_use_only_lower_ones() {
    check("daemon/src/admin/", "crate::admin::", ADMIN);
}

#[test]
fn modules_of_the_attach_crate_use_only_lower_ones() {
    check("crates/attach/src/", "crate::", ATTACH);
}

#[test]
fn modules_of_the_driver_use_only_lower_ones() {
    check("csi-shim/src/", "crate::", DRIVER);
}

#[test]
fn every_way_to_name_another_module_is_seen() {
    let code = "use crate::{a::{x, y}, b,}; use super::own; super::super::c::f(); crate::d::T;";
    assert_eq!(used(code, "crate::", 2), BTreeSet::from(["a", "b", "c", "d"]));
}
