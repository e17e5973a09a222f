//! Ballast on a real Kubernetes, used by `kubectl` and `helm` only.
//!
//!     cargo test -p ballast-e2e --test kubernetes [NAME...] [--skip=NAME...]
//!
//! Each test has a namespace of its own, which must go with all that is in it. `BALLAST_E2E_KEEP=1`
//! leaves the cluster running after them, until Ctrl-C, and says how to reach it.

mod attributes;
mod backups;
mod database;
mod faults;
mod installation;
mod life;
mod pgbench;
mod snapshots;
mod space;
mod tls;
mod topology;
mod uses;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::ExitCode;
use std::sync::Mutex;
use std::time::Instant;

use ballast_e2e::kubernetes::Cluster;
use ballast_e2e::scratch::Scratch;
use nix::sys::signal::{SigSet, Signal};
use space::Space;

type Test = (&'static str, fn(&Space));

/// How many of [`TOGETHER`] run at a time: they mostly wait.
const AT_ONCE: usize = 3;

/// Tests that do not disturb each other.
const TOGETHER: &[Test] = &[
    ("first-volume", uses::first_volume),
    ("class-changed", attributes::class_changed),
    ("trash", attributes::trash),
    ("health", uses::health),
    ("page", installation::page),
    ("one-pod", uses::one_pod),
    ("growth", uses::growth),
    ("failed-growth", uses::failed_growth),
    ("raw-device", uses::raw_device),
    ("shared-device", uses::shared_device),
    ("readers", uses::readers),
    ("clone", snapshots::clone),
    ("retained", uses::retained),
    ("without-root", uses::without_root),
    ("too-large", uses::too_large),
    ("wrong-access", uses::wrong_access),
    ("wrong-classes", uses::wrong_classes),
];

/// Tests that run afterwards, in order. They use the main thread, because a node dies with the
/// thread that started it.
const ALONE: &[Test] = &[
    ("at-rest", installation::at_rest),
    ("zones", topology::zones),
    ("restore", snapshots::restore),
    ("backup-manifests", backups::manifests),
    ("drain", faults::drain),
    ("kubelet-gone", faults::kubelet_gone),
    ("all-killed", faults::all_killed),
    ("installed-again", installation::installed_again),
    ("power-loss", faults::power_loss),
    ("storage-pods-replaced", faults::storage_pods_replaced),
    ("rolling-update", faults::rolling_update),
    ("rescue", faults::rescue),
    ("nothing-left", installation::nothing_left),
];

/// Tests that run in order on a cluster of their own, which has the operator.
const LIFE: &[Test] = &[
    ("life-first-pod", uses::first_volume),
    ("life-tls", tls::by_default),
    ("life-encrypted", life::encrypted),
    ("life-snapshots", life::snapshots),
    ("life-reboots", life::drains),
    ("life-update", life::update),
    ("life-certificates", tls::never_locked_out),
    ("life-reinstalled", life::installed_again),
    ("life-all-replaced", life::all_replaced),
    ("life-in-files", life::in_files),
    ("life-migrated", tls::migrated),
];

/// The same on one that also has a worker for backups, and Velero.
const BACKUPS: &[Test] = &[
    ("backup-claim", backups::of_a_claim),
    ("backup-group", backups::of_a_group),
    ("backup-namespace", backups::of_a_namespace),
];

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    // Ignore the options of cargo's standard test harness.
    let names: Vec<&String> = arguments.iter().filter(|it| !it.starts_with('-')).collect();
    let is_named = |name: &str| names.is_empty() || names.iter().any(|it| name.contains(&**it));
    let skipped = Vec::from_iter(arguments.iter().filter_map(|it| it.strip_prefix("--skip=")));
    let is_wanted = |name: &str| is_named(name) && !skipped.iter().any(|it| name.starts_with(it));
    let [together, alone, life, backups] = [TOGETHER, ALONE, LIFE, BACKUPS].map(|tests| {
        tests.iter().copied().filter(|(name, _)| is_wanted(name)).collect::<Vec<Test>>()
    });
    let wanted = [&together[..], &alone, &life, &backups].concat();
    if arguments.iter().any(|it| it == "--list") {
        wanted.iter().for_each(|(name, _)| println!("{name}: test"));
        return ExitCode::SUCCESS;
    }
    let passed = run_cluster("kubernetes", &[], Cluster::install, &together, &alone)
        + run_cluster("kubernetes-life", &[], life::install, &[], &life)
        + run_cluster("kubernetes-backups", &["velero"], backups::install, &[], &backups);
    let failed = wanted.len() - passed;
    let word = if failed == 0 { "ok" } else { "FAILED" };
    println!("test result: {word}. {passed} passed; {failed} failed");
    ExitCode::from(u8::from(failed > 0))
}

/// Starts a cluster, unless there is no test for it. Returns how many tests passed.
fn run_cluster(
    name: &str,
    parts: &[&str],
    install: fn(&Cluster),
    together: &[Test],
    alone: &[Test],
) -> usize {
    if together.is_empty() && alone.is_empty() {
        return 0;
    }
    let scratch = Scratch::new(name);
    let cluster = Cluster::start(&scratch, parts);
    let start = Instant::now();
    let mut passed = 0;
    if catch_unwind(AssertUnwindSafe(|| install(&cluster))).is_ok() {
        println!("installed after {} s", start.elapsed().as_secs());
        passed += run_together(&cluster, together);
        passed += alone.iter().filter(|test| passes(&cluster, test)).count();
    }
    if std::env::var_os("BALLAST_E2E_KEEP").is_some() {
        println!("the cluster runs until Ctrl-C: {}", cluster.kubectl_line());
        let ends: SigSet = [Signal::SIGINT, Signal::SIGTERM].into_iter().collect();
        ends.thread_block().and_then(|()| ends.wait()).expect("signals can be waited for");
    }
    if passed < together.len() + alone.len() {
        cluster.keep_logs(scratch);
    }
    passed
}

/// Returns how many tests passed.
fn run_together(cluster: &Cluster, tests: &[Test]) -> usize {
    let waiting = Mutex::new(tests.iter());
    let next = || waiting.lock().expect("nobody panics with it").next();
    let work = || std::iter::from_fn(next).filter(|test| passes(cluster, test)).count();
    std::thread::scope(|scope| {
        let workers = [(); AT_ONCE].map(|()| scope.spawn(work));
        workers.into_iter().map(|worker| worker.join().expect("panics are caught")).sum()
    })
}

fn passes(cluster: &Cluster, (name, test): &Test) -> bool {
    let start = Instant::now();
    let ended = catch_unwind(AssertUnwindSafe(|| {
        let space = Space::new(cluster, name);
        test(&space);
        space.remove();
    }));
    let word = if ended.is_ok() { "ok" } else { "FAILED" };
    println!("test {name} ... {word} ({} s)", start.elapsed().as_secs());
    ended.is_ok()
}
