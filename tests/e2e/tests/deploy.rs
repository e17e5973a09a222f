//! Checks the manifests in `deploy/` against Kubernetes' own types, the programs that they start,
//! and each other. Needs no Kubernetes cluster.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Output;
use std::sync::OnceLock;

use ballast_csi_shim::DRIVER_NAME;
use ballast_csi_shim::parameters::{Parameters, repository_of};
use ballast_e2e::cluster::Cluster;
use ballast_e2e::kubernetes::build_check;
use ballast_e2e::process::{output, run};
use ballast_e2e::repository;
use ballast_e2e::scratch::{self, Scratch};
use serde_json::Value;

/// The first five have a Kustomization.
const FOLDERS: [&str; 7] = [
    "deploy/kubernetes",
    "deploy/file-pools",
    "deploy/backups",
    "deploy/snapshots",
    "deploy/group-snapshots",
    "deploy/snapshot-controller",
    "deploy/examples",
];

fn read(path: &str) -> String {
    fs::read_to_string(repository().join(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

fn checker() -> &'static str {
    static BUILT: OnceLock<String> = OnceLock::new();
    BUILT.get_or_init(|| build_alone(".", "manifest-check"))
}

/// Builds a Go program of `deploy/check`. Two tests must not write the same program at once.
pub fn build_alone(package: &str, name: &str) -> String {
    let _alone = scratch::lock(name);
    build_check(package, name)
}

/// Every manifest, by its path from the repository's root.
fn manifests() -> Vec<String> {
    let mut found = Vec::new();
    for folder in FOLDERS {
        for entry in fs::read_dir(repository().join(folder)).expect("it is there").flatten() {
            let name = entry.file_name().into_string().expect("names are UTF-8");
            if name.ends_with(".yaml") {
                found.push(format!("{folder}/{name}"));
            }
        }
    }
    found.sort();
    found
}

fn check(files: &[String]) -> Output {
    let paths: Vec<String> =
        files.iter().map(|file| repository().join(file).display().to_string()).collect();
    output(checker(), &paths.iter().map(String::as_str).collect::<Vec<_>>())
}

/// All objects, with the file's path, as Kubernetes' types read them.
fn objects() -> Vec<(String, Value)> {
    objects_of(&manifests())
}

/// As [`objects`], of these files.
pub fn objects_of(files: &[String]) -> Vec<(String, Value)> {
    let checked = check(files);
    assert!(checked.status.success(), "{}", String::from_utf8_lossy(&checked.stderr));
    let root = format!("{}/", repository().display());
    let lines = String::from_utf8(checked.stdout).expect("JSON is UTF-8");
    lines
        .lines()
        .map(|line| {
            let mut line: Value = serde_json::from_str(line).expect("the checker prints JSON");
            let file = text(&line["file"]).replace(&root, "");
            (file, line["document"].take())
        })
        .collect()
}

/// The complete objects: no Kustomizations and no patches.
pub fn whole_objects() -> Vec<(String, Value)> {
    let whole = |(file, object): &(String, Value)| {
        let patches =
            ["deploy/file-pools/ballastd.yaml", "deploy/group-snapshots/csi-snapshotter.yaml"];
        !patches.contains(&file.as_str()) && object["kind"] != "Kustomization"
    };
    objects().into_iter().filter(whole).collect()
}

pub fn text(value: &Value) -> String {
    value.as_str().unwrap_or_else(|| panic!("{value} is not a text")).to_owned()
}

fn texts(value: &Value) -> Vec<String> {
    value.as_array().map_or_default(|all| all.iter().map(text).collect())
}

fn list(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

/// The pod in an object, if there is one.
fn pod(object: &Value) -> Option<&Value> {
    match object["kind"].as_str() {
        Some("Pod") => Some(&object["spec"]),
        _ => Some(&object["spec"]["template"]["spec"]).filter(|spec| spec.is_object()),
    }
}

fn containers(pod: &Value) -> impl Iterator<Item = &Value> {
    list(&pod["initContainers"]).chain(list(&pod["containers"]))
}

/// `--name` of `--name=value`.
fn flag(argument: &str) -> Option<&str> {
    Some(argument.split('=').next().unwrap_or(argument)).filter(|flag| flag.starts_with("--"))
}

/// Whether one object has all labels that another selects by.
fn selects(selector: &Value, labels: &Value) -> bool {
    let wanted = selector.as_object().expect("a selector has labels");
    !wanted.is_empty() && wanted.iter().all(|(key, value)| labels[key] == *value)
}

/// Lines of a page that are commands, each with the heading and the paragraph that it follows.
fn commands(page: &str) -> Vec<(String, String)> {
    let (mut heading, mut paragraph, mut found) = ("", "", Vec::new());
    for line in page.lines() {
        let indent = line.len() - line.trim_start().len();
        match line.trim() {
            "" => {}
            command if indent >= 4 => {
                found.push((format!("{heading} {paragraph}"), command.into()))
            }
            text if text.starts_with('#') => (heading, paragraph) = (text, ""),
            text => paragraph = text,
        }
    }
    found
}

#[test]
fn commands_of_the_guide_work_or_are_said_to_need_kubernetes() {
    let cluster = Cluster::start("guide");
    let nodes = cluster.nodes();
    let endpoints: Vec<&str> = nodes.iter().map(|node| node.grpc.as_str()).collect();
    let nbd = nodes[0].nbd.replace("nbd://", "");
    let path = format!("{}:{}", scratch::binaries().display(), std::env::var("PATH").expect("set"));
    let begin = format!("set -e\nexport PATH='{path}' BALLAST_ENDPOINT={}\n", endpoints.join(","));
    let (mut script, mut of_kubernetes) = (begin, 0);
    for page in ["install", "first-volume", "node-failure", "durability", "sizing"] {
        for (about, command) in commands(&read(&format!("docs/guide/{page}.md"))) {
            let program = command.split([' ', '=']).next().unwrap_or_default();
            match program {
                "kubectl" | "helm" => {
                    assert!(about.contains("[k8s]"), "{page}: not marked: {command}");
                    of_kubernetes += 1;
                }
                "export" => {
                    script += &format!("export BALLAST_ENDPOINT={}\n", endpoints.join(","));
                }
                "ballastctl" | "nbdinfo" => {
                    // The cluster picks the epoch: use the one that attach printed.
                    let export = command
                        .replace("first@lease=41", "${said##* }")
                        .replace("first@ro,lease=41", "first@ro,lease=${said##*=}");
                    let command = export.replace("10.0.0.1:10809", &nbd);
                    script += &match command.contains("volume attach") {
                        true => format!("said=$({command}\n)\necho \"$said\"\n"),
                        false => format!("{command}\n"),
                    };
                }
                // These need a network or take hours; `ballastd dev` has its own tests.
                "scripts/image.sh" | "cargo" | "grep" => {}
                // `tests/e2e/tests/package.rs` covers the steps for plain hosts.
                "scripts/package.sh" | "apt" | "systemctl" | "ballastd" => {}
                _ => panic!("{page}: what is {command:?}?"),
            }
        }
    }
    assert!(of_kubernetes > 8, "only {of_kubernetes} commands for Kubernetes");
    // A later page forces a lease on the volume that an earlier page deletes, so recreate it.
    let force =
        script.find("said=$(ballastctl volume attach first --host node-b").expect("it is there");
    script.insert_str(force, "ballastctl volume create first --size 1GiB --replicas 3 --wait\n");
    run("bash", &["-c", &script]);
}

#[test]
fn the_image_is_built_by_the_pinned_toolchain_from_programs_that_exist() {
    let recipe = read("deploy/Containerfile");
    let toolchain = read("rust-toolchain.toml");
    let channel = toolchain.lines().find_map(|line| line.strip_prefix("channel = "));
    let channel = channel.expect("it is pinned").trim_matches('"');
    assert!(recipe.contains(&format!("/rust:{channel}-")), "another Rust than {channel}");
    assert!(recipe.contains(&format!("RUSTUP_TOOLCHAIN={channel}\n")));
    let manifests = ["daemon", "tools", "csi-shim", "crates/operator"]
        .map(|it| read(&format!("{it}/Cargo.toml")));
    let copied: Vec<&str> = recipe
        .split_whitespace()
        .filter_map(|word| word.strip_prefix("/src/target/release/"))
        .collect();
    assert!(copied.len() >= 3, "{copied:?}");
    for name in copied {
        let is_built = manifests.iter().any(|it| it.contains(&format!("name = \"{name}\"")));
        assert!(is_built, "no crate makes {name}");
    }
}

#[test]
fn the_udev_rule_knows_the_names_of_the_drivers_devices() {
    let rule = read("deploy/udev/62-ballast.rules");
    let pattern = |attribute: &str| {
        let (_, rest) = rule.split_once(&format!("{{{attribute}}}==\"")).expect("it is matched");
        rest.split('"').next().expect("it is quoted").trim_matches('*').to_owned()
    };
    assert_eq!(pattern("model"), ballast_nvme_tcp::names::MODEL);
    let name = ballast_csi_shim::names::read_only_devices("id", 1);
    assert!(format!("/{name}").starts_with(&pattern("loop/backing_file")), "{name}");
}

/// The programs that the node plugin starts, and their Debian packages.
const TOOLS: [(&str, &str); 12] = [
    ("blkid", "util-linux"),
    ("blockdev", "util-linux"),
    ("e2fsck", "e2fsprogs"),
    ("resize2fs", "e2fsprogs"),
    ("mkfs.ext4", "e2fsprogs"),
    ("mkfs.xfs", "xfsprogs"),
    ("xfs_growfs", "xfsprogs"),
    ("xfs_logprint", "xfsprogs"),
    ("losetup", "mount"),
    ("mount", "mount"),
    ("modprobe", "kmod"),
    ("ss", "iproute2"),
];

fn sources_below(folder: &Path) -> String {
    let entries = std::fs::read_dir(folder).expect("a folder");
    let text = |path: PathBuf| match path.is_dir() {
        true => sources_below(&path),
        false => std::fs::read_to_string(&path).expect("a source file"),
    };
    entries.map(|entry| text(entry.expect("an entry").path())).collect()
}

#[test]
fn the_image_has_the_programs_that_the_node_plugin_starts() {
    let recipe = read("deploy/Containerfile");
    let installed = recipe.split("--no-install-recommends").nth(1).expect("what is installed");
    let installed: Vec<&str> = installed.lines().next().unwrap_or_default().split(' ').collect();
    assert!(installed.contains(&"ca-certificates"), "the worker checks S3 servers with them");
    let source = ["csi-shim/src", "crates/attach/src"]
        .map(|it| sources_below(&repository().join(it)))
        .concat();
    let calls = ["tools::must(\"", "tools::run(\""].map(|call| source.split(call).skip(1));
    let named = calls.into_iter().flatten().filter_map(|after| after.split('"').next());
    let made = TOOLS.map(|(tool, _)| tool).into_iter().filter(|tool| tool.starts_with("mkfs."));
    for tool in named.chain(made) {
        let known = TOOLS.iter().find(|(known, _)| *known == tool);
        let (_, package) = known.unwrap_or_else(|| panic!("which package has {tool}?"));
        assert!(installed.contains(package), "{tool} of {package} is not in the image");
    }
}

mod long {
    use super::*;

    #[test]
    fn every_field_is_known_to_the_api_that_the_manifest_names() {
        let objects = objects();
        assert!(objects.len() > 25, "only {} objects", objects.len());
        for folder in &FOLDERS[..5] {
            let file = format!("{folder}/kustomization.yaml");
            let (_, list_of) = objects.iter().find(|(path, _)| *path == file).expect("it is there");
            let resources = texts(&list_of["resources"]);
            let patches: Vec<String> =
                list(&list_of["patches"]).map(|it| text(&it["path"])).collect();
            for name in
                manifests().iter().filter_map(|path| path.strip_prefix(&format!("{folder}/")))
            {
                let named = name == "kustomization.yaml"
                    || resources.iter().chain(&patches).any(|it| it == name);
                assert!(named, "{file} does not name {name}");
            }
            for path in resources.iter().chain(&patches) {
                assert!(repository().join(folder).join(path).exists(), "{file} names {path}");
            }
        }
    }

    #[test]
    fn the_manifest_checker_names_invalid_fields() {
        let scratch = Scratch::new("manifests");
        let file = scratch.file("wrong.yaml");
        let refused = |manifest: &str, from: &str, to: &str| {
            let text = read(manifest);
            assert!(text.contains(from), "{manifest} has no {from:?}");
            fs::write(&file, text.replacen(from, to, 1)).expect("a file can be written");
            let output = output(checker(), &[&file]);
            assert!(!output.status.success(), "{to:?} passes in {manifest}");
            String::from_utf8_lossy_owned(output.stderr)
        };
        let daemon = "deploy/kubernetes/ballastd.yaml";
        let definitions = "deploy/snapshot-controller/crds.yaml";
        for (manifest, from, to, says) in [
            (definitions, "snapshotHandle:", "snapshotId:", "spec.source lacks snapshotHandle"),
            (
                definitions,
                "readyToUse: {type: boolean",
                "readyToUse: {type: string",
                "readyToUse has type",
            ),
            (definitions, "operator: {type: string", "op: {type: string", "[] lacks operator"),
            ("deploy/examples/snapshot.yaml", "source:", "from:", "spec.from"),
            (daemon, "hostNetwork:", "hostNetwrok:", "hostNetwrok"),
            (daemon, "hostNetwork:", "hostnetwork:", "hostnetwork"),
            (daemon, "readOnlyRootFilesystem", "readOnlyRootFileSystem", "readOnlyRootFileSystem"),
            (daemon, "memory: 3Gi", "memory: 3Gb", "quantities"),
            (daemon, "minReadySeconds: 60", "minReadySeconds: soon", "minReadySeconds"),
            (daemon, "hostNetwork: true", "hostNetwork: true\n      hostNetwork: true", "already"),
            (daemon, "type: spc_t", "type: container_t", "close-socket-folder needs seLinux"),
            (daemon, "privileged: true", "seLinuxOptions: {level: s0}", "ballastd needs seLinux"),
            ("deploy/examples/last-copy.yaml", "seLinuxOptions:", "# ", "shell needs seLinux"),
            (daemon, "kind: DaemonSet", "kind: DemonSet", "DemonSet"),
            (daemon, "apiVersion: apps/v1", "apiVersion: apps/v1beta1", "apps/v1beta1"),
            (daemon, "spec:\n", "spec: {\n", "yaml"),
            (
                "deploy/kubernetes/csidriver.yaml",
                "attachRequired",
                "attachedRequired",
                "attachedRequired",
            ),
            ("deploy/kubernetes/rbac.yaml", "verbs:", "verb:", "\"rules[0].verb\""),
            ("deploy/examples/postgresql.yaml", "storageClassName", "storageClass", "storageClass"),
        ] {
            let message = refused(manifest, from, to);
            assert!(message.contains(says), "{to:?}: not {says:?}: {message}");
        }
        fs::write(&file, "# nothing\n").expect("a file can be written");
        assert!(!output(checker(), &[&file]).status.success(), "an empty manifest passes");
    }

    #[test]
    fn our_programs_accept_the_flags_in_the_manifests() {
        let mut seen = BTreeSet::new();
        for (file, object) in objects() {
            for container in pod(&object).into_iter().flat_map(containers) {
                let image = container["image"].as_str().unwrap_or_default();
                let ours = image == "ballast" || image.starts_with("registry.example/ballast:");
                let Some(name) = container["command"][0].as_str().filter(|_| ours) else {
                    continue;
                };
                let arguments = texts(&container["args"]);
                seen.insert(name.to_owned());
                if ["sh", "sleep"].contains(&name) {
                    continue;
                }
                let program = scratch::program(name).display().to_string();
                // A word before the flags is a command, with flags of its own.
                let words = arguments.iter().map(String::as_str);
                let command: Vec<&str> = words.take_while(|word| flag(word).is_none()).collect();
                let help = run(&program, &[&command[..], &["--help"]].concat());
                let known: BTreeSet<&str> =
                    help.split(|c: char| c.is_whitespace() || c == ',').filter_map(flag).collect();
                for argument in &arguments[command.len()..] {
                    let flag = flag(argument).unwrap_or_else(|| panic!("{file}: {argument}"));
                    assert!(known.contains(flag), "{file}: {name} does not know {flag}:\n{help}");
                }
            }
        }
        assert_eq!(
            seen.into_iter().collect::<Vec<_>>(),
            ["ballast-backup", "ballast-csi", "ballastd", "sh", "sleep"]
        );
    }

    #[test]
    fn sidecars_are_pinned_and_accept_their_flags() {
        let known = read("deploy/check/sidecars.txt");
        let mut seen = 0;
        for (file, object) in objects() {
            for container in pod(&object).into_iter().flat_map(containers) {
                let Some(image) = container["image"].as_str() else { continue };
                let tag = image.rsplit_once(':').map(|(_, tag)| tag);
                // kustomization.yaml sets the tag of our image.
                let pinned = image == "ballast" || tag.is_some_and(|tag| tag != "latest");
                assert!(pinned, "{file}: {image} has no version");
                if !image.starts_with("registry.k8s.io/") {
                    continue;
                }
                seen += 1;
                let line = known.lines().find_map(|line| line.strip_prefix(&format!("{image} ")));
                let line = line.unwrap_or_else(|| panic!("{file}: {image} is not in sidecars.txt"));
                for argument in texts(&container["args"]) {
                    let flag = flag(&argument).unwrap_or_else(|| panic!("{file}: {argument}"));
                    let is_known = line.split(' ').any(|known| known == &flag[2..]);
                    assert!(is_known, "{file}: {image} does not know {flag}");
                }
            }
        }
        assert!(seen >= 6, "only {seen} sidecars");
    }

    #[test]
    fn configurations_are_ones_that_ballastd_reads() {
        let scratch = Scratch::new("manifest-config");
        let objects = objects();
        let (_, map) =
            objects.iter().find(|(_, it)| it["kind"] == "ConfigMap").expect("there is one");
        let files = map["data"].as_object().expect("it has data");
        let mut endpoints = Vec::new();
        for (name, contents) in files.iter().filter(|(name, _)| name.ends_with(".toml")) {
            let (contents, file) = (text(contents), scratch.file(name));
            fs::write(&file, &contents).expect("a file can be written");
            let ballastd = scratch::program("ballastd").display().to_string();
            let refused = output(&ballastd, &["format", "--config", &file]);
            let message = String::from_utf8_lossy_owned(refused.stderr);
            // The only error is that this machine lacks the disk.
            assert_eq!(refused.status.code(), Some(1), "{name}: {message}");
            assert!(message.contains("/dev/disk/by-id/nvme-example_"), "{name}: {message}");
            let node = name.strip_suffix(".toml").expect("it was filtered");
            assert!(contents.contains(&format!("name = \"{node}\"")), "{name}: other names");
            let grpc = contents.lines().find_map(|line| line.strip_prefix("grpc = "));
            endpoints.push(format!("http://{}", grpc.expect("it is set").trim_matches('"')));
            for (key, port) in [("grpc", 7431), ("metrics", 7432), ("peer", 7430)] {
                let listens = contents.lines().any(|line| {
                    line.starts_with(&format!("{key} = ")) && line.contains(&format!(":{port}\""))
                });
                assert!(listens, "{name}: {key} is not on the DaemonSet's port {port}");
            }
        }
        assert_eq!(endpoints.join(","), text(&files["endpoints"]));
    }

    #[test]
    fn the_driver_finds_its_nodes_socket_in_a_folder_that_only_root_enters() {
        let objects = whole_objects();
        let named = |name: &str| {
            let mut all = objects.iter().map(|(_, it)| it).filter(|it| it["kind"] == "DaemonSet");
            all.find(|it| it["metadata"]["name"] == name).expect(name)
        };
        let [storage, driver] =
            ["ballastd", "ballast-csi-node"].map(|it| pod(named(it)).expect(it));
        let arguments = texts(&driver["containers"][0]["args"]);
        let socket =
            arguments.iter().find_map(|it| it.strip_prefix("--nbd-socket=")).expect("a flag");
        let (folder, _) = socket.rsplit_once('/').expect("a path");
        let on_host = |pod: &Value, kind: &str| {
            let mount = list(&pod[kind][0]["volumeMounts"]).find(|it| it["mountPath"] == folder);
            let name = &mount.expect("the folder is mounted")["name"];
            list(&pod["volumes"]).find(|it| it["name"] == *name).expect("a volume")["hostPath"]
                .clone()
        };
        let shared = on_host(driver, "containers");
        assert_eq!(shared["type"], "DirectoryOrCreate", "a node may have no ballastd");
        assert_eq!(on_host(storage, "containers"), shared);
        assert_eq!(on_host(storage, "initContainers"), shared);
        assert_eq!(storage["initContainers"][0]["command"][2], format!("chmod 700 {folder}"));
        let flag = format!("--nbd-socket={socket}");
        assert!(texts(&storage["containers"][0]["args"]).iter().any(|it| **it == flag));
    }

    #[test]
    fn the_hosts_modprobe_loads_what_the_images_cannot() {
        let objects = objects_of(&["deploy/kubernetes/csi-node.yaml".to_owned()]);
        let driver = objects.iter().find_map(|(_, object)| pod(object)).expect("there is one");
        let loader = &driver["initContainers"][0];
        let stand_ins = r#"modprobe() { test "$1" = tls; }; chroot() { echo "$*"; }"#;
        let script = format!("{stand_ins}\n{}", text(&loader["command"][2]));
        // The exit code depends on this machine's modules.
        let asked = String::from_utf8_lossy_owned(output("sh", &["-c", &script]).stdout);
        assert_eq!(asked, "/host modprobe nvme-tcp\n/host modprobe nbd max_part=0\n");
        let mount = list(&loader["volumeMounts"]).find(|mount| mount["mountPath"] == "/host");
        let name = &mount.expect("the host's root is mounted")["name"];
        let volume = list(&driver["volumes"]).find(|volume| volume["name"] == *name);
        assert_eq!(volume.expect("it is there")["hostPath"]["path"], "/");
    }

    #[test]
    fn objects_fit_together() {
        let objects = whole_objects();
        let is_there = |kind: &str, name: &Value| {
            objects.iter().any(|(_, it)| it["kind"] == kind && it["metadata"]["name"] == *name)
        };
        for (file, object) in &objects {
            let selector = &object["spec"]["selector"]["matchLabels"];
            let labels = &object["spec"]["template"]["metadata"]["labels"];
            if labels.is_object() {
                assert!(selects(selector, labels), "{file}: a selector that does not select");
            }
            let spec = pod(object).unwrap_or(&Value::Null);
            let account = &spec["serviceAccountName"];
            assert!(account.is_null() || is_there("ServiceAccount", account), "{file}: {account}");
            let claimed = list(&object["spec"]["volumeClaimTemplates"]).map(|it| &it["metadata"]);
            let volumes: Vec<&Value> =
                list(&spec["volumes"]).chain(claimed).map(|it| &it["name"]).collect();
            for container in containers(spec) {
                for mount in list(&container["volumeMounts"]) {
                    assert!(
                        volumes.contains(&&mount["name"]),
                        "{file}: no volume {}",
                        mount["name"]
                    );
                }
            }
            for subject in list(&object["subjects"]) {
                assert!(is_there("ServiceAccount", &subject["name"]), "{file}: {subject}");
                let role = &object["roleRef"];
                assert!(is_there(&text(&role["kind"]), &role["name"]), "{file}: {role}");
            }
            let given = object["parameters"].as_object().into_iter().flatten();
            let given = given.map(|(key, value)| (key.clone(), text(value))).collect();
            match text(&object["kind"]).as_str() {
                "StorageClass" => {
                    assert!(is_there("CSIDriver", &object["provisioner"]), "{file}");
                    Parameters::parse(&given).unwrap_or_else(|refused| panic!("{file}: {refused}"));
                }
                "VolumeSnapshotClass" | "VolumeGroupSnapshotClass" => {
                    assert!(is_there("CSIDriver", &object["driver"]), "{file}");
                    repository_of(&given).unwrap_or_else(|refused| panic!("{file}: {refused}"));
                }
                "VolumeSnapshot" => {
                    let class = &object["spec"]["volumeSnapshotClassName"];
                    let is_static =
                        object["spec"]["source"]["volumeSnapshotContentName"].is_string();
                    assert!(is_static || is_there("VolumeSnapshotClass", class), "{file}: {class}");
                }
                "CSIDriver" => assert_eq!(object["metadata"]["name"], DRIVER_NAME),
                "PodDisruptionBudget" => {
                    let chosen = |it: &Value| {
                        selects(selector, &it["spec"]["template"]["metadata"]["labels"])
                    };
                    let is_some =
                        objects.iter().any(|(_, it)| it["kind"] == "Deployment" && chosen(it));
                    assert!(is_some, "{file}: it is about nothing");
                }
                _ => {}
            }
        }
    }

    /// A cluster may lack the snapshot API, or its distribution may manage it.
    #[test]
    fn only_the_opt_in_folders_touch_the_snapshot_api() {
        let objects = objects();
        for (file, object) in &objects {
            let is_definition = object["kind"] == "CustomResourceDefinition";
            assert_eq!(is_definition, file == "deploy/snapshot-controller/crds.yaml", "{file}");
            if FOLDERS[..3].iter().any(|folder| file.starts_with(&format!("{folder}/"))) {
                assert!(!object.to_string().contains("snapshot"), "{file}: {object}");
            }
        }
        let images = |folder: &str| {
            let file = format!("{folder}/kustomization.yaml");
            &objects.iter().find(|(path, _)| *path == file).expect("it is there").1["images"]
        };
        for folder in ["deploy/snapshots", "deploy/backups"] {
            assert_eq!(images(folder), images("deploy/kubernetes"));
        }
    }
}
