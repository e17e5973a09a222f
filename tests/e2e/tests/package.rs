//! The packages run on an otherwise empty system, and `kubectl ballast` finds a node.

use std::fs;

use ballast_e2e::peer::free_port;
use ballast_e2e::process::{Running, output, run};
use ballast_e2e::repository;
use ballast_e2e::scratch::{self, Scratch};
use ballast_e2e::wait::until_true;
use serde_json::Value;

const CONFIG: &str = "/etc/ballast/ballastd.toml";

/// A root file system that has the package, the libraries that it names, and nothing else.
fn installed(scratch: &Scratch) -> String {
    let (folder, root) = (scratch.file("package"), scratch.file("root"));
    let script = repository().join("scripts/package.sh").display().to_string();
    let programs = format!("BALLAST_PROGRAMS={}", scratch::binaries().display());
    let made = run("env", &[&programs, &script, &folder]);
    let package = made.lines().find(|line| line.ends_with(".deb")).expect("a package");
    run("dpkg-deb", &["-x", package, &root]);
    assert_eq!(run("dpkg-deb", &["-f", package, "Package"]).trim(), "ballast");
    let needs = run("dpkg-deb", &["-f", package, "Depends"]);
    assert!(needs.starts_with("libc6 (>= 2.") && needs.trim().ends_with("libgcc-s1"), "{needs}");
    let copy = format!(
        "ldd {root}/usr/bin/ballastd {root}/usr/bin/ballastctl {root}/usr/bin/ballast-inspect \
         | grep -oE '/[^ ]*(ld-linux|libc|libm|libgcc_s)[^ ]*' | sort -u \
         | xargs cp --parents -L -t {root}"
    );
    run("bash", &["-c", &copy]);
    fs::create_dir_all(format!("{root}/etc/ballast")).expect("a folder can be made");
    root
}

/// The packaged example, changed as its comments say, for a single node.
fn configure(root: &str) {
    let example = fs::read_to_string(format!("{root}/usr/share/doc/ballast/ballastd.toml"));
    let example = example.expect("the package has it");
    let own = example.split("\n[[nodes]]\nid = 2").next().expect("the first node");
    let mut text = own
        .replace("-000000000000\"", "-000000000001\"")
        .replace("/dev/disk/by-id/CHANGE-ME", "/pool")
        .replace("10.0.0.1", "127.0.0.1");
    for port in ["10809", "7430", "7431", "7432"] {
        text = text.replace(&format!(":{port}"), &format!(":{}", free_port()));
    }
    text += "\n[volumes]\novercommit_percent = 100\n";
    fs::write(format!("{root}{CONFIG}"), text).expect("it can be written");
}

#[test]
fn a_node_runs_from_the_package_alone() {
    let scratch = Scratch::new("package");
    let root = installed(&scratch);
    let inside = |command: &[&str]| output("chroot", &[&[&root[..]], command].concat());
    let check = || inside(&["ballastd", "check", "--config", CONFIG]);
    assert_eq!(check().status.code(), Some(2), "there is no configuration");
    configure(&root);
    let before = check();
    let said = String::from_utf8_lossy(&before.stdout);
    assert!(before.status.code() == Some(1) && said.contains("wrong  /pool: "), "{said}");
    let made = inside(&["ballastd", "format", "--config", CONFIG, "--create", "256MiB"]);
    assert!(made.status.success(), "{made:?}");
    assert!(check().status.success(), "{:?}", check());

    let log = scratch.path().join("log");
    let node = ["chroot", &root, "ballastd", "run", "--config", CONFIG];
    let mut node = Running::start(&log, &node, false);
    // ballastctl finds the node through its configuration file.
    let status = || inside(&["ballastctl", "status", "--exit-code"]);
    until_true("the node serves", 30, || status().status.success());
    let create = ["ballastctl", "volume", "create", "db", "--size", "64MiB", "--replicas", "1"];
    let made = inside(&[&create[..], &["--wait"]].concat());
    assert!(made.status.success(), "{made:?}");
    let too_much =
        inside(&["ballastctl", "volume", "create", "more", "--size", "1GiB", "--replicas", "1"]);
    let said = String::from_utf8_lossy(&too_much.stderr);
    assert!(!too_much.status.success() && said.contains("overcommit_percent is 100"), "{said}");
    let too_much = inside(&["ballastctl", "volume", "resize", "db", "--size", "1GiB"]);
    let said = String::from_utf8_lossy(&too_much.stderr);
    assert!(!too_much.status.success() && said.contains("overcommit_percent is 100"), "{said}");
    let logged = node.log();
    let asked = logged.lines().find(|line| line.contains("administration: create volume"));
    let asked = asked.expect("it is logged who changes something");
    assert!(asked.contains("of=\"db\"") && asked.contains("ballastctl/"), "{asked}");
    node.signal(nix::sys::signal::Signal::SIGTERM);
    assert_eq!(node.wait(30), 0);

    let pages = format!("{root}/usr/share/man/man8/ballastctl.8.gz");
    assert!(run("zcat", &[&pages]).contains(".SH ballastctl volume create"), "all commands");
    let unit = fs::read_to_string(format!("{root}/usr/lib/systemd/system/ballastd.service"));
    assert!(unit.expect("a unit").contains(&format!("run --config {CONFIG}")));
    let completions = format!("{root}/usr/share/bash-completion/completions/ballastctl");
    run("bash", &["-c", &format!("source {completions} && complete -p ballastctl")]);
}

#[test]
fn the_plugin_asks_the_best_node_that_it_reaches() {
    let scratch = Scratch::new("plugin");
    let kubectl = scratch.file("kubectl");
    let said = |pods: &str| {
        let text = format!(
            "#!/bin/sh\ncase \"$*\" in *'get pods'*) printf '{pods}' ;; \
             *dead*) echo refused >&2; exit 1 ;; *) echo \"$*\" ;; esac\n"
        );
        fs::write(&kubectl, text).expect("it can be written");
        run("chmod", &["755", &kubectl]);
        let path = format!(
            "PATH={}:{}",
            scratch.path().display(),
            std::env::var("PATH").unwrap_or_default()
        );
        let plugin = repository().join("deploy/package/kubectl-ballast").display().to_string();
        output("env", &[&path, &plugin, "volume", "list", "-o", "json"])
    };
    for pods in [
        "a,False,false\\nbest,True,true\\n",
        "a-dead,True,true\\nbest,True,true\\n",
        // No majority, and the first pod's node is unresponsive.
        "a,False,true\\nbest,False,false\\n",
    ] {
        assert_eq!(
            String::from_utf8_lossy(&said(pods).stdout).trim(),
            "-n ballast-system exec -i best -c ballastd -- ballastctl volume list -o json"
        );
    }
    for (pods, cause) in [("", ""), ("dead,True,true\\n", "refused\n")] {
        let nobody = said(pods);
        assert_eq!(nobody.status.code(), Some(1));
        let message = format!("{cause}kubectl ballast: no ballastd pod can be reached");
        assert!(nobody.stderr.starts_with(message.as_bytes()), "{nobody:?}");
    }
}

#[test]
fn the_documented_cargo_install_command_installs_the_programs() {
    let manifest = repository().join("Cargo.toml").display().to_string();
    let how =
        ["metadata", "--no-deps", "--offline", "--format-version=1", "--manifest-path", &manifest];
    let workspace: Value = serde_json::from_str(&run(env!("CARGO"), &how)).expect("it is JSON");
    let packages = workspace["packages"].as_array().expect("a list");
    for page in ["README.md", "docs/guide/install.md"] {
        let text = fs::read_to_string(repository().join(page)).expect("it is there");
        let (_, after) = text.split_once("cargo install --locked --git URL ").expect(page);
        let mut programs = Vec::new();
        for name in after.split(['`', '\n']).next().unwrap_or_default().split(' ') {
            let package = packages.iter().find(|package| package["name"] == name);
            let package = package.unwrap_or_else(|| panic!("{page}: no package {name}"));
            let targets = package["targets"].as_array().expect("a list").iter();
            programs.extend(targets.filter(|it| it["kind"][0] == "bin").map(|it| &it["name"]));
        }
        for program in ["ballastd", "ballastctl", "ballast-inspect"] {
            assert!(programs.iter().any(|it| *it == program), "{page} installs no {program}");
        }
    }
}
