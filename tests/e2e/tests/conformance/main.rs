//! Kubernetes' own tests for storage drivers, on a cluster with Ballast.
//!
//!     cargo test -p ballast-e2e --test conformance -- SELECTION...
//!
//! Without a name nothing runs, because all selections together take most of an hour.

use std::process::ExitCode;
use std::time::Instant;

use ballast_e2e::kubernetes::Cluster;
use ballast_e2e::kubernetes::conformance::{self, FOR_GROUPS, MATCHING, Selection};
use ballast_e2e::scratch::Scratch;
use serde_json::json;

const GROWTH: &str = "volume-expand|expansion of pvcs";
const TOPOLOGY: &str = " topology ";
const CAPACITY: &str = "capacity provides";
const SOURCES: &str = " provisioning | snapshottable";
const SEVERAL: &str = " multiVolume ";
const ATTRIBUTES: &str = " volume-modify";
const SERIAL: &str = r"\[Serial\]";
const GROUPS: &str = " volumegroupsnapshot";
const GROUPS_SERIAL: &str = r" volumegroupsnapshot.*\[Serial\]";

const USUAL: Selection = Selection {
    name: "",
    suite: MATCHING,
    focus: "",
    skip: &[],
    class: "ballast",
    has_topology: false,
    at_once: 8,
};

/// Each with the number of its tests that apply to Ballast, in the order in which they run.
const SELECTIONS: [(Selection, usize); 10] = [
    (Selection { name: "topology", focus: TOPOLOGY, has_topology: true, at_once: 4, ..USUAL }, 4),
    // The driver can't grow a mounted ext4 on this cluster.
    (Selection { name: "growth", focus: GROWTH, class: "ballast-xfs", ..USUAL }, 11),
    (Selection { name: "sources", focus: SOURCES, skip: &[SERIAL], ..USUAL }, 18),
    // The stress tests start no pod, and a claim that is not bound can't change its class.
    (Selection { name: "attributes", focus: ATTRIBUTES, class: "ballast-immediate", ..USUAL }, 14),
    (Selection { name: "several", focus: SEVERAL, ..USUAL }, 30),
    (
        Selection {
            name: "mounts",
            focus: ".",
            skip: &[GROWTH, TOPOLOGY, CAPACITY, SOURCES, SEVERAL, ATTRIBUTES, SERIAL],
            ..USUAL
        },
        48,
    ),
    (Selection { name: "serial", focus: SERIAL, at_once: 1, ..USUAL }, 4),
    (Selection { name: "capacity", focus: CAPACITY, has_topology: true, at_once: 1, ..USUAL }, 1),
    (Selection { name: "groups", suite: FOR_GROUPS, focus: GROUPS, skip: &[SERIAL], ..USUAL }, 4),
    (
        Selection {
            name: "groups-serial",
            suite: FOR_GROUPS,
            focus: GROUPS_SERIAL,
            at_once: 1,
            ..USUAL
        },
        4,
    ),
];

fn main() -> ExitCode {
    let names: Vec<String> = std::env::args().skip(1).filter(|it| !it.starts_with('-')).collect();
    let is_wanted = |selection: &Selection| names.iter().any(|name| name == selection.name);
    let wanted: Vec<_> = SELECTIONS.iter().filter(|(selection, _)| is_wanted(selection)).collect();
    if wanted.is_empty() {
        println!("name some of {:?}", SELECTIONS.map(|(selection, _)| selection.name));
        return ExitCode::SUCCESS;
    }
    assert_eq!(wanted.len(), names.len(), "not all of {names:?} are selections");
    let suite = wanted[0].0.suite;
    assert!(wanted.iter().all(|it| it.0.suite == suite), "run those of groups by themselves");
    let scratch = Scratch::new("conformance");
    let cluster = conformance::start(&scratch, suite);
    let known = conformance::known_failures();
    let (mut passed, mut failed) = (0, 0);
    for (selection, expected) in wanted {
        let start = Instant::now();
        if selection.focus == CAPACITY {
            add_classes(&cluster);
        }
        let outcomes = conformance::run(&cluster, selection);
        let mut surprises = conformance::surprises(&outcomes, &known, *expected);
        if [SERIAL, GROUPS, GROUPS_SERIAL].contains(&selection.focus) {
            surprises.extend(rate_limit_waits(&cluster));
        }
        let good = outcomes.iter().filter(|outcome| outcome.has_passed).count();
        let (name, seconds) = (selection.name, start.elapsed().as_secs());
        println!("{name}: {good} of {} pass ({seconds} s)", outcomes.len());
        surprises.iter().for_each(|line| println!("  {line}"));
        (passed, failed) = (passed + good, failed + surprises.len());
    }
    let word = if failed == 0 { "ok" } else { "FAILED" };
    println!("test result: {word}. {passed} passed; {failed} failed");
    if failed > 0 {
        cluster.keep_logs(scratch);
    }
    ExitCode::from(u8::from(failed > 0))
}

/// The snapshot controller and the sidecar log a wait of a second for their own rate limit. With
/// such waits they still write to an object that is ready, and a test that changes or deletes it at
/// that moment fails, but only now and then.
fn rate_limit_waits(cluster: &Cluster) -> Vec<String> {
    let first_wait = |(namespace, program): (&str, &str)| {
        let deployment = format!("deployment/ballast-{program}");
        let log = cluster.kubectl(&["-n", namespace, "logs", &deployment, "-c", program]);
        let line = log.lines().find(|line| line.contains("client-side throttling"))?;
        Some(format!("the rate limit of {program} is too low: {line}"))
    };
    let programs = [("kube-system", "snapshot-controller"), ("ballast-system", "csi-snapshotter")];
    programs.into_iter().filter_map(first_wait).collect()
}

/// Gives the driver as many capacities to publish as 100 nodes with three classes would. The test's
/// own class comes after them, and has a minute.
fn add_classes(cluster: &Cluster) {
    let class = |number: usize| {
        json!({
            "apiVersion": "storage.k8s.io/v1",
            "kind": "StorageClass",
            "metadata": {"name": format!("many-{number}")},
            "provisioner": "csi.ballast.storage",
            "volumeBindingMode": "WaitForFirstConsumer",
        })
    };
    cluster.apply("default", &(0..100).map(class).collect::<Vec<_>>());
}
