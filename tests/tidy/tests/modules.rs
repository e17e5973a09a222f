//! A crate's top-level modules do not import each other in a cycle.
//!
//! Every path that begins with `crate` or `super` counts, also outside `use` lines. A name that the
//! crate's root re-exports counts for its module. Unit tests are left out.

use std::collections::{BTreeMap, BTreeSet};

use ballast_tidy::{SourceFile, mask, rust_files, words};

/// Modules that may form a cycle, by source directory. A pool's replicas share the pool's streams
/// and checkpoint, and an entry is part of openraft's type configuration.
const ALLOWED_CYCLES: [(&str, &[&str]); 2] =
    [("raft-store/src/", &["log", "pool", "replica"]), ("raft-store/src/", &["entry", "types"])];

/// The simulated world, its machines and the cluster in it call each other.
const SIMULATOR: &str = "tests/sim/src/";

/// The modules that each module uses.
type Imports = BTreeMap<String, BTreeSet<String>>;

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

/// What a module `depth` levels under the root uses of the root.
fn used(code: &str, depth: usize) -> BTreeSet<&str> {
    let up = "super::".repeat(depth);
    let paths = words(code, "crate").chain(words(code, "super"));
    let paths = paths.filter(|&at| !code[..at].ends_with("::")).map(|at| &code[at..]);
    let inside = paths.filter_map(|path| path.strip_prefix("crate::").or(path.strip_prefix(&up)));
    inside.flat_map(first_names).collect()
}

/// The module from which the code of a root file imports `name`, or else `name` itself.
fn origin<'a>(root_code: &'a str, name: &'a str) -> &'a str {
    let imports = words(root_code, "use").filter_map(|at| root_code[at + 3..].split_once(';'));
    let mut imports = imports.map(|(path, _)| path.trim().trim_start_matches("self::"));
    let import = imports.find(|path| words(path, name).next().is_some());
    import.map_or(name, |path| first_names(path.trim_start_matches("crate::"))[0])
}

fn imports(files: &[SourceFile], directory: &str) -> Imports {
    let (mut imports, mut root_code) = (Imports::new(), String::new());
    for file in files {
        let Some(path) = file.path.strip_prefix(directory) else { continue };
        let masked = mask(&file.text);
        let code = masked.split("mod tests {").next().unwrap_or_default();
        if ["lib.rs", "main.rs", "mod.rs"].contains(&path) {
            root_code += code;
        } else if !path.contains("tests") && !path.starts_with("bin/") {
            let parts =
                Vec::from_iter(path.trim_end_matches(".rs").trim_end_matches("/mod").split('/'));
            let names = used(code, parts.len()).into_iter().map(str::to_owned);
            imports.entry(parts[0].to_owned()).or_default().extend(names);
        }
    }
    let module_of = |name: &String| match imports.contains_key(name) {
        true => name.clone(),
        false => origin(&root_code, name).to_owned(),
    };
    imports
        .iter()
        .map(|(user, names)| (user.clone(), names.iter().map(module_of).collect()))
        .collect()
}

fn reachable<'a>(imports: &'a Imports, from: &'a str) -> BTreeSet<&'a str> {
    let (mut reached, mut open) = (BTreeSet::from([from]), vec![from]);
    while let Some(module) = open.pop() {
        let used = imports.get(module).into_iter().flatten().map(String::as_str);
        open.extend(used.filter(|used| reached.insert(used)));
    }
    reached
}

/// The largest sets of modules in which each reaches all others.
fn cycles(imports: &Imports) -> BTreeSet<Vec<&str>> {
    let sets = imports.keys().map(|module| {
        let reached = reachable(imports, module).into_iter();
        Vec::from_iter(reached.filter(|other| reachable(imports, other).contains(module.as_str())))
    });
    sets.filter(|set| set.len() > 1).collect()
}

#[test]
fn top_level_modules_form_no_cycle() {
    let files = rust_files();
    let sources = files.iter().map(|file| file.path.as_str()).filter(|path| path.contains("/src/"));
    let crates =
        sources.filter_map(|path| path.strip_suffix("lib.rs").or(path.strip_suffix("main.rs")));
    let mut findings = Vec::new();
    for directory in crates.filter(|&directory| directory != SIMULATOR) {
        let imports = imports(&files, directory);
        let mut cycles = cycles(&imports);
        cycles.retain(|cycle| !ALLOWED_CYCLES.contains(&(directory, cycle)));
        if !cycles.is_empty() {
            findings.push(format!("{directory} has the cycles {cycles:?}"));
        }
    }
    assert!(findings.is_empty(), "modules import each other:\n  {}", findings.join("\n  "));
}

#[test]
fn every_way_to_name_another_module_is_seen() {
    let code = "use crate::{a::{x, y}, b,}; use super::own; super::super::c::f(); crate::d::T;";
    assert_eq!(used(code, 2), BTreeSet::from(["a", "b", "c", "d"]));
}

#[test]
fn a_cycle_through_a_re_export_is_found() {
    let file =
        |name: &str, text: &str| SourceFile { path: format!("src/{name}"), text: text.into() };
    let files = [
        file("lib.rs", "pub use a::{Other, Thing};"),
        file("a.rs", "use crate::b::f;"),
        file("b/inner.rs", "use crate::{Thing, c};"),
        file("c.rs", ""),
    ];
    assert_eq!(cycles(&imports(&files, "src/")), [vec!["a", "b"]].into());
}
