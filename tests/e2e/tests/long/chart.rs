//! The Helm chart, rendered by Helm's own engine: it matches the manifests and rejects bad values.

use std::collections::BTreeMap;
use std::fs;
use std::process::Output;
use std::sync::OnceLock;

use ballast_e2e::process::output;
use ballast_e2e::repository;
use ballast_e2e::scratch::{self, Scratch};
use serde_json::{Value, json};

use crate::deploy::{build_alone, objects_of, text, whole_objects};

/// The cluster of `deploy/kubernetes/config.yaml`.
const EXAMPLE: &str = include_str!("../../kubernetes/values.yaml");

/// A single node, with every value set.
const ANOTHER: &str = "
cluster: 0f2b5c3e-7a4d-4c1b-9e56-3d8f0a6b7c21
nodes:
  - {id: 1, name: node-a, address: 'fd00::1', pools: [/dev/nowhere/0, /dev/nowhere/1]}
settings: {keys: level_max = 6, tables: \"[volumes]\\nscrub_days = 7\"}
metrics: 0.0.0.0
logLevel: debug
image: {name: 'another.example:5000/ballast', tag: next, pullSecrets: [registry]}
sidecars: another.example/sidecars
filePools: true
snapshots: true
resources: {limits: {memory: 4Gi}}
defaultStorageClass: ballast
";

/// The values that Vault needs, in a table that a test can continue.
const VAULT: &str = "vault:\n  address: https://vault.invalid\n  key: disks\n  role: nodes\n";

fn helm(scratch: &Scratch, values: &str) -> Output {
    static BUILT: OnceLock<String> = OnceLock::new();
    let program = BUILT.get_or_init(|| build_alone("./chart", "chart"));
    let file = scratch.file("values.yaml");
    fs::write(&file, values).expect("a file can be written");
    let chart = repository().join("deploy/helm").display().to_string();
    output(program, &[&chart, &file])
}

type Objects = BTreeMap<(String, String), Value>;

fn by_name(objects: impl Iterator<Item = Value>) -> Objects {
    let name = |object: &Value| (text(&object["kind"]), text(&object["metadata"]["name"]));
    objects.map(|object| (name(&object), object)).collect()
}

fn made(scratch: &Scratch, values: &str) -> Objects {
    objects_in(scratch, &helm(scratch, values))
}

fn objects_in(scratch: &Scratch, rendered: &Output) -> Objects {
    assert!(rendered.status.success(), "{}", String::from_utf8_lossy(&rendered.stderr));
    let file = scratch.file("objects.yaml");
    fs::write(&file, &rendered.stdout).expect("a file can be written");
    by_name(objects_of(&[file]).into_iter().map(|(_, object)| object))
}

/// The lines of each configuration file, without comments.
fn said(data: &Value) -> BTreeMap<&String, Vec<&str>> {
    let files = data.as_object().expect("files by their names").iter();
    files
        .map(|(name, contents)| {
            let lines = contents.as_str().expect("a text").lines().map(str::trim);
            (name, lines.filter(|line| !line.is_empty() && !line.starts_with('#')).collect())
        })
        .collect()
}

#[test]
fn the_chart_renders_the_same_objects_as_the_manifests() {
    let scratch = Scratch::new("chart");
    assert_same(made(&scratch, &format!("{EXAMPLE}\nnvme: true")), &["deploy/kubernetes/"]);
    let with_snapshots = made(&scratch, &format!("{EXAMPLE}\nnvme: true\nsnapshots: true"));
    assert_same(with_snapshots, &["deploy/kubernetes/", "deploy/snapshots/"]);
    let with_worker =
        made(&scratch, &format!("{EXAMPLE}\nnvme: true\nbackupSecret: ballast-backup"));
    assert_same(with_worker, &["deploy/kubernetes/", "deploy/backups/"]);
}

#[track_caller]
fn assert_same(mut made: Objects, folders: &[&str]) {
    let manifests = whole_objects().into_iter().filter_map(|(file, object)| {
        // The chart leaves the namespace to the user who installs it.
        let is_ours =
            folders.iter().any(|it| file.starts_with(it)) && object["kind"] != "Namespace";
        // Substitute the image as kustomization.yaml does.
        let whole = object
            .to_string()
            .replace("\"image\":\"ballast\"", "\"image\":\"registry.example/ballast:0.3.0\"");
        is_ours.then(|| serde_json::from_str(&whole).expect("JSON"))
    });
    let mut manifests = by_name(manifests);
    let hook = made.remove(&("Job".to_owned(), "ballast-uninstall-check".to_owned()));
    assert_eq!(hook.expect("it is made")["metadata"]["annotations"]["helm.sh/hook"], "pre-delete");
    let config = ("ConfigMap".to_owned(), "ballast".to_owned());
    let (ours, theirs) = (made.remove(&config), manifests.remove(&config));
    let (ours, theirs) = (ours.expect("it is made"), theirs.expect("it is there"));
    assert_eq!(said(&ours["data"]), said(&theirs["data"]));
    assert!(manifests.len() > 15);
    assert_eq!(made.keys().collect::<Vec<_>>(), manifests.keys().collect::<Vec<_>>());
    for (name, object) in &manifests {
        assert_eq!(&made[name], object, "{name:?}");
    }
}

#[test]
fn the_chart_applies_its_values() {
    let scratch = Scratch::new("chart-values");
    let objects = made(&scratch, ANOTHER);
    let find = |kind: &str, name: &str| &objects[&(kind.to_owned(), name.to_owned())];
    let data = &find("ConfigMap", "ballast")["data"];
    assert_eq!(data["endpoints"], "http://[fd00::1]:7431");
    let (config, file) = (text(&data["node-a.toml"]), scratch.file("node-a.toml"));
    fs::write(&file, &config).expect("a file can be written");
    let ballastd = scratch::program("ballastd").display().to_string();
    let refused = output(&ballastd, &["format", "--config", &file]);
    let message = String::from_utf8_lossy(&refused.stderr);
    // The only error is that this machine lacks the disks.
    assert_eq!(refused.status.code(), Some(1), "{message}\n{config}");
    assert!(message.contains("/dev/nowhere/0"), "{message}");
    assert!(config.contains("metrics = \"0.0.0.0:7432\"") && config.contains("level = \"debug\""));
    assert!(!config.contains("nvme ="), "an update must not add a key that older nodes refuse");
    assert!(config.contains("\nlevel_max = 6\n") && config.contains("[volumes]\nscrub_days = 7"));

    let pod = &find("DaemonSet", "ballastd")["spec"]["template"]["spec"];
    let container = &pod["containers"][0];
    assert_eq!(container["image"], "another.example:5000/ballast:next");
    assert_eq!(container["securityContext"]["privileged"], false);
    assert_eq!(container["securityContext"]["readOnlyRootFilesystem"], true);
    assert_eq!(container["resources"], json!({"limits": {"memory": "4Gi"}}));
    assert_eq!(pod["imagePullSecrets"][0]["name"], "registry");
    let all = pod.to_string();
    assert!(all.contains("/var/lib/ballast") && !all.contains("\"/dev\""), "{all}");
    let controller = find("Deployment", "ballast-csi-controller").to_string();
    assert!(controller.contains("another.example/sidecars/csi-provisioner:"), "{controller}");
    let all = objects.values().map(Value::to_string).collect::<String>();
    assert!(all.contains("another.example/sidecars/csi-snapshotter:"), "{all}");
    assert!(!all.contains("registry.k8s.io"), "{all}");
    let is_default = |class: &str| {
        let of_class = &find("StorageClass", class)["metadata"]["annotations"];
        of_class["storageclass.kubernetes.io/is-default-class"] == "true"
    };
    assert!(is_default("ballast") && !is_default("ballast-retain"));
}

#[test]
fn listed_nodes_are_insecure_only_if_the_values_say_so() {
    let scratch = Scratch::new("chart-insecure");
    for (values, lines) in [
        ("", 0),
        ("tls: off", 1),
        ("tls: 'off'", 1),
        ("tls: off\nsettings: {keys: insecure = true}", 1),
    ] {
        let objects = made(&scratch, &format!("{EXAMPLE}\n{values}"));
        let data = &objects[&("ConfigMap".to_owned(), "ballast".to_owned())]["data"];
        let file = text(&data["node-a.toml"]);
        assert_eq!(file.lines().filter(|it| *it == "insecure = true").count(), lines, "{file}");
    }
}

#[test]
fn a_node_is_reached_by_its_host_name_and_listens_on_an_address() {
    let scratch = Scratch::new("chart-names");
    let objects = made(&scratch, &EXAMPLE.replace("10.0.0.1", "a.example, listen: 0.0.0.0"));
    let data = &objects[&("ConfigMap".to_owned(), "ballast".to_owned())]["data"];
    assert!(text(&data["endpoints"]).starts_with("http://a.example:7431,"));
    assert!(text(&data["node-b.toml"]).contains("peer = \"a.example:7430\""));
    let own = text(&data["node-a.toml"]);
    assert!(own.contains("[listen]\npeer = \"0.0.0.0:7430\"\nnbd = [\"0.0.0.0:10809\"]"), "{own}");
    assert_eq!(own.matches("a.example").count(), 1, "{own}");
}

#[test]
fn wrong_values_are_refused_with_their_reason() {
    let scratch = Scratch::new("chart-refused");
    let node = |id| format!("  - {{id: {id}, name: n{id}, address: 10.0.0.{id}, pool: /dev/x}}\n");
    let with = |nodes| EXAMPLE.to_owned() + &String::from_iter((4..=nodes).map(node));
    assert!(helm(&scratch, &with(4)).status.success());
    for (values, reason) in [
        (with(101), "1 to 100 storage nodes, not 101"),
        (EXAMPLE.replace("id: 2", "id: 1"), "two have the id 1"),
        (EXAMPLE.replace("node-b", "node-a"), "two have the name node-a"),
        (EXAMPLE.replace("10.0.0.2", "10.0.0.1"), "two have the address 10.0.0.1"),
        (format!("{EXAMPLE}\nfilePool: true"), "'filePool' not allowed"),
        (EXAMPLE.replace("cluster: 0f", "cluster: f"), "'/cluster'"),
        (EXAMPLE.replace("pool: ", "disk: "), "'disk' not allowed"),
        (EXAMPLE.replace("10.0.0.1", "10.0.0.1:7430"), "'/nodes/0/address'"),
        (EXAMPLE.replace("10.0.0.1", "a.example, listen: a.example"), "'/nodes/0/listen'"),
        (format!("{EXAMPLE}\nimage: {{name: 'ballast:next'}}"), "'/image/name'"),
        (format!("{EXAMPLE}\nsettings:"), "missing property 'settings'"),
        (format!("{EXAMPLE}\ngroupSnapshots: true"), "set snapshots too"),
        (format!("{EXAMPLE}\nbackupSecret: true"), "'/backupSecret'"),
        (format!("{EXAMPLE}\ngrafana: {{dashboard: true}}"), "'dashboard' not allowed"),
        (format!("{EXAMPLE}\ndocsUrl: git.example/docs"), "'/docsUrl'"),
        ("nvme: true".to_owned(), "say where the data goes"),
        (format!("{EXAMPLE}\ndisks: [/dev/x]"), "disks and nodes: give only one"),
        (EXAMPLE.replace("cluster: 0f", "# "), "needs the cluster's id"),
        ("directory: /data".to_owned(), "directory and size go together"),
        ("disks: [nvme-*]".to_owned(), "'/disks/0'"),
        (format!("{EXAMPLE}\ntls: required"), "a list of nodes has none"),
        (
            EXAMPLE.split("nodes:").next().unwrap().to_owned() + "disks: [/x]",
            "what that cluster has",
        ),
        ("disks: [/x]\ntls: true".to_owned(), "'/tls'"),
        ("disks: [/x]\ntls: off\nsettings: {tables: '[tls]'}".to_owned(), "[tls] takes only"),
        (
            "disks: [/x]\nsettings: {tables: \"[tls]\\nrequire = false\"}".to_owned(),
            "[tls] takes only",
        ),
    ] {
        let refused = helm(&scratch, &values);
        let message = String::from_utf8_lossy(&refused.stderr);
        assert!(!refused.status.success() && message.contains(reason), "{reason}: {message}");
    }
}

/// The objects of the example cluster with further values.
fn made_with(test: &str, values: &str) -> Objects {
    made(&Scratch::new(test), &format!("{EXAMPLE}\n{values}"))
}

fn find<'a>(objects: &'a Objects, kind: &str, name: &str) -> &'a Value {
    &objects[&(kind.to_owned(), name.to_owned())]
}

fn pod_of<'a>(objects: &'a Objects, kind: &str, name: &str) -> &'a Value {
    &find(objects, kind, name)["spec"]["template"]["spec"]
}

#[test]
fn loading_modules_is_optional() {
    let objects = made_with("chart-modules", "loadModules: false");
    let pod = pod_of(&objects, "DaemonSet", "ballast-csi-node").to_string();
    assert!(!pod.to_lowercase().contains("module") && pod.contains("hostPath"), "{pod}");
    assert!(!pod.contains(r#""path":"/""#), "only modprobe needs the host's root: {pod}");
}

#[test]
fn storage_pods_hold_their_nodes_against_karpenter_where_no_operator_runs() {
    let scratch = Scratch::new("chart-karpenter");
    for (values, wanted) in [(EXAMPLE, Some("true")), ("disks: [/x]", None)] {
        let objects = made(&scratch, values);
        let metadata = &find(&objects, "DaemonSet", "ballastd")["spec"]["template"]["metadata"];
        assert_eq!(metadata["annotations"]["karpenter.sh/do-not-disrupt"].as_str(), wanted);
    }
}

#[test]
fn the_kubelets_folder_changes_everywhere() {
    let objects = made_with("chart-kubelet", "kubeletDir: /var/lib/k0s/kubelet/");
    let pod = pod_of(&objects, "DaemonSet", "ballast-csi-node").to_string();
    assert!(pod.contains("path=/var/lib/k0s/kubelet/plugins/"), "{pod}");
    assert!(!pod.contains("/var/lib/kubelet"), "{pod}");
}

#[test]
fn pods_take_scheduling_and_resources_and_keep_the_rest() {
    let values = "
priorityQuota: true
pods:
  storage: {nodeSelector: {disk: fast}, resources: {requests: {cpu: 250m}}}
  nodePlugin: {tolerations: [], priorityClassName: '', resources: {requests: {memory: 1Gi}}}
  controller:
    tolerations: [{key: system}]
    priorityClassName: high
    affinity: {nodeAffinity: {preferredDuringSchedulingIgnoredDuringExecution: [{weight: 1}]}}
";
    let objects = made_with("chart-pods", values);
    let storage = pod_of(&objects, "DaemonSet", "ballastd");
    assert_eq!(
        storage["nodeSelector"],
        json!({"disk": "fast", "ballast.storage/storage-node": "true"})
    );
    let merged = json!({"requests": {"cpu": "250m", "memory": "3Gi"}, "limits": {"memory": "3Gi"}});
    assert_eq!(storage["containers"][0]["resources"], merged);
    let node = pod_of(&objects, "DaemonSet", "ballast-csi-node");
    assert_eq!(node["nodeSelector"], json!({"kubernetes.io/os": "linux"}));
    assert_eq!((&node["tolerations"], &node["priorityClassName"]), (&json!([]), &json!("")));
    assert_eq!(node["containers"][0]["resources"]["limits"], json!({}), "ours is below 1Gi");
    let controller = pod_of(&objects, "Deployment", "ballast-csi-controller");
    assert_eq!(controller["tolerations"], json!([{"key": "system"}]));
    assert_eq!(controller["priorityClassName"], "high");
    for kind in ["nodeAffinity", "podAntiAffinity"] {
        assert!(controller["affinity"][kind].is_object(), "{kind}");
    }
    let quota = find(&objects, "ResourceQuota", "ballast-critical-pods").to_string();
    assert!(quota.contains(&text(&storage["priorityClassName"])), "{quota}");
}

#[test]
fn classes_and_controller_can_fit_one_node() {
    let scratch = Scratch::new("chart-one");
    // An upgrade that changed a class unasked would fail.
    for (values, replicas, pods) in [("", "3", 2), ("replicas: 1\ncontrollers: 1", "1", 1)] {
        let objects = made(&scratch, &format!("{ANOTHER}{values}"));
        for class in ["ballast", "ballast-retain"] {
            assert_eq!(find(&objects, "StorageClass", class)["parameters"]["replicas"], replicas);
        }
        assert_eq!(
            find(&objects, "Deployment", "ballast-csi-controller")["spec"]["replicas"],
            pods
        );
    }
}

#[test]
fn monitors_name_ports_that_exist_and_the_rule_has_all_alerts() {
    let values = "snapshots: true\nprometheus: {podMonitor: true, rules: true, labels: {team: a}}";
    let objects = made_with("chart-prometheus", values);
    for (kind, name) in [
        ("DaemonSet", "ballastd"),
        ("Deployment", "ballast-csi-controller"),
        ("Deployment", "ballast-csi-snapshotter"),
    ] {
        let monitor = find(&objects, "PodMonitor", name);
        assert_eq!(monitor["metadata"]["labels"]["team"], "a");
        assert_eq!(monitor["spec"]["selector"], find(&objects, kind, name)["spec"]["selector"]);
        let containers = pod_of(&objects, kind, name)["containers"].as_array().expect("a list");
        for endpoint in monitor["spec"]["podMetricsEndpoints"].as_array().expect("a list") {
            let mut ports = containers.iter().filter_map(|it| it["ports"].as_array()).flatten();
            assert!(ports.any(|port| port["name"] == endpoint["port"]), "{name}: {endpoint}");
        }
    }
    let alerts = include_str!("../../../../deploy/prometheus/ballast-alerts.yaml");
    let rule = find(&objects, "PrometheusRule", "ballast").to_string();
    assert_eq!(rule.matches("\"alert\":").count(), alerts.matches("- alert:").count());
    assert!(rule.contains("{{ $labels.job }}"), "{rule}");
}

#[test]
fn dashboards_are_labelled_for_the_sidecar_and_are_those_of_the_kustomization() {
    // `null` takes a default away, as `--reuse-values` from a chart without it does.
    let none = made_with("chart-no-dashboards", "grafana: null\ndocsUrl: null");
    assert!(none.keys().all(|(_, name)| !name.contains("dashboard")));
    let values = "grafana: {dashboards: true, namespace: null, labels: null, annotations: null}";
    let plain = made_with("chart-dashboards", values);
    let values =
        "grafana: {dashboards: true, namespace: seen, labels: {a: b}, annotations: {c: d}}";
    let placed = made_with("chart-dashboards-placed", values);
    let kustomization = include_str!("../../../../deploy/grafana/kustomization.yaml");
    for board in ["cluster", "volume"] {
        let (name, file) = (format!("ballast-dashboard-{board}"), format!("ballast-{board}.json"));
        assert!(kustomization.contains(&format!("{{name: {name}, files: [{file}]}}")));
        let map = find(&plain, "ConfigMap", &name);
        let original = fs::read_to_string(repository().join("deploy/grafana").join(&file));
        assert_eq!(map["data"][&file], original.expect("it is there"));
        assert_eq!(map["metadata"]["namespace"], "ballast-system");
        assert_eq!(map["metadata"]["labels"], json!({"grafana_dashboard": "1"}));
        let metadata = &find(&placed, "ConfigMap", &name)["metadata"];
        assert_eq!(metadata["namespace"], "seen");
        assert_eq!(metadata["labels"], json!({"a": "b"}));
        assert_eq!(metadata["annotations"], json!({"c": "d"}));
    }
}

#[test]
fn alerts_and_dashboards_link_to_the_given_documents() {
    let values = "docsUrl: https://git.example/docs/\nprometheus: {rules: true}\n\
        grafana: {dashboards: true}";
    let objects = made_with("chart-docs", values);
    let rules = &find(&objects, "PrometheusRule", "ballast")["spec"]["groups"][0]["rules"];
    for rule in rules.as_array().expect("a list") {
        let link = format!("https://git.example/{}", text(&rule["annotations"]["runbook"]));
        assert_eq!(rule["annotations"]["runbook_url"], link);
        let remedy = &rule["annotations"]["remedy_url"];
        let of_reason = "https://git.example/docs/guide/trouble.md#{{ $labels.reason }}";
        assert!(remedy.is_null() || remedy == of_reason, "{remedy}");
    }
    for name in ["ballast-dashboard-cluster", "ballast-dashboard-volume"] {
        let data = find(&objects, "ConfigMap", name)["data"].to_string();
        assert!(data.contains("https://git.example/docs/guide/") && !data.contains("${docs"));
    }
}

#[test]
fn a_changed_configuration_can_replace_the_pods_that_read_it() {
    let [old, new] = ["info", "debug"].map(|level| {
        made_with("chart-restart", &format!("restartOnChange: true\nlogLevel: {level}"))
    });
    let changed = old.keys().filter(|key| old[*key] != new[*key]);
    assert_eq!(changed.map(|(_, name)| name).collect::<Vec<_>>(), ["ballast", "ballastd"]);
}

#[test]
fn the_operator_gets_a_file_that_ballastd_reads_and_pods_get_the_operators() {
    let scratch = Scratch::new("chart-operator");
    let values = "directory: /srv/pools/\nsize: 100Gi\nsnapshots: with-api\nmetrics: 0.0.0.0";
    let objects = made(&scratch, values);
    assert_eq!(made(&scratch, values), objects, "GitOps would see a change each time");
    let data = &find(&objects, "ConfigMap", "ballast")["data"];
    let own = "cluster = '0f2b5c3e-7a4d-4c1b-9e56-3d8f0a6b7c21'\nname = 'a'\ninsecure = true\njoin = ['127.0.0.1:1']";
    let [file, guard] = ["a.toml", "guard.yaml"].map(|name| scratch.file(name));
    fs::write(&file, format!("{own}\n{}", text(&data["shared"]))).expect("a file can be written");
    let ballastd = scratch::program("ballastd").display().to_string();
    let said = output(&ballastd, &["format", "--config", &file]);
    assert_eq!(
        said.status.code(),
        Some(1),
        "only the folder and the cluster are missing: {said:?}"
    );
    fs::write(&guard, text(&data["guard"])).expect("a file can be written");
    assert!(objects_of(&[guard])[0].1.to_string().contains("registry.example/ballast:0.3.0"));

    let storage = pod_of(&objects, "DaemonSet", "ballastd");
    assert_eq!(storage["containers"][0]["securityContext"]["privileged"], false);
    assert_eq!(storage.to_string().matches("\"/srv/pools\"").count(), 2, "{storage}");
    let asking =
        objects.values().map(Value::to_string).filter(|it| it.contains("BALLAST_ENDPOINT"));
    let mounts = Vec::from_iter(asking.map(|it| it.contains("\"name\":\"ballast-cluster\"")));
    assert_eq!(mounts, [true; 5]);
    let definitions = objects.values().filter(|it| it["kind"] == "CustomResourceDefinition");
    let kept =
        definitions.map(|it| it["metadata"]["annotations"]["helm.sh/resource-policy"] == "keep");
    assert_eq!(Vec::from_iter(kept), [true; 6]);
}

#[test]
fn storage_pods_get_the_files_that_their_table_for_vault_names() {
    let scratch = Scratch::new("chart-vault");
    let ballastd = scratch::program("ballastd").display().to_string();
    for (values, kind, entry) in
        [(ANOTHER, "secret", "node-a.toml"), ("disks: [/x]", "configMap", "shared")]
    {
        let more = format!("  mount: engine\n  authMount: prod\n  ca: {{{kind}: trusted}}");
        let objects = made(&scratch, &format!("{values}\n{VAULT}{more}"));
        let config = text(&find(&objects, "ConfigMap", "ballast")["data"][entry]);
        let table = r#"
[keys.vault]
address = "https://vault.invalid"
key = "disks"
mount = "engine"
role = "nodes"
auth_mount = "prod"
jwt_file = "/etc/ballast-vault/token"
ca = "/etc/ballast-vault/ca.pem"
"#;
        assert!(config.contains(table), "{config}");
        // Only a listed node's file is complete.
        if entry != "shared" {
            let file = scratch.file(entry);
            fs::write(&file, &config).expect("a file can be written");
            let said = output(&ballastd, &["format", "--config", &file]);
            assert_eq!(said.status.code(), Some(1), "only the disks are missing: {said:?}");
        }

        let pod = pod_of(&objects, "DaemonSet", "ballastd");
        let of_vault = |list: &Value| {
            let mut entries = list.as_array().expect("a list").iter();
            entries.find(|entry| entry["name"] == "vault").expect("it is there").clone()
        };
        let mount = of_vault(&pod["containers"][0]["volumeMounts"]);
        assert_eq!(mount["mountPath"], "/etc/ballast-vault");
        let volume = of_vault(&pod["volumes"]);
        let sources = &volume["projected"]["sources"];
        assert_eq!(
            sources[0]["serviceAccountToken"],
            json!({"audience": "vault", "path": "token"})
        );
        let items = json!([{"key": "ca.crt", "path": "ca.pem"}]);
        assert_eq!(sources[1][kind], json!({"name": "trusted", "items": items, "optional": true}));
    }
}

#[test]
fn incomplete_values_for_vault_are_refused_and_none_are_needed() {
    let scratch = Scratch::new("chart-vault-refused");
    for (values, reason) in [
        (VAULT.replace("role: nodes", ""), "set all three"),
        ("vault: {ca: {secret: trusted}}".to_owned(), "set all three"),
        (VAULT.replace("https://", ""), "'/vault/address'"),
        (format!("{VAULT}  ca: {{secret: a, configMap: b}}"), "either secret or configMap"),
        (format!("{VAULT}settings: {{tables: '[keys.vault]'}}"), "remove this table"),
    ] {
        let refused = helm(&scratch, &format!("disks: [/x]\n{values}"));
        let message = String::from_utf8_lossy(&refused.stderr);
        assert!(!refused.status.success() && message.contains(reason), "{reason}: {message}");
    }
    // As after `--reuse-values` from a chart without the value.
    let objects = made(&scratch, "disks: [/x]\nvault: null");
    assert!(objects.values().all(|object| !object.to_string().contains("vault")));
}

#[test]
fn each_further_disk_gets_its_memory() {
    let objects = made(&Scratch::new("chart-disks"), "disks: [/dev/a*, /dev/b*, /dev/c*]");
    let resources = &pod_of(&objects, "DaemonSet", "ballastd")["containers"][0]["resources"];
    assert_eq!([&resources["requests"]["memory"], &resources["limits"]["memory"]], ["4608Mi"; 2]);
}

#[test]
fn each_step_of_tls_gives_more_pods_a_certificate_and_the_default_is_the_last() {
    let scratch = Scratch::new("chart-tls");
    for (tls, named, renewing, clients) in [
        ("off", "off", 0, 0),
        ("storage", "storage", 1, 0),
        ("optional", "optional", 2, 4),
        ("''", "required", 2, 4),
    ] {
        let objects = made(&scratch, &format!("disks: [/x]\nsnapshots: true\ntls: {tls}"));
        let count = |words| objects.values().filter(|it| it.to_string().contains(words)).count();
        assert_eq!(find(&objects, "ConfigMap", "ballast")["data"]["tls"], named);
        assert_eq!([count("await-certificate"), count("BALLAST_TLS_DIR")], [renewing, clients]);
        assert_eq!(count("ballast-ca"), renewing.min(1), "only the operator's role names the CA");
        let storage = pod_of(&objects, "DaemonSet", "ballastd")["containers"][0].to_string();
        assert!(!storage.contains("serviceaccount"), "{storage}");
    }
}

#[test]
fn only_the_worker_gets_the_repositories_and_its_certificate_is_its_own() {
    let values =
        "disks: [/x]\nbackupSecret: far-away\npods: {backup: {nodeSelector: {uplink: fast}}}";
    let objects = made(&Scratch::new("chart-worker"), values);
    let count = |words| objects.values().filter(|it| it.to_string().contains(words)).count();
    assert_eq!([count("far-away"), count(r#""secretName":"ballast-worker""#)], [1, 1]);
    let worker = pod_of(&objects, "Deployment", "ballast-backup");
    let volumes = worker["volumes"].as_array().expect("a list").iter();
    let secrets = Vec::from_iter(volumes.filter_map(|it| it["secret"]["secretName"].as_str()));
    assert_eq!(secrets, ["far-away", "ballast-worker"]);
    assert_eq!(worker["nodeSelector"]["uplink"], "fast");
    assert_eq!(find(&objects, "ConfigMap", "ballast")["data"]["worker"], "true");
}

#[test]
fn the_worker_has_an_account_of_its_own_and_restarts_with_a_new_role() {
    let [old, new] = ["old", "new"].map(|role| {
        let account = json!({"annotations": {"eks.amazonaws.com/role-arn": role}});
        made_with("chart-role", &format!("backupSecret: far-away\nbackupServiceAccount: {account}"))
    });
    let name = "ballast-backup";
    assert_eq!(pod_of(&new, "Deployment", name)["serviceAccountName"], name);
    let annotations = &find(&new, "ServiceAccount", name)["metadata"]["annotations"];
    assert_eq!(*annotations, json!({"eks.amazonaws.com/role-arn": "new"}));
    let changed = old.keys().filter(|key| old[*key] != new[*key]);
    let changed = Vec::from_iter(changed.map(|(kind, name)| format!("{kind}/{name}")));
    assert_eq!(changed, ["Deployment/ballast-backup", "ServiceAccount/ballast-backup"]);
}

#[test]
fn groups_are_served_only_if_asked_for_and_their_class_waits_for_its_api() {
    for (values, gate, class) in [
        ("snapshots: with-api", "false", None),
        ("snapshots: true\ngroupSnapshots: true", "true", Some(false)),
        ("snapshots: with-api\ngroupSnapshots: true", "true", Some(true)),
    ] {
        let objects = made_with("chart-groups", values);
        let sidecar = &pod_of(&objects, "Deployment", "ballast-csi-snapshotter")["containers"][1];
        assert_eq!(sidecar["env"][0]["value"], gate, "{values}");
        let found = objects.values().find(|it| it["kind"] == "VolumeGroupSnapshotClass");
        assert_eq!(found.map(|it| it.to_string().contains("helm.sh/hook")), class, "{values}");
    }
}

/// Only Helm's program can be told which APIs a cluster has.
fn helm_template(arguments: &[&str]) -> Output {
    let helm = scratch::root().with_file_name("kubernetes").join("bin/helm");
    assert!(helm.exists(), "{helm:?} is missing: `scripts/test.sh sources` installs it");
    let chart = repository().join("deploy/helm").display().to_string();
    let words = ["template", "ballast", &chart, "--set=disks={/x}"];
    output(&helm.display().to_string(), &[&words[..], arguments].concat())
}

#[test]
fn openshift_assigns_the_ids_and_each_account_may_use_its_constraint() {
    let scratch = Scratch::new("chart-openshift");
    let values = "--set=snapshots=with-api,backupSecret=far-away";
    let rendered = helm_template(&[values, "--api-versions=security.openshift.io/v1"]);
    let objects = objects_in(&scratch, &rendered);
    let all = String::from_utf8_lossy(&rendered.stdout);
    for field in ["runAsUser", "runAsGroup", "fsGroup:"] {
        assert!(!all.contains(field), "{field}");
    }
    let guard = text(&find(&objects, "ConfigMap", "ballast")["data"]["guard"]);
    let guard: Value = serde_json::from_str(&guard).expect("JSON");
    for (pod, role, constraint) in [
        (pod_of(&objects, "DaemonSet", "ballastd"), "ballast-privileged", "privileged"),
        (pod_of(&objects, "DaemonSet", "ballast-csi-node"), "ballast-privileged", "privileged"),
        (&guard["spec"]["template"]["spec"], "ballast-guard", "hostnetwork-v2"),
    ] {
        let account = text(&pod["serviceAccountName"]);
        assert!(objects.contains_key(&("ServiceAccount".to_owned(), account.clone())));
        let binding = find(&objects, "RoleBinding", role);
        let subjects = binding["subjects"].as_array().expect("a list");
        assert!(subjects.iter().any(|subject| subject["name"] == account), "{binding}");
        assert_eq!(binding["roleRef"]["name"], role);
        assert_eq!(find(&objects, "Role", role)["rules"][0]["resourceNames"], json!([constraint]));
    }
    let elsewhere = String::from_utf8_lossy_owned(helm_template(&[values]).stdout);
    assert!(elsewhere.contains("runAsUser") && !elsewhere.contains("openshift"));
}

#[test]
fn groups_are_refused_where_their_api_is_missing() {
    const SNAPSHOTS: &str = "--api-versions=snapshot.storage.k8s.io/v1";
    const GROUPS: &str = "--api-versions=groupsnapshot.storage.k8s.io/v1";
    for (values, apis, is_refused) in [
        ("snapshots=true,groupSnapshots=true", &[SNAPSHOTS][..], true),
        ("snapshots=true,groupSnapshots=true", &[SNAPSHOTS, GROUPS], false),
        ("snapshots=with-api,groupSnapshots=true", &[SNAPSHOTS], false),
        ("snapshots=true", &[SNAPSHOTS], false),
    ] {
        let rendered = helm_template(&[&["--set", values][..], apis].concat());
        let message = String::from_utf8_lossy(&rendered.stderr);
        let found = (!rendered.status.success(), message.contains("lacks the API groupsnapshot"));
        assert_eq!(found, (is_refused, is_refused), "{values} {apis:?}: {message}");
    }
}
