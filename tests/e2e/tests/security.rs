//! Certificates, roles and the migration to TLS, as `docs/guide/security.md` says.

use std::fs;

use ballast_api::{Client, names, v1 as api};
use ballast_csi_shim::v1::volume_capability::access_mode::Mode;
use ballast_e2e::certificates::give_certificates;
use ballast_e2e::cluster::{Cluster, Options};
use ballast_e2e::guide::{Section, Shell};
use ballast_e2e::plain::Plain;
use ballast_e2e::process::{Running, output, run};
use ballast_e2e::scratch::{Scratch, program};
use ballast_e2e::verify::Verify;
use ballast_e2e::wait::until_true;
use ballast_secure::Certificates;
use tonic::Code;

use crate::csi_driver::{Driver, HOST, mounted};

/// Leaves the fingerprint of the new key in `$key`.
fn issue(shell: &mut Shell, role: &str, name: &str) {
    let issue = format!("cluster issue {role} {name} --address 127.0.0.1 --ca ca --out {name}");
    shell.run(&format!("key=$(ballastctl {issue} -o json | jq -r .key)"));
}

/// A shell in which the guide's certificates were made, and those of the nodes.
fn with_certificates(plain: &Plain, nodes: usize) -> (Shell, Section) {
    let ports = plain.ports(1);
    let mut shell = Shell::new(&plain.scratch, &format!("127.0.0.1:{}", ports.grpc));
    shell.replace("10.0.0.1", "127.0.0.1").replace("10809", &ports.nbd.to_string());
    let mut section = Section::of("security", "Setting up TLS");
    shell.follow(&mut section, 4);
    (1..=nodes).for_each(|node| issue(&mut shell, "node", &format!("host-{node}")));
    (shell, section)
}

/// The lines of a node's file whose place [`tables`] takes.
const WITHOUT_TLS: &str = "insecure = true\n[listen]\n";

fn tables(node: usize, require: bool) -> String {
    format!("[tls]\ndir = 'host-{node}'\nrequire = {require}\n[listen]\nlocal = '{node}.sock'\n")
}

fn until_well(shell: &mut Shell, nodes: usize) {
    until_true("all is well", 60, || {
        let said = shell.run("ballastctl --tls-dir ops status --exit-code && echo well || true");
        said.contains("well") && said.contains(&format!("{nodes} of {nodes} ok"))
    });
}

/// A new cluster that requires TLS, with the volume `db`.
fn secured(test: &str, nodes: usize) -> (Plain, Shell) {
    let mut plain = Plain::described(test, nodes);
    let (mut shell, mut section) = with_certificates(&plain, nodes);
    (1..=nodes).for_each(|node| plain.edit(node, WITHOUT_TLS, &tables(node, true)));
    plain.install(nodes);
    until_well(&mut shell, nodes);
    assert!(shell.follow(&mut section, 1).contains("admin/ops"));
    shell.run(&format!(
        "ballastctl --tls-dir ops volume create db --size 8MiB --replicas {} --wait",
        nodes.min(3)
    ));
    (plain, shell)
}

/// Prints `data` for each packet of these ports on loopback that has 64 bytes of 0x5a in a row.
const CAPTURE: &str = "
import socket, struct, sys
ports = set(map(int, sys.argv[1:]))
wire = socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM, socket.htons(0x800))
wire.setsockopt(socket.SOL_SOCKET, 33, 64 << 20)
wire.bind(('lo', 0x800))
print('listening', flush=True)
while True:
    packet = wire.recv(1 << 17)
    if ports & set(struct.unpack_from('!HH', packet, 20)):
        print('data' * (b'Z' * 64 in packet) + 'end' * (b'the last words' in packet), end='', flush=True)
";

/// Whether what `write` writes can be read on any connection to the nodes.
fn is_on_the_wire(plain: &Plain, write: impl FnOnce()) -> bool {
    let ports = (1..=3).map(|node| plain.ports(node)).flat_map(|it| [it.peer, it.nbd]);
    let ports = Vec::from_iter(ports.map(|port| port.to_string()));
    let command = ["python3", "-c", CAPTURE].into_iter().chain(ports.iter().map(String::as_str));
    let log = plain.scratch.path().join("capture");
    let _ = fs::remove_file(&log);
    let capture = Running::start(&log, &Vec::from_iter(command), false);
    until_true("the capture", 20, || capture.log().contains("listening"));
    write();
    let mut last = std::net::TcpStream::connect(("127.0.0.1", plain.ports(1).nbd)).unwrap();
    std::io::Write::write_all(&mut last, b"the last words").unwrap();
    until_true("the capture's end", 20, || capture.log().contains("end"));
    capture.log().contains("data")
}

#[test]
fn a_cluster_migrates_under_load_and_goes_back() {
    let mut plain = Plain::running("tls-migration", 3);
    ["db", "other"].iter().for_each(|name| plain.create(1, name, "3"));
    let uris = [1, 2, 3].map(|node| format!("nbd://127.0.0.1:{}/db", plain.ports(node).nbd));
    let mut load = Verify::start(&plain.scratch, &uris.each_ref().map(String::as_str), &[]);
    assert!(plain.say(1, "status").contains("no TLS on any node"));
    let (mut shell, mut set_up) = with_certificates(&plain, 3);
    for node in 1..=3 {
        assert!(shell.run_failing("ballastctl cluster tls require peers").contains("host-3"));
        plain.stop(node);
        plain.edit(node, WITHOUT_TLS, &tables(node, false));
        plain.start(node);
        plain.wait_well(node, 3);
        load.progress(20, 60);
    }
    assert!(shell.follow(&mut set_up, 1).contains("1 hosts"));
    let mut steps = Section::of("security", "Migrating a running cluster");
    let refusal = shell.run_failing("ballastctl cluster tls require admin");
    assert!(
        refusal.contains("connections without TLS from 127.0.0.1"),
        "it locks itself out: {refusal}"
    );
    shell.follow(&mut steps, 2);
    let require_hosts = steps.take();
    assert!(shell.run_failing(&require_hosts).contains("connections without TLS"));
    assert!(shell.run_failing("ballastctl volume list").contains("--tls-dir"));
    shell.run(&format!("{require_hosts} --force"));
    assert!(!shell.run("ballastctl --tls-dir ops status").contains("plain-text"));
    until_true("no plain reader", 20, || !output("nbdinfo", &[&uris[0]]).status.success());
    let write = "qemu-io --object tls-creds-x509,id=tls,endpoint=client,dir=ops -c 'write -P 0x5a 0 64k' \
        --image-opts driver=nbd,host=10.0.0.1,port=10809,export=other,tls-creds=tls";
    assert!(!is_on_the_wire(&plain, || drop(shell.run(write))));

    for traffic in ["hosts", "admin", "peers"] {
        shell.run(&format!("ballastctl --tls-dir ops cluster tls allow {traffic}"));
    }
    for node in 1..=3 {
        load.progress(20, 60);
        plain.stop(node);
        plain.edit(node, &tables(node, false), WITHOUT_TLS);
        plain.start(node);
        plain.wait_well(node, 3);
    }
    load.finish().assert_ok();
    plain.io(2, "other", "read -P 0x5a 0 64k");
    assert!(is_on_the_wire(&plain, || plain.io(1, "other", "write -P 0x5a 0 64k")));
}

/// The status of a call by curl. It has no message, so one that is let in fails for that.
fn call(plain: &Plain, folder: Option<&str>, service: &str, method: &str) -> Code {
    let port = plain.ports(1).grpc;
    let way = match folder.map(|it| plain.scratch.file(it)) {
        Some(it) => format!("--cacert {it}/ca.pem --cert {it}/cert.pem --key {it}/key.pem https"),
        None => "--http2-prior-knowledge http".to_owned(),
    };
    let line = format!(
        "-s --noproxy * -D - -o /dev/null -H content-type:application/grpc -X POST \
         {way}://127.0.0.1:{port}/ballast.v1.{service}/{method}"
    );
    let said = output("curl", &Vec::from_iter(line.split(' ')));
    let code =
        ballast_e2e::guide::number_after(&String::from_utf8_lossy(&said.stdout), "grpc-status: ");
    Code::from_i32(code.unwrap_or_else(|| panic!("{method}: {said:?}")) as i32)
}

/// Each call of the proto files, with its service.
fn methods() -> Vec<(String, String)> {
    let folder = ballast_e2e::repository().join("crates/api/proto/ballast/v1");
    let protos = ["admin.proto", "backups.proto", "snapshot_groups.proto"]
        .map(|it| fs::read_to_string(folder.join(it)).unwrap());
    let (mut service, mut all) = ("", Vec::new());
    for line in protos.iter().flat_map(|it| it.lines()) {
        service = line.strip_prefix("service ").map_or(service, |it| it.trim_end_matches(" {"));
        let method = line.strip_prefix("  rpc ").and_then(|it| it.split('(').next());
        all.extend(method.map(|it| (service.to_owned(), it.to_owned())));
    }
    all
}

#[test]
fn every_method_is_tried_with_every_role_and_without_a_certificate() {
    let (plain, mut shell) = secured("tls-roles", 1);
    ["reader", "controller", "backup"].iter().for_each(|role| issue(&mut shell, role, role));
    issue(&mut shell, "token", "admin.1.1.a");
    let mut refusals = 0;
    for (service, method) in methods().iter().map(|(service, method)| (&**service, &**method)) {
        let begins = |words: &str| words.split(' ').any(|word| method.starts_with(word));
        // Which blocks hold data is a look into the volume.
        let reads =
            begins("Get List CheckStop ClusterLevel Health") && method != "ListChangedBlocks";
        let renews = method == "Renew";
        let controls = method != "DeleteSchedule"
            && begins(
                "Create Clone Delete Resize Rollback Flatten Change Modify Acquire Release List RestoreBackup",
            );
        let hosts = "GetStatus GetVolume ListNodes ClusterLevel Health SetVolumeContent Reveal \
            CloneVolume DeleteVolume AcquireLease ReleaseLease";
        for (folder, may) in [
            (Some("ops"), method != "Enroll"),
            (Some("controller"), reads || controls || renews),
            (Some("reader"), reads || renews),
            (Some("host-1"), reads),
            (Some("web-1"), begins(hosts) || renews),
            (Some("backup"), begins("Work Health") || renews),
            (Some("admin.1.1.a"), begins("Enroll Health")),
            (None, method == "Health"),
        ] {
            let refusal =
                if folder.is_some() { Code::PermissionDenied } else { Code::Unauthenticated };
            let code = call(&plain, folder, service, method);
            assert!(
                (code != refusal) == may && code != Code::Unimplemented,
                "{folder:?} {method}: {code:?}"
            );
            refusals += u32::from(!may);
        }
    }
    let counted = format!("ballast_callers_refused_total{{traffic=\"admin\"}} {refusals}\n");
    assert!(refusals > 100 && plain.page(1, "/metrics").1.contains(&counted), "{counted}");
    shell.run("ballastctl --tls-dir controller snapshot create s --volume db");
    for forced in [
        "volume attach db --host a --force --reason r --yes",
        "volume rollback db --to s --force --yes",
        "snapshot delete s --force --yes",
        "snapshot group delete g --force --yes",
        "cluster level --raise",
        "volume set db --keep-deleted 0",
        "backup delete offsite/db@1 --now",
    ] {
        let said = shell.run_failing(&format!("ballastctl --tls-dir controller {forced}"));
        assert!(said.contains("this needs the role admin"), "{forced}: {said}");
    }
    let log = plain.process(1).log();
    assert!(log.contains("reader/reader may not call DeleteVolume"), "{log}");
    assert!(log.lines().any(|it| it.contains("audit")
        && it.contains("create volume")
        && it.contains("admin/ops")));
}

#[test]
fn a_host_has_only_its_leases_until_it_is_revoked() {
    let (plain, mut shell) = secured("tls-hosts", 1);
    issue(&mut shell, "host", "web-2");
    shell.run("BALLAST_MAP_DIR=$PWD/maps; ballastctl --tls-dir ops volume create secret --size 8MiB --replicas 1");
    shell.replace("volume map db", "volume map db --nbd fuse");
    assert!(
        shell.run_failing("ballastctl --tls-dir web-1 volume map db").contains("volume attach db")
    );
    let mut hosts = Section::of("security", "Hosts");
    shell.follow(&mut hosts, 1);
    let device = shell.follow(&mut hosts, 1);
    shell.run(&format!("echo hello | dd of={} conv=fsync", device.trim()));
    shell.follow(&mut hosts, 1);
    let copy = hosts.take();
    shell.run(&copy);
    assert!(fs::read(plain.scratch.file("db.img")).unwrap().starts_with(b"hello"));
    assert!(shell.follow(&mut hosts, 1).contains("8 MiB"));
    shell.run_failing(&copy.replace("web-1", "web-2"));
    shell.run_failing(&copy.replace("@lease=41", "@ro"));
    assert!(
        plain
            .process(1)
            .log()
            .contains("host/web-2 may open only volumes that are leased to web-2")
    );
    let listed =
        shell.run("nbdinfo --list 'nbds://10.0.0.1:10809?tls-certificates=web-1' 2>&1 || true");
    assert!(!listed.contains("secret"), "{listed}");
    assert!(shell.run_failing("ballastctl --tls-dir web-2 volume show db").contains("no volume"));
    another_host_changes_nothing(&plain);

    let mut audit = Section::of("security", "Audit");
    shell.run("ballastctl --tls-dir ops plan pause");
    until_true("the event", 20, || {
        shell.run("ballastctl --tls-dir ops events").contains("admin/ops")
    });
    shell.follow(&mut audit, 1);
    assert!(
        shell.run("ballastctl --tls-dir ops cluster revoke host/Web-1 2>&1").contains("spelling")
    );
    assert!(
        shell.run("ballastctl --tls-dir ops volume attach db --host web-1 2>&1").contains("nbds:")
    );
    let mut barring = Section::of("security", "Revoking access");
    shell.run("cp -r web-1 stolen");
    let issued = shell.follow(&mut barring, 2);
    let key = issued.split("with the key ").nth(1).unwrap().split(',').next().unwrap();
    shell.replace("9c1185a5c5e9fc54612808977ee8f548", key);
    assert!(shell.run_failing("ballastctl --tls-dir web-1 status").contains("is revoked"));
    shell.run_failing(&copy);
    shell.follow(&mut barring, 1);
    shell.run(&copy);
    shell.run_failing(&copy.replace("web-1", "stolen"));
    let check = audit.take();
    assert!(shell.run(&check).contains("unchanged"));
    shell.run("sed -i -E 's/[0-9a-f]{8}$/00000000/' head.txt");
    assert!(shell.run_failing(&check).contains("the events were altered"));
}

fn another_host_changes_nothing(plain: &Plain) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let [owner, other] = ["web-1", "web-2"].map(|name| {
            let own = Certificates::open(&plain.scratch.path().join(name)).unwrap();
            Client::with_certificates([format!("127.0.0.1:{}", plain.ports(1).grpc)], Some(own))
                .unwrap()
        });
        let get = |volume: &str| api::GetVolumeRequest { volume: volume.into(), fresh: false };
        let db = owner.get_volume(get("db")).await.unwrap().volume.unwrap();
        let seen = other.get_volume(get(&db.id)).await.unwrap().volume.unwrap();
        assert_eq!((seen.name, seen.leases), Default::default());
        let source = Some(api::VolumeSource {
            source: Some(api::volume_source::Source::Volume(db.id.clone())),
        });
        let clone =
            |name| api::CreateVolumeRequest { name, source: source.clone(), ..Default::default() };
        let copy = owner
            .create_volume(clone(names::replay_copy(&db.id, "web-1")))
            .await
            .unwrap()
            .volume
            .unwrap();
        let lease = |volume: &str, host: &str| api::AcquireLeaseRequest {
            volume: volume.into(),
            host: host.into(),
            mode: 1,
            ..Default::default()
        };
        let delete = |volume: &str| api::DeleteVolumeRequest { volume: volume.into() };
        let content = api::SetVolumeContentRequest {
            volume: db.id.clone(),
            content: 4,
            epoch: db.leases[0].epoch,
            ..Default::default()
        };
        let release = api::ReleaseLeaseRequest {
            volume: db.id.clone(),
            host: "web-1".into(),
            ..Default::default()
        };
        let refusals = [
            other.create_volume(clone(names::replay_copy(&db.id, "web-2"))).await.map(drop),
            other.acquire_lease(lease(&copy.id, "web-2")).await.map(drop),
            other.delete_volume(delete(&copy.id)).await.map(drop),
            other.set_volume_content(content.clone()).await.map(drop),
            other.release_lease(release).await.map(drop),
            owner.create_volume(clone("loot".into())).await.map(drop),
            owner.acquire_lease(lease(&copy.id, "web-2")).await.map(drop),
            owner.delete_volume(delete(&db.id)).await.map(drop),
            owner.delete_volume(delete("secret")).await.map(drop),
        ];
        assert_eq!(
            refusals.map(|it| it.err().map(|it| it.code())),
            [Some(Code::PermissionDenied); 9]
        );
        owner.set_volume_content(content).await.unwrap();
        assert!(owner.delete_volume(delete(&copy.id)).await.unwrap().deleted);
        owner.delete_volume(delete(&copy.id)).await.unwrap();
    });
}

#[test]
fn only_a_leases_holder_learns_its_secrets() {
    let (mut plain, mut shell) = secured("tls-secrets", 1);
    issue(&mut shell, "host", "web-2");
    let attach = "ballastctl --tls-dir ops volume attach db --host web-1 -o json";
    let granted: serde_json::Value = serde_json::from_str(&shell.run(attach)).unwrap();
    let (volume, epoch) =
        (granted["lease"]["volume_id"].as_str(), granted["lease"]["epoch"].as_u64());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let (grpc, folder) =
        (format!("127.0.0.1:{}", plain.ports(1).grpc), plain.scratch.path().to_owned());
    let ask = |name: Option<&str>, later: u64| {
        let own = name.map(|it| Certificates::open(&folder.join(it)).unwrap());
        let (volume, epoch) = (volume.unwrap().to_owned(), epoch.unwrap() + later);
        let request = api::RevealLeaseSecretsRequest { volume, epoch };
        let answer = runtime.block_on(async {
            Client::with_certificates([&grpc], own).unwrap().reveal_lease_secrets(request).await
        });
        answer.map(|it| it.host_secret).map_err(|it| it.code())
    };
    assert_eq!(ask(Some("web-1"), 0), Ok(String::new()), "they would be of no use");
    plain.stop(1);
    plain.edit(1, "require = true", "require = false\nhosts = 'authenticated'");
    plain.start(1);
    until_well(&mut shell, 1);
    assert!(
        shell
            .run("ballastctl --tls-dir ops status --detail")
            .contains("with a secret are not encrypted")
    );
    assert_eq!(ask(Some("web-1"), 0), Err(Code::FailedPrecondition), "there is no key");
    assert!(shell.run("ballastctl --tls-dir ops status").contains("nvme-key-missing"));
    shell.follow(&mut Section::of("security", "NVMe hosts without TLS"), 1);
    until_true("the key", 60, || ask(Some("web-1"), 0).is_ok_and(|it| it.starts_with("DHHC-1:")));
    assert_eq!(ask(Some("ops"), 0), ask(Some("web-1"), 0));
    assert!(shell.run("ballastctl --tls-dir ops key status").contains("for NVMe hosts"));
    assert!(!shell.run("ballastctl --tls-dir ops status").contains("nvme-key-missing"));
    for misuse in
        ["volume create e --size 1MiB --key nvme", "volume rekey db --key nvme", "key rewrap nvme"]
    {
        assert!(
            shell
                .run_failing(&format!("ballastctl --tls-dir ops {misuse}"))
                .contains("use another key for volumes")
        );
    }
    let refusals = [ask(Some("web-2"), 0), ask(Some("web-1"), 1), ask(None, 0)];
    let codes = [Code::PermissionDenied, Code::PermissionDenied, Code::FailedPrecondition];
    assert_eq!(refusals, codes.map(Err));
    assert!(!plain.process(1).log().contains("DHHC"));
}

#[test]
fn the_csi_driver_needs_no_more_than_its_roles() {
    let mut cluster = Cluster::with("tls-csi", &Options::volume(16));
    give_certificates(&mut cluster, HOST, "").run("ballastctl cluster tls require hosts");
    let [mut driver, host] =
        [("controller", "controller"), ("node", "host")].map(|(mode, folder)| {
            let mut driver = Driver::new(&cluster.scratch, &format!("csi-{mode}"), mode, HOST);
            driver.flags = vec!["--tls-dir".to_owned(), cluster.scratch.file(folder)];
            driver.start(&cluster.nodes(), None);
            driver
        });
    driver.send_node_calls_to(host.endpoint());
    let used = driver.create("data", 32, mounted(Mode::SingleNodeWriter, "ext4"));
    driver.stage(&used).unwrap();
    let target = driver.publish(&used, "pod").unwrap();
    run("sh", &["-c", &format!("echo hello >{target}/file; sync {target}/file")]);

    // A clone of a mounted file system has a journal, which a reader replays on its own copy.
    cluster.ballastctl(1, &["volume", "create", "clone", "--from-volume", "data", "--wait"]);
    let id = cluster.ballastctl(1, &["volume", "show", "clone", "-o", "json"]);
    let id: serde_json::Value = serde_json::from_str(&id).unwrap();
    let mut clone = used.clone();
    clone.volume.volume_id = id["volume"]["id"].as_str().unwrap().to_owned();
    (clone.capability, clone.staging) =
        (mounted(Mode::MultiNodeReaderOnly, "ext4"), driver.file("clone"));
    fs::create_dir(&clone.staging).unwrap();
    clone.context = driver.attach(&clone).unwrap();
    driver.stage(&clone).unwrap();
    assert_eq!(fs::read_to_string(format!("{}/file", clone.staging)).unwrap(), "hello\n");
    assert!(cluster.ballastctl(1, &["volume", "list"]).contains("replay-"));

    driver.unpublish(&used, "pod").unwrap();
    [clone, used].iter().for_each(|it| driver.finish(it));
    assert!((1..=3).all(|id| cluster.metric(id, "ballast_callers_refused_total") == 0));
}

#[test]
fn a_development_cluster_has_tls_on_request() {
    let scratch = Scratch::new("tls-dev");
    let mut shell = Shell::new(&scratch, "");
    let starting = (ballast_e2e::scratch::lock("starting"), ballast_e2e::ports::shield_others());
    let dev = shell
        .start("ballastd dev --data d --tls --nodes 1 --pool-size 256MiB --volume v=8MiB", "log");
    until_true("its guide", 60, || dev.log().contains("Ctrl-C"));
    drop(starting);
    let line = |words| dev.log().lines().find(|it| it.contains(words)).unwrap().to_owned();
    assert!(shell.run(&line("nbdinfo")).contains("with TLS"));
    assert!(!shell.run(&line(" status")).contains("plain-text"));
}

/// The node has a network namespace of its own, where nobody else reaches its wildcard address.
#[test]
fn a_node_that_strangers_can_reach_is_open_and_passes_only_if_its_file_says_so() {
    let plain = Plain::described("open", 1);
    plain.edit(1, "nbd = [\"127.0.0.1", "nbd = [\"0.0.0.0");
    plain.format(1, &[]);
    let script = "ip link set lo up; $0 run --config $1 2>/dev/null & trap 'kill $!; wait' EXIT
        ask=\"$2 --endpoint http://127.0.0.1:$3 status\"
        for _ in $(seq 600); do $ask -o json | grep -q '\"health\": \"open\"' && break; sleep .1; done
        $ask --exit-code; echo \"exit code $?\"";
    let (ballastd, ctl) = (ballast_e2e::plain::ballastd(), program("ballastctl"));
    let (file, port) = (plain.file(1), plain.ports(1).grpc.to_string());
    let words = ["-n", "bash", "-c", script, &ballastd, &file, ctl.to_str().unwrap(), &port];
    let said = run("unshare", &words);
    assert!(said.contains("nodes-open") && said.contains("exit code 0"), "{said}");
    plain.edit(1, "insecure = true\n", "");
    let said = run("unshare", &words);
    assert!(said.contains("nodes-open") && said.contains("exit code 3"), "{said}");
}

mod long {
    use ballast_e2e::plain::ballastd;
    use ballast_e2e::wait::until;

    use super::*;

    #[test]
    fn a_revoked_node_is_readmitted_although_another_has_died() {
        let (mut plain, mut shell) = secured("tls-no-quorum", 3);
        shell.run("ballastctl --tls-dir ops cluster tls require peers");
        shell.run("ballastctl --tls-dir ops cluster tls require admin");
        shell.run("ballastctl --tls-dir ops cluster revoke node/host-2");
        plain.kill(3);
        assert!(shell.run("ballastctl --tls-dir ops status").contains("Both need a quorum"));
        let without = |node| format!("{WITHOUT_TLS}local = '{node}.sock'\n");
        for node in [1, 2] {
            plain.kill(node);
            plain.edit(node, &tables(node, true), &without(node));
            plain.start(node);
        }
        issue(&mut shell, "node", "host-2");
        let readmit =
            "ballastctl --endpoint unix:$PWD/1.sock cluster readmit node/host-2 --key $key || true";
        until_true("the readmission", 60, || shell.run(readmit).contains("is readmitted"));
        assert!(shell.run_failing("ballastctl volume list").contains("listen.local"));
        for node in [1, 2] {
            plain.kill(node);
            plain.edit(node, &without(node), &tables(node, true));
            plain.start(node);
        }
        let create = "ballastctl --tls-dir ops snapshot create s --volume db --if-absent \
                      && echo made || true";
        until_true("a snapshot", 60, || shell.run(create).contains("made"));
    }

    #[test]
    fn a_backup_worker_takes_a_new_certificate_while_it_runs() {
        let (plain, mut shell) = secured("tls-worker", 1);
        issue(&mut shell, "backup", "worker");
        shell.write("backup.toml", "[repositories.offsite]\nurl = './store'\nkey_file = 'key'");
        shell.run("ballast-backup --config backup.toml init");
        let node = format!("127.0.0.1:{}", plain.ports(1).grpc);
        let run =
            format!("ballast-backup --config backup.toml run --tls-dir worker --cluster {node}");
        let _worker = shell.start(&run, "worker.log");
        let ctl = "ballastctl --tls-dir ops";
        until_true("the worker", 60, || {
            shell.run(&format!("{ctl} backup repositories")).contains("offsite")
        });
        shell.run(&format!("{ctl} cluster revoke backup/worker"));
        issue(&mut shell, "backup", "worker");
        shell.run(&format!("{ctl} cluster readmit backup/worker --key $key"));
        shell.run(&format!("{ctl} backup create --volume db --wait --timeout 90"));
    }

    #[test]
    fn a_readmission_goes_by_the_key_whatever_the_issuers_clocks_said() {
        let (_plain, mut shell) = secured("tls-clocks", 1);
        let (ctl, issue) =
            ("ballastctl --tls-dir ops", "ballastctl cluster issue admin eve --ca ca");
        shell.run(&format!("faketime -f +2m {issue} --out stolen; {ctl} cluster revoke admin/eve"));
        shell.run(&format!("key=$(faketime -f -1m {issue} --out fresh -o json | jq -r .key)"));
        let readmit = format!("{ctl} cluster readmit admin/eve");
        assert!(shell.run_failing(&readmit).contains("--key"));
        shell.run(&format!("{readmit} --key $key && ballastctl --tls-dir fresh status"));
        assert!(shell.run_failing("ballastctl --tls-dir stolen status").contains("other key"));
        shell.run(&format!("{issue} --out fresh --keep-key && ballastctl --tls-dir fresh status"));
        let by_openssl = "openssl pkey -in fresh/key.pem -pubout -outform DER | sha256sum";
        assert_eq!(shell.run(by_openssl)[..32], *shell.run("echo -n $key"));
    }

    #[test]
    fn a_node_keeps_its_certificate_until_the_next_one_begins() {
        let (plain, mut shell) = secured("tls-early", 1);
        let issue = "ballastctl cluster issue node host-1 --address 127.0.0.1 --ca ca --out host-1";
        shell.run(&format!("faketime -f +365d {issue}"));
        until_true("the note", 60, || {
            shell.run("ballastctl --tls-dir ops status").contains("certificate-early")
        });
        shell.run("nbdinfo 'nbds://10.0.0.1:10809/db?tls-certificates=ops'");
        let checked = output(&ballastd(), &["check", "--config", &plain.file(1)]);
        assert!(String::from_utf8_lossy(&checked.stdout).contains("begins only in"), "{checked:?}");
    }

    #[test]
    fn a_replaced_ca_stays_dropped_whatever_a_nodes_files_say() {
        let (mut plain, mut shell) = secured("tls-dropped", 3);
        let id = "0f2b5c3e-7a4d-4c1b-9e56-3d8f0a6b7c21";
        shell.run(&format!("mv ca first; ballastctl cluster init-ca --cluster {id} --out ca"));
        shell.run("cp -r ops old; cat ca/ca.pem | tee -a old/ca.pem ops/ca.pem >>host-1/ca.pem");
        let until_status = |shell: &mut Shell, words, is_there| {
            let status = "ballastctl --tls-dir ops status";
            until_true(words, 60, || shell.run(status).contains(words) == is_there);
        };
        until_status(&mut shell, "cas-differ", true);
        shell.run("cat ca/ca.pem | tee -a host-2/ca.pem >>host-3/ca.pem");
        until_status(&mut shell, "cas-differ", false);
        issue(&mut shell, "admin", "ops");
        let [drop_ca, renew] = Section::of("security", "A lost or stolen CA").all();
        assert!(shell.run_failing(&drop_ca).contains("no node trusts a CA that is older"));
        (1..=3).for_each(|node| issue(&mut shell, "node", &format!("host-{node}")));
        let dropped = format!("{drop_ca} || true");
        until_true("the drop", 60, || shell.run(&dropped).contains("dropped"));
        plain.stop(3);
        plain.start(3);
        until_status(&mut shell, "ca-dropped", true);
        for node in 1..=3 {
            let list = format!(
                "ballastctl --tls-dir old --endpoint 127.0.0.1:{} volume list",
                plain.ports(node).grpc
            );
            until_true("the refusal", 20, || {
                shell.run(&format!("{list} 2>&1 || true")).contains("has dropped")
            });
            shell.replace("node-a", &format!("host-{node}")).replace("ca2", "ca").run(&renew);
        }
        until_well(&mut shell, 3);
    }

    #[test]
    fn a_recovery_warns_of_a_revoked_survivor() {
        let (mut plain, mut shell) = secured("tls-recovery", 4);
        shell.run("ballastctl --tls-dir ops cluster revoke node/host-4");
        // A later commit makes sure that node 1 has stored the revocation as applied.
        shell.run("ballastctl --tls-dir ops plan pause");
        plain.stop(1);
        let recover =
            format!("ballastd recover --config {} --lost host-2 --lost host-3", plain.file(1));
        assert!(shell.run(&recover).contains("host-4 is revoked"));
        assert!(!shell.run(&format!("{recover} --lost host-4")).contains("revoked"));
    }

    #[test]
    fn wrong_files_are_named_and_root_is_never_locked_out() {
        let (mut plain, mut shell) = secured("tls-files", 1);
        let as_root = format!("BALLAST_ENDPOINT= BALLAST_CONFIG={} ballastctl", plain.file(1));
        shell.run("cp host-1/cert.pem good.pem; head -c 200 good.pem >host-1/cert.pem");
        shell.run("ballastctl --tls-dir ops cluster revoke admin/ops");
        assert!(shell.run_failing("ballastctl --tls-dir ops status").contains("is revoked"));
        let noted = || {
            Some(shell.run(&format!("({as_root} status)")))
                .filter(|it| it.contains("certificate-unusable"))
        };
        assert!(until("the note", 60, noted).contains("cert.pem has an incomplete"));
        shell.run(&format!("({as_root} cluster readmit admin/ops --since 0)"));
        shell.run("ballastctl --tls-dir ops status");

        // The CA is lost, and replaced.
        let init =
            "ballastctl cluster init-ca --cluster 0f2b5c3e-7a4d-4c1b-9e56-3d8f0a6b7c21 --out ca";
        assert!(shell.run_failing(init).contains("already holds a CA"));
        shell.run(&format!("rm -r ca; {init}; cp -r ops old; cat ca/ca.pem >>old/ca.pem"));
        issue(&mut shell, "admin", "ops");
        let said = shell.run_failing("ballastctl --tls-dir ops status");
        assert!(said.contains("lacks the CA") && !said.contains("check that ballastd"), "{said}");
        assert!(
            shell
                .run_failing("ballastctl cluster issue admin a --ca ca --out ca")
                .contains("must not be distributed")
        );
        issue(&mut shell, "node", "host-1");
        shell.run("cp ca/ca.pem host-1/");
        until_well(&mut shell, 1);
        assert!(shell.run_failing("ballastctl --tls-dir old status").contains("lacks the CA"));

        plain.stop(1);
        shell.run(&init.replace("0f2b", "1111").replace("--out ca", "--out foreign"));
        for (made, words) in [
            ("node host-2 --ca ca", "cluster issue node host-1"),
            ("host host-1 --ca ca", "belongs to host/host-1"),
            ("node host-1 --ca foreign", "is for cluster 1111"),
        ] {
            shell.run(&format!("ballastctl cluster issue {made} --out host-1"));
            let ended = output(&ballastd(), &["run", "--config", &plain.file(1)]);
            assert!(String::from_utf8_lossy(&ended.stderr).contains(words), "{ended:?}");
        }
    }
}
