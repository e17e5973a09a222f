//! The packages run on an otherwise empty system, and `kubectl ballast` finds a node.

use std::fs;

use ballast_e2e::peer::free_port;
use ballast_e2e::process::{Running, output, run};
use ballast_e2e::repository;
use ballast_e2e::scratch::{self, Scratch};
use ballast_e2e::wait::until_true;

const CONFIG: &str = "/etc/ballast/ballastd.toml";

/// A root file system that has the package, the libraries that it names, and nothing else.
fn installed(scratch: &Scratch) -> String {
    let (folder, root) = (scratch.file("package"), scratch.file("root"));
    let script = repository().join("scripts/package.sh").display().to_string();
    let programs = format!("BALLAST_PROGRAMS={}", scratch::binaries().display());
    // Compressing unoptimised programs well would take most of the test's time.
    let made = run("env", &["DPKG_DEB_COMPRESSOR_LEVEL=0", &programs, &script, &folder]);
    let package = made.lines().find(|line| line.ends_with(".deb")).expect("a package");
    run("dpkg-deb", &["-x", package, &root]);
    assert_eq!(run("dpkg-deb", &["-f", package, "Package"]).trim(), "ballast");
    let needs = run("dpkg-deb", &["-f", package, "Depends"]);
    assert!(
        needs.starts_with("libc6 (>= 2.") && needs.trim().ends_with("tzdata, libgcc-s1"),
        "{needs}"
    );
    // A compiler of its own may keep libgcc where only this machine's loader looks.
    let copy = format!(
        "ldd {root}/usr/bin/ballastd {root}/usr/bin/ballastctl {root}/usr/bin/ballast-inspect \
         | grep -oE '/[^ ]*(ld-linux|libc|libm|libgcc_s)[^ ]*' | sort -u \
         | xargs cp --parents -L -t {root} \
         && find {root} -name 'libgcc_s*' | xargs cp -n -t {root}/lib"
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
        .replace("# insecure = true", "insecure = true")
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
    assert!(!too_much.status.success() && said.contains("overcommit_percent (100)"), "{said}");
    let too_much = inside(&["ballastctl", "volume", "resize", "db", "--size", "1GiB"]);
    let said = String::from_utf8_lossy(&too_much.stderr);
    assert!(!too_much.status.success() && said.contains("overcommit_percent (100)"), "{said}");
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
    assert_needrestart_spares_the_units(&root);
}

/// needrestart's configuration is Perl, and maps patterns of units to whether they are restarted.
fn assert_needrestart_spares_the_units(root: &str) {
    let script = r#"do shift; die $@ if $@; my $rules = $nrconf{override_rc};
        for my $unit (@ARGV) {
            print "$unit\n" if grep { $unit =~ $_ && !$rules->{$_} } keys %$rules;
        }"#;
    let file = format!("{root}/etc/needrestart/conf.d/ballast.conf");
    let units = ["ballastd.service", "ballast-mount-db.service", "ssh.service"];
    let spared = run("perl", &[&["-e", script, &file][..], &units].concat());
    assert_eq!(Vec::from_iter(spared.lines()), units[..2]);
}

#[test]
fn systemd_rates_the_unit_as_restricted() {
    let unit = repository().join("deploy/package/ballastd.service").display().to_string();
    // In tenths of the exposure. A unit without restrictions has 96.
    run("systemd-analyze", &["security", "--offline=true", "--threshold=55", &unit]);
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

/// A repository with the tracked files as they are now. Cargo installs only what is committed, and
/// can't fetch from a shallow clone.
fn committed_copy(folder: &str) {
    let script = "rm -rf \"$1\"; mkdir -p \"$1\"; cd \"$0\"
        git ls-files -z | xargs -0 cp --parents -P -t \"$1\"
        cd \"$1\"; git init -q; git add -f .
        git -c user.name=test -c user.email=test@example.org commit -q -m copy";
    run(
        "bash",
        &["-e", "-o", "pipefail", "-c", script, &repository().display().to_string(), folder],
    );
}

mod long {
    use std::path::PathBuf;

    use ballast_e2e::cluster::{Cluster, Options};

    use super::*;

    #[test]
    fn the_documented_cargo_install_command_gives_programs_that_serve_a_volume() {
        let [command, in_guide] = ["README.md", "docs/guide/install.md"].map(|page| {
            let text = fs::read_to_string(repository().join(page)).expect("it is there");
            let start = text.find("cargo install --locked --git URL ").expect(page);
            text[start..].split(['`', '\n']).next().unwrap_or_default().to_owned()
        });
        assert_eq!(command, in_guide);
        let scratch = Scratch::new("install");
        // Outside the test's folder, so that the next run finds the dependencies built.
        let kept = scratch::root().with_file_name("install").display().to_string();
        let (source, build) = (format!("{kept}/source"), format!("{kept}/build"));
        committed_copy(&source);
        // Cargo takes sources from git for unchanged, and would install the last run's programs.
        let manifest = format!("--manifest-path={source}/Cargo.toml");
        run("cargo", &["clean", "--workspace", &manifest, "--target-dir", &build]);
        let (url, root) = (format!("file://{source}"), scratch.file("root"));
        // As a user runs it: outside the checkout, and so with the machine's default Rust.
        let mut words = vec!["env", "--chdir=/", "--unset=RUSTUP_TOOLCHAIN"];
        words.extend(command.split(' ').map(|it| if it == "URL" { &url } else { it }));
        words.extend(["--debug", "--root", &root, "--target-dir", &build]);
        let mut cargo = Running::start(&scratch.path().join("cargo.log"), &words, false);
        assert_eq!(cargo.wait(1800), 0, "{}", cargo.log());
        let commit = run("git", &["-C", &source, "rev-parse", "HEAD"]);
        for program in ["ballastd", "ballastctl", "ballast-inspect", "ballast-backup"] {
            let help = run(&format!("{root}/bin/{program}"), &["--help"]);
            assert!(help.contains(program), "{help}");
            let version = run(&format!("{root}/bin/{program}"), &["--version"]);
            assert!(version.contains(&commit[..7]), "{version} is not built from {commit}");
        }

        let ballastd = PathBuf::from(format!("{root}/bin/ballastd"));
        let mut cluster = Cluster::of_program(scratch, &Options::volume(8), &ballastd);
        run("qemu-io", &["-f", "raw", "-c", "write -P 7 0 4M", &cluster.uri(1)]);
        let verify = ["--endpoint", &cluster.node(2).grpc, "volume", "verify", "demo"];
        run(&format!("{root}/bin/ballastctl"), &verify);
        cluster.kill(1);
        run("qemu-io", &["-f", "raw", "-c", "read -P 7 0 4M", &cluster.uri(2)]);
    }
}
