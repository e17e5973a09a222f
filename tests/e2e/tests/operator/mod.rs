//! The operator makes a cluster of real nodes. Kubernetes is a stand-in here, and the test plays
//! the kubelet; `tests/e2e/tests/kubernetes/life.rs` has the real ones.

#[path = "../../../../crates/operator/src/tests/api.rs"]
mod api;
mod tls;

use std::assert_matches;
use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::FileExt;

use ballast_e2e::guide::Shell;
use ballast_e2e::http::get;
use ballast_e2e::plain::ballastd;
use ballast_e2e::process::{Running, run};
use ballast_e2e::scratch::Scratch;
use ballast_e2e::wait::until_true;
use ballast_kubernetes::Kubernetes;
use ballast_operator::{Operator, Problem};
use serde_json::{Value, json};

use api::Api;

const RECORD: &str = "/api/v1/namespaces/test/configmaps/ballast-cluster";
const SETTINGS: &str = "/api/v1/namespaces/test/configmaps/ballast";
const KEYS: &str = "/api/v1/namespaces/test/secrets/ballast-keys";
const GUARDS: &str = "/apis/apps/v1/namespaces/test/deployments";

struct Bed {
    running: BTreeMap<u8, Running>,
    api: Api,
    scratch: Scratch,
}

/// The operator's ports are fixed, so each node has a loopback address of its own.
fn address(node: u8) -> String {
    let [_, _, high, low] = std::process::id().to_be_bytes();
    format!("127.{}.{low}.{node}", high.max(1))
}

impl Bed {
    fn new(test: &str) -> Bed {
        let (api, scratch) = (Api::start(), Scratch::new(test));
        let shared = "[[disks]]\nmatch = 'disks/*'\nformat = true\n[memory]\nlock = false\n";
        let data = json!({"shared": shared, "guard": "{}", "revision": "1"});
        api.put(SETTINGS, json!({"data": data}));
        api.put("/apis/policy/v1/namespaces/test/poddisruptionbudgets/ballast-guard", json!({}));
        for file in ["token", "ca.crt"] {
            fs::write(scratch.file(file), "example").unwrap();
        }
        Bed { running: BTreeMap::new(), api, scratch }
    }

    fn disk(&self, node: u8, name: &str) -> String {
        fs::create_dir_all(self.scratch.file(&format!("n{node}/disks"))).unwrap();
        let disk = self.scratch.file(&format!("n{node}/disks/{name}"));
        fs::File::create(&disk).unwrap().set_len(256 << 20).unwrap();
        disk
    }

    fn label(&self, node: u8) {
        self.disk(node, "empty");
        let addresses = json!([{"type": "InternalIP", "address": address(node)}]);
        let labels = json!({"topology.kubernetes.io/zone": format!("zone-{node}")});
        let metadata = json!({"name": format!("n{node}"), "labels": labels});
        let object = json!({"metadata": metadata, "status": {"addresses": addresses}});
        self.api.put(&format!("/api/v1/nodes/n{node}"), object);
    }

    /// One round, each by an operator of its own: one that was killed leaves nothing else behind.
    fn round(&self) -> Vec<Problem> {
        let api = Kubernetes::new(self.api.url.clone(), self.scratch.path().to_owned());
        let round = runtime().block_on(Operator::new(api, "test").round());
        fs::write(self.scratch.file("endpoints"), self.record("endpoints")).unwrap();
        round.problems
    }

    fn record(&self, key: &str) -> String {
        self.api.get(RECORD)["data"][key].as_str().unwrap_or_default().to_owned()
    }

    fn start(&mut self, node: u8) {
        let file = self.scratch.file(&format!("n{node}/ballastd.toml"));
        fs::write(&file, self.record(&format!("n{node}.toml"))).unwrap();
        let keys = self.scratch.file(&format!("n{node}/keys"));
        let key = self.api.get(KEYS)["stringData"]["default.1"].as_str().unwrap().to_owned();
        fs::create_dir_all(&keys).and_then(|()| fs::write(keys + "/default.1", key)).unwrap();
        let log = self.scratch.path().join(format!("log-{node}"));
        let process = Running::start(&log, &[&ballastd(), "run", "--config", &file], false);
        self.running.insert(node, process);
        until_true("its listener", 60, || page(node, "healthz") == Some(200));
    }

    fn ctl(&self, command: &str) -> String {
        let endpoints = format!("file:{}", self.scratch.file("endpoints"));
        Shell::new(&self.scratch, &endpoints).run(&format!("ballastctl {command}"))
    }

    /// Runs rounds until exactly these nodes have guards, and those would be ready.
    #[track_caller]
    fn until_guarded(&self, nodes: &[u8]) {
        let name =
            |guard: &Value| guard.to_string().split("\"values\":[\"n").nth(1)?[..1].parse().ok();
        until_true("the guards", 60, || {
            // As during an update of the operator.
            std::thread::scope(|scope| (0..2).for_each(|_| drop(scope.spawn(|| self.round()))));
            let mut guarded: Vec<u8> = self.api.below(GUARDS).iter().filter_map(name).collect();
            guarded.sort_unstable();
            guarded == nodes && nodes.iter().all(|&node| page(node, "in-sync") == Some(200))
        });
    }
}

fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap()
}

fn page(node: u8, name: &str) -> Option<u16> {
    Some(get(&format!("http://{}:7432/{name}", address(node))).ok()?.0)
}

fn assert_holds_its_key_until_a_copy_is_confirmed(bed: &Bed) {
    let is_held = || {
        bed.round();
        bed.api.get(KEYS)["metadata"]["finalizers"][0].is_string()
    };
    assert!(!is_held());
    bed.ctl("volume create secret --size 8MiB --encrypted --wait");
    until_true("the finalizer", 60, is_held);
    bed.ctl("key confirm - <n1/keys/default.1");
    until_true("its end", 60, || !is_held());
    bed.ctl("volume delete secret --yes");
}

/// Neither a deleted record nor wrong values change the files, or keep a new pod waiting.
fn assert_survives_mistakes(bed: &Bed) {
    let (file, right) = (bed.record("n2.toml"), bed.api.get(SETTINGS));
    let id = bed.record("cluster");
    let mut wrong = right.clone();
    wrong["data"]["cluster"] = "11111111-2222-3333-4444-555555555555".into();
    (wrong["data"]["shared"], wrong["data"]["revision"]) = ("[".into(), "2".into());
    bed.api.put(SETTINGS, wrong);
    assert_matches!(bed.round()[..], [Problem::OtherId { .. }, Problem::Shared(_)]);
    assert_eq!((bed.record("n2.toml"), bed.record("revision")), (file, "2".to_owned()));
    bed.api.put(SETTINGS, right);
    bed.api.delete(RECORD);
    bed.round();
    assert_eq!((bed.record("cluster"), bed.record("stage")), (id, "running".to_owned()));
}

#[test]
fn labelled_nodes_become_one_cluster_and_never_a_second() {
    let mut bed = Bed::new("operator");
    assert_matches!(bed.round()[..], [Problem::NoNodes]);
    // The first node is not the first by name, and knows no other when it starts.
    bed.label(3);
    let used = ["a-file-system", "raw-data"].map(|name| bed.disk(3, name));
    run("mkfs.ext4", &["-q", &used[0]]);
    fs::File::options().write(true).open(&used[1]).unwrap().write_all_at(b"x", 255 << 20).unwrap();
    let sums = || run("cksum", &[&used[0], &used[1]]);
    let before = sums();
    bed.round();
    bed.start(3);
    (1..=2).for_each(|node| bed.label(node));
    bed.round();
    bed.start(1);
    until_true(
        "it waits for the last",
        60,
        || matches!(&bed.round()[..], [Problem::NotAllWait(nodes)] if *nodes == ["n2"]),
    );
    bed.start(2);
    let old_volume = json!({"spec": {"csi": {"driver": ballast_csi_shim::DRIVER_NAME}}});
    bed.api.put("/api/v1/persistentvolumes/old", old_volume);
    until_true("its refusal", 60, || matches!(bed.round()[..], [Problem::OldVolumes(_)]));
    bed.api.delete("/api/v1/persistentvolumes/old");
    bed.api.put("/api/v1/nodes/unasked", json!({}));
    assert_matches!(bed.round()[..], [Problem::NoAddress(_)]);
    bed.api.delete("/api/v1/nodes/unasked");
    assert_eq!(bed.record("stage"), "new");
    bed.until_guarded(&[1, 2, 3]);
    bed.ctl("volume create db --size 8MiB --wait");
    assert!(bed.ctl("node show n2").contains("zone-2"));
    assert_eq!(sums(), before);

    assert_holds_its_key_until_a_copy_is_confirmed(&bed);
    assert_survives_mistakes(&bed);

    bed.label(4);
    bed.round();
    bed.start(4);
    until_true("it has joined", 60, || page(4, "readyz") == Some(200));
    bed.ctl("node drain n3 --wait");
    bed.ctl("node remove n3 --yes");
    bed.api.delete("/api/v1/nodes/n3");
    bed.until_guarded(&[1, 2, 4]);
    assert_eq!(bed.record("n3.toml"), "");

    // A dead node that Kubernetes has forgotten still holds drains back, also in a new record.
    bed.running.remove(&1);
    bed.api.delete("/api/v1/nodes/n1");
    bed.api.delete(RECORD);
    until_true("a whole round", 60, || bed.round().is_empty() && bed.round().is_empty());
    assert_eq!(bed.api.below(GUARDS).len(), 3);
    bed.ctl("node maintenance n4 --force");
    bed.running.remove(&2);
    until_true("each reason not to count on the last node", 60, || {
        let said = get(&format!("http://{}:7432/in-sync", address(4))).unwrap_or_default().1;
        ["maintenance", "voters", "volume show db"].iter().all(|it| said.contains(it))
    });
    assert_makes_no_second_cluster(&mut bed);
}

/// Every disk is gone, so each node waits as that of a new cluster does.
fn assert_makes_no_second_cluster(bed: &mut Bed) {
    bed.running.clear();
    for node in [2, 4] {
        bed.disk(node, "empty");
        bed.start(node);
    }
    for _ in 0..3 {
        assert_matches!(bed.round()[..], [Problem::MembersUnknown(_)]);
    }
    assert_eq!(bed.api.below(GUARDS).len(), 3);
}
