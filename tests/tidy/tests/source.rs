//! Rules about single files: the length of functions, what files may contain, how they begin.
//!
//! Each test lists everything that breaks its rule, as `path:line what`.

use ballast_tidy::{SourceFile, files, functions, mask, rust_files, words};

/// Lines in one function, signature and braces included.
const FUNCTION_LINES: usize = 70;
/// Where `unsafe` may stand: aligned buffers, the outside world, the calls of AWS-LC's XTS, and the
/// simulator's replacement of a C function.
const UNSAFE_PLACES: [&str; 4] = [
    "crates/block/src/buffer.rs",
    "crates/env/src/",
    "crates/secure/src/at_rest/cipher.rs",
    "tests/sim/src/os_entropy.rs",
];

fn assert_none(rule: &str, findings: Vec<String>) {
    assert!(findings.is_empty(), "{rule}:\n  {}\n", findings.join("\n  "));
}

fn at(file: &SourceFile, offset: usize, what: &str) -> String {
    format!("{}:{} {what}", file.path, file.line_of(offset))
}

#[test]
fn functions_are_at_most_70_lines() {
    let mut long = Vec::new();
    let mut seen = 0;
    for file in rust_files() {
        for function in functions(&mask(&file.text)) {
            seen += 1;
            if function.lines > FUNCTION_LINES && !function.only_dispatches {
                let (name, lines) = (function.name, function.lines);
                long.push(format!("{}:{} fn {name} has {lines}", file.path, function.first_line));
            }
        }
    }
    assert!(seen > 50, "only {seen} functions found: the counter is broken");
    assert_none("a function has at most 70 lines", long);
}

#[test]
fn the_parts_of_a_replica_keep_their_cells_private() {
    let folders = ["raft-store/src/replica/", "raft-store/src/log/"];
    let (mut open, mut seen) = (Vec::new(), 0);
    for file in rust_files().iter().filter(|it| folders.iter().any(|at| it.path.starts_with(at))) {
        for (number, line) in mask(&file.text).lines().enumerate() {
            if line.contains("Cell<") && !line.contains("fn ") {
                seen += 1;
                // A tuple struct has its fields on the line of its name.
                let fields = line.split_once("struct ").map_or(line, |(_, rest)| rest);
                if words(fields, "pub").next().is_some() {
                    open.push(format!("{}:{}", file.path, number + 1));
                }
            }
        }
    }
    assert!(seen > 30, "only {seen} cells found: the search is broken");
    assert_none("a part of a replica changes only by its own methods", open);
}

#[test]
fn unsafe_stays_in_its_places() {
    let mut findings = Vec::new();
    for file in rust_files() {
        if UNSAFE_PLACES.iter().any(|place| file.path.starts_with(place)) {
            continue;
        }
        let masked = mask(&file.text);
        let lines = words(&masked, "unsafe").map(|o| masked[..o].matches('\n').count() + 1);
        findings.extend(lines.map(|line| format!("{}:{line}", file.path)));
    }
    assert_none(&format!("unsafe belongs into {UNSAFE_PLACES:?}"), findings);
}

#[test]
fn nothing_is_left_for_later() {
    // Put together here, so that this file does not contain them.
    let notes = [["TO", "DO"].concat(), ["FIX", "ME"].concat(), "X".repeat(3)];
    let macros = ["todo", "unimplemented", "dbg"].map(|name| format!("{name}!"));
    let ignored = "#[ignore";
    let mut findings = Vec::new();
    for file in files().iter().filter(|file| !file.path.ends_with(".lock")) {
        for note in &notes {
            findings.extend(words(&file.text, note).map(|offset| at(file, offset, note)));
        }
        if !file.has_extension("rs") {
            continue;
        }
        let masked = mask(&file.text);
        for (number, line) in masked.lines().enumerate() {
            let left = macros.iter().map(String::as_str).chain([ignored]);
            for what in left.filter(|what| line.contains(what)) {
                findings.push(format!("{}:{} {what}", file.path, number + 1));
            }
        }
    }
    assert_none("what is not done returns an error, what is not tested is not there", findings);
}

#[test]
fn every_crate_and_directory_says_what_it_owns() {
    let mut findings = Vec::new();
    let roots = ["/lib.rs", "/main.rs", "/mod.rs"];
    let is_root = |file: &SourceFile| roots.iter().any(|name| file.path.ends_with(name));
    for file in rust_files().into_iter().filter(is_root) {
        let first = file.text.lines().find(|line| {
            let line = line.trim();
            !line.is_empty() && !line.starts_with("#![")
        });
        if !first.is_some_and(|line| line.starts_with("//! ")) {
            findings.push(file.path);
        }
    }
    assert_none("the root file of a crate or directory begins with `//!`", findings);
}

/// Where a crate's tests are one program, a file that it does not name would never run.
#[test]
fn every_file_of_tests_is_in_its_program() {
    let files = rust_files();
    let mut forgotten = Vec::new();
    for program in files.iter().filter(|file| file.path.ends_with("/tests/main.rs")) {
        let folder = program.path.strip_suffix("main.rs").expect("it ends so");
        let beside = files.iter().filter_map(|file| file.path.strip_prefix(folder));
        for name in beside.filter(|name| !name.contains('/') && *name != "main.rs") {
            let module = format!("\nmod {};\n", name.trim_end_matches(".rs"));
            if !program.text.contains(&module) {
                forgotten.push(format!("{folder}{name}"));
            }
        }
    }
    assert_none("tests/main.rs names every file beside it", forgotten);
}

#[test]
fn lines_have_no_tabs_and_no_trailing_blanks() {
    let mut findings = Vec::new();
    for file in files() {
        if file.path == "LICENSE" || file.has_extension("patch") {
            continue;
        }
        // Go has tabs, by its own formatter.
        let go = file.has_extension("go") || file.path.ends_with("/go.mod");
        for (number, line) in file.text.lines().enumerate() {
            if (line.contains('\t') && !go) || line.ends_with(' ') || line.ends_with('\r') {
                findings.push(format!("{}:{}", file.path, number + 1));
            }
        }
        if !file.text.is_empty() && !file.text.ends_with('\n') {
            findings.push(format!("{} has no newline at its end", file.path));
        }
    }
    assert_none("no tabs, no blanks at a line's end", findings);
}
