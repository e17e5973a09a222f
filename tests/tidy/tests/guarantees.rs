//! Every guarantee and hazard that is cited is defined and tested, and only the simulator plants
//! bugs.

use ballast_tidy::{files, functions, mask, root, rust_files, table};

const KINDS: [(&str, &str); 2] = [("guarantee", "## Guarantees"), ("hazard", "## Hazards")];

fn read(path: &str) -> String {
    std::fs::read_to_string(root().join(path)).expect(path)
}

/// The labels that follow the word `kind` or its plural: names in bold, and also numbers.
fn cited(text: &str, kind: &str) -> Vec<String> {
    let (mut labels, mut in_list) = (Vec::new(), false);
    for word in text.split_whitespace().filter(|word| !word.starts_with("//")) {
        let bare = word.trim_matches(|c: char| "()\",.:;".contains(c));
        let is_number = bare.trim_start_matches('F').starts_with(|c: char| c.is_ascii_digit());
        if in_list && (bare.starts_with("**") || is_number) {
            labels.push(bare.to_owned());
            in_list = word.ends_with(['*', ',']);
        } else if word != "and" {
            in_list = word
                .trim_start_matches(['(', '"'])
                .trim_end_matches('s')
                .eq_ignore_ascii_case(kind);
        }
    }
    labels
}

#[test]
fn every_label_that_is_cited_is_defined() {
    let (page, mut unknown) = (read("docs/internals/invariants.md"), Vec::new());
    for file in files().iter().filter(|file| file.path != "tests/tidy/tests/guarantees.rs") {
        for (kind, heading) in KINDS {
            let rows = table(&page, heading);
            let labels = cited(&file.text, kind)
                .into_iter()
                .filter(|label| rows.iter().all(|row| row[0] != label));
            unknown.extend(labels.map(|label| format!("{}: {kind} {label}", file.path)));
        }
    }
    assert!(unknown.is_empty(), "not in docs/internals/invariants.md:\n  {}", unknown.join("\n  "));
}

#[test]
fn citations_are_found_in_lists_and_across_lines() {
    let text = "(hazards **a**,\n/// **b** and **c**). **d** is a hazard. Hazard F5";
    assert_eq!(cited(text, "hazard"), ["**a**", "**b**", "**c**", "F5"]);
}

/// That the guards exist is checked with all other names in documents.
#[test]
fn every_label_has_a_guard_and_a_test() {
    let page = read("docs/internals/invariants.md");
    for row in KINDS.iter().flat_map(|(_, heading)| table(&page, heading)) {
        let [name, sentence, guard, tests] = row[..] else { panic!("{row:?}") };
        assert!(sentence.ends_with('.') && guard.contains(".rs::"), "{name}");
        for test in tests.split(", ") {
            let (path, test) = test.trim_matches('`').split_once("::").expect(name);
            let code: String = read(path).split_whitespace().collect();
            assert!(
                code.contains(&format!("#[test]fn{test}(")),
                "{name}: no test {test} in {path}"
            );
        }
    }
}

#[test]
fn only_the_simulator_plants_bugs() {
    let (default, simulator) = ("crates/env/src/planted.rs", "tests/sim/src/env/mod.rs");
    let world = "tests/sim/src/world.rs";
    // The store's tests slow an install down. No program has their environment.
    let knobs = [default, "raft-store/tests/support/mod.rs", simulator, world];
    for (name, answers) in [("planted", &[default, simulator, world][..]), ("turned", &knobs)] {
        let found: Vec<String> = rust_files()
            .iter()
            .filter(|file| functions(&mask(&file.text)).iter().any(|one| one.name == name))
            .map(|file| file.path.clone())
            .collect();
        assert_eq!(found, answers, "`{name}` is answered elsewhere");
    }
}
