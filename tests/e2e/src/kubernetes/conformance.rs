//! Runs Kubernetes' own tests for storage drivers ("External Storage"), and judges their results.
//!
//! `tests/e2e/kubernetes/conformance` has the suite's Go module, the capabilities that Ballast
//! claims, and the tests that it is known to fail. `groups` beside it has a newer release.

use std::fs::{self, File};

use serde_json::Value;

use super::Cluster;
use super::install::{path, read};
use crate::guide::Section;
use crate::scratch::Scratch;

const FOLDER: &str = "tests/e2e/kubernetes/conformance";

/// Tests that can't run on this cluster.
const NEVER: [&str; 4] = [
    // They restart kubelets through SSH.
    r"\[Disruptive\]",
    // It installs a volume populator, whose images are not here.
    "any volume data source",
    // ReadWriteMany with a file system, which Ballast refuses.
    r"(fs|ext4|filesystem volmode)\)\].* concurrently access the single volume from pods on different node",
    // They fill a node with 100 volumes, each a FUSE process here.
    "should support volume limits",
];

/// The release of the suite that matches the cluster, by its folder.
pub const MATCHING: &str = "conformance";

/// The one that can test an external driver's group snapshots.
pub const FOR_GROUPS: &str = "groups";

/// Some of the suite's tests, and how they run.
#[derive(Debug, Clone, Copy)]
pub struct Selection {
    /// The name of its log and report.
    pub name: &'static str,
    /// [`MATCHING`] or [`FOR_GROUPS`].
    pub suite: &'static str,
    /// A regular expression for the tests' names.
    pub focus: &'static str,
    /// Regular expressions for tests to leave out.
    pub skip: &'static [&'static str],
    /// The StorageClass that the tests copy.
    pub class: &'static str,
    /// Whether the suite knows the driver's topology key. With it, tests that move a volume between
    /// nodes skip themselves.
    pub has_topology: bool,
    /// Tests at a time: they mostly wait.
    pub at_once: usize,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Outcome {
    pub name: String,
    pub has_passed: bool,
}

/// Starts a cluster that has Ballast with snapshots, and the suite's images.
pub fn start(scratch: &Scratch, suite: &str) -> Cluster {
    let cluster = Cluster::start(scratch, &[suite]);
    cluster.install();
    cluster.raise_level();
    cluster.install_snapshots();
    if suite == FOR_GROUPS {
        let guide = Section::whole("kubernetes-backups", "Several claims at one moment");
        let [_helm, kustomize, ..] = guide.all::<5>();
        cluster.shell("default").run(&kustomize);
    }
    cluster.kubectl(&["apply", "-f", &path(&format!("{FOLDER}/classes.yaml"))]);
    cluster.kubectl(&["apply", "-f", &path("deploy/examples/attributes-classes.yaml")]);
    cluster
}

/// Runs the tests, and returns those that did not skip themselves.
pub fn run(cluster: &Cluster, selection: &Selection) -> Vec<Outcome> {
    let Selection { name, suite, focus, class, .. } = selection;
    let driver = read(&format!("tests/e2e/kubernetes/{suite}/driver.yaml"));
    let lines =
        driver.lines().filter(|line| selection.has_topology || !line.contains("TopologyKeys:"));
    let with_class = |line: &str| match line.starts_with("StorageClass:") {
        true => format!("{}\n", line.replace("ballast", class)),
        false => format!("{line}\n"),
    };
    let driver = cluster.write(&format!("{name}.yaml"), &lines.map(with_class).collect::<String>());
    let log = File::create(cluster.control.file(&format!("{name}.log"))).expect("a new file");
    let mut ginkgo = cluster.control.as_administrator();
    ginkgo
        .arg(cluster.control.program(&format!("{suite}/ginkgo")))
        .args(["--no-color", "--silence-skips", "--seed=1"])
        .arg(format!("--procs={}", selection.at_once))
        .arg(format!("--output-dir={}", cluster.control.file("")))
        .arg(format!("--json-report={name}.json"))
        .arg(format!("--focus=External.Storage.*({focus})"))
        .args(NEVER.iter().chain(selection.skip).map(|skip| format!("--skip={skip}")))
        .arg(cluster.control.program(&format!("{suite}/suite.test")))
        .args(["--", "-provider=skeleton", &format!("-storage.testdriver={driver}")])
        .arg(format!("-kubeconfig={}", cluster.control.access_of("admin")))
        .current_dir(cluster.control.file(""))
        .stdout(log.try_clone().expect("a file can be shared"))
        .stderr(log);
    // Known failures make it fail, so only the report counts.
    ginkgo.status().expect("ginkgo is there");
    let report = cluster.control.file(&format!("{name}.json"));
    let report = fs::read(&report).unwrap_or_else(|error| panic!("{report}: {error}"));
    outcomes(&serde_json::from_slice(&report).expect("the report is JSON"))
}

/// The tests of a report that ran, and any other step of the suite that failed.
fn outcomes(report: &Value) -> Vec<Outcome> {
    let steps = report[0]["SpecReports"].as_array().expect("the report lists its steps");
    let outcome = |step: &Value| {
        let state = step["State"].as_str().expect("a step has a state");
        let has_passed = state == "passed";
        if ["skipped", "pending"].contains(&state) || (has_passed && step["LeafNodeType"] != "It") {
            return None;
        }
        let above = step["ContainerHierarchyTexts"].as_array().into_iter().flatten();
        let words = above.chain([&step["LeafNodeText"]]).filter_map(Value::as_str);
        Some(Outcome { name: words.collect::<Vec<_>>().join(" "), has_passed })
    };
    steps.iter().filter_map(outcome).collect()
}

/// Parts of the names of the tests that must fail.
pub fn known_failures() -> Vec<String> {
    let text = read(&format!("{FOLDER}/known-failures.txt"));
    text.lines()
        .filter(|line| !line.is_empty() && !line.starts_with('#'))
        .map(str::to_owned)
        .collect()
}

/// What is wrong with a run, a line each. Tests skip themselves for many reasons, so the number
/// that ran must be right, too.
pub fn surprises(outcomes: &[Outcome], known: &[String], expected: usize) -> Vec<String> {
    let mut found = Vec::new();
    for Outcome { name, has_passed } in outcomes {
        match (has_passed, known.iter().any(|part| name.contains(part))) {
            (false, false) => found.push(format!("failed: {name}")),
            (true, true) => {
                found.push(format!("passes, so take it off known-failures.txt: {name}"))
            }
            _ => {}
        }
    }
    if outcomes.len() != expected {
        found.push(format!("{} tests ran instead of {expected}", outcomes.len()));
    }
    found
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn judge(states: [&str; 2]) -> Vec<String> {
        let step = |name, state| json!({"ContainerHierarchyTexts": ["suite"], "LeafNodeText": name, "LeafNodeType": "It", "State": state});
        let report = json!([{"SpecReports": [step("good", states[0]), step("bad", states[1])]}]);
        surprises(&outcomes(&report), &["suite bad".to_owned()], 2)
    }

    #[test]
    fn exactly_the_known_failures_must_fail() {
        assert_eq!(judge(["passed", "failed"]), [""; 0]);
        assert_eq!(judge(["timedout", "failed"]), ["failed: suite good"]);
        assert_eq!(
            judge(["passed", "passed"]),
            ["passes, so take it off known-failures.txt: suite bad"]
        );
        assert_eq!(judge(["skipped", "failed"]), ["1 tests ran instead of 2"]);
    }
}
