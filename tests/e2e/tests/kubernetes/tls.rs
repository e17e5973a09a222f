//! Certificates that nobody works for, as `docs/guide/security.md` says.

use std::time::Duration;

use ballast_e2e::guide::{Section, Shell};
use ballast_e2e::kubernetes::{Cluster, NODES, SYSTEM, until_true};
use ballast_secure::{Authority, Files, Key, Order};

use crate::database::Database;
use crate::life::{WORKER, await_guards, install_anew_in};
use crate::space::{READY, Space, claim, on, pod};

/// Waits for 2 MiB on Ballast's ports, and prints how many packets had 64 bytes of `Z` in a row.
const CAPTURE: &str = "
import signal, socket, struct
signal.alarm(120)
wire = socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM, socket.htons(3))
seen = plain = 0
while seen < 2 << 20:
    packet = wire.recv(1 << 17)
    if len(packet) > 200 and {7430, 10809, 4420} & set(struct.unpack_from('!HH', packet, 20)):
        seen += len(packet)
        plain += b'Z' * 64 in packet
print(plain)
";

fn section(heading: &str) -> Section {
    Section::for_kubernetes("security", heading)
}

/// Whether what a pod on the worker writes can be read there, and on a storage node.
fn is_on_the_wire(space: &Space) -> [bool; 2] {
    space.apply(&[claim("data", "400Mi", "ReadWriteOnce"), on(WORKER, pod("writer", "data"))]);
    space.ready("writer");
    let write = "head -c 500000 /dev/zero | tr \\\\0 Z >/data/z && sync /data/z";
    space.shell(
        "writer",
        &format!("echo w >>/data/log; (while {write}; do sleep 0.2; done) >/dev/null 2>&1 &"),
    );
    // An earlier test may have replaced the first storage nodes.
    let (pods, first) =
        ("-l=app.kubernetes.io/name=ballastd", "-o=jsonpath={.items[0].spec.nodeName}");
    let storage_node = space.cluster.kubectl(&["-n", SYSTEM, "get", "pods", pods, first]);
    let found = [WORKER, &storage_node].map(|node| {
        let said = space.cluster.node(node).output(&["python3", "-c", CAPTURE]);
        assert!(said.status.success(), "{said:?}");
        said.stdout != b"0\n"
    });
    space.delete("pod/writer");
    space.detached(&space.volume_of("data"));
    found
}

fn pod_on(cluster: &Cluster, name: &str, node: &str) -> String {
    let (ours, there) = (
        format!("-l=app.kubernetes.io/name={name}"),
        format!("--field-selector=spec.nodeName={node}"),
    );
    cluster.kubectl(&[
        "-n",
        SYSTEM,
        "get",
        "pods",
        &ours,
        &there,
        "-o=jsonpath={.items[0].metadata.name}",
    ])
}

/// What Kubernetes or the operator says to a request with the token that these words make.
fn answer_to(space: &Space, reader: &mut Shell, token: &str) -> String {
    let said = reader.run(&format!(
        "kubectl delete csr asked --ignore-not-found >/dev/null; token=$({token})
        kubectl --token=\"$token\" create --validate=false -f request.yaml 2>&1 || true"
    ));
    if !said.contains("created") {
        return said;
    }
    let get = ["get", "csr", "asked", "-o=jsonpath={.status.conditions[0].message}"];
    until_true("the answer", READY, || !space.cluster.kubectl(&get).is_empty());
    space.cluster.kubectl(&get)
}

/// No connection is plain, and a pod gets only the certificate of its own role and node.
pub fn by_default(space: &Space) {
    let (cluster, mut reader) = (space.cluster, space.reader());
    assert_eq!(is_on_the_wire(space), [false; 2]);
    assert!(!cluster.ballast(&["status"]).to_string().contains("plain-text"));
    let mut guide = section("Certificates on Kubernetes");
    assert!(reader.follow(&mut guide, 2).contains("Approved,Issued"));
    let stranger = "kubectl -n ballast-system exec ds/ballastd -- ballastctl --endpoint file:/etc/ballast/endpoints";
    assert!(reader.run_failing(&format!("{stranger} volume list")).contains("requires TLS"));
    let label = "label node worker ballast.storage/storage-node=true";
    let said = reader
        .run_failing(&format!("kubectl --as=system:node:worker --as-group=system:nodes {label}"));
    assert!(said.contains("may not make its node a storage node"), "{said}");

    let request = Key::generate().and_then(|key| key.request()).expect("it can be made");
    reader.write("request.pem", &String::from_utf8_lossy(&request));
    reader.run(
        "echo \"{apiVersion: certificates.k8s.io/v1, kind: CertificateSigningRequest, metadata: {name: asked}, \
         spec: {signerName: ballast.storage/cluster, usages: [client auth], request: $(base64 -w0 request.pem)}}\" \
         | sed '1i---' >request.yaml",
    );
    let plugin = pod_on(cluster, "ballast-csi-node", WORKER);
    let token = format!("kubectl -n {SYSTEM} create token");
    let bound =
        format!("{token} ballast-csi-node --bound-object-kind=Pod --bound-object-name={plugin}");
    let old = reader.run(&bound);
    cluster.kubectl(&["-n", &space.name, "create", "serviceaccount", "ballastd"]);
    let account = format!("--serviceaccount={}:ballastd", space.name);
    cluster.kubectl(&[
        "create",
        "clusterrolebinding",
        "asks",
        "--clusterrole=ballast-certificates",
        &account,
    ]);
    for (token, words) in [
        (bound.clone(), "host/worker"),
        (format!("{bound} --audience=another"), "Unauthorized"),
        (format!("{token} ballastd"), "is not bound to a pod"),
        (format!("{token} ballast-csi-controller"), "forbidden"),
        ("kubectl create token ballastd".to_owned(), "is not the service account"),
    ] {
        let said = answer_to(space, &mut reader, &token).replace("logged in", "Unauthorized");
        assert!(said.contains(words), "{token}: {said}");
    }
    cluster.kubectl(&["-n", SYSTEM, "delete", "pod", &plugin]);
    until_true("the end of its token", READY, || {
        let said = answer_to(space, &mut reader, &format!("echo {}", old.trim()));
        said.contains("Unauthorized") || said.contains("logged in")
    });
    cluster.kubectl(&["delete", "clusterrolebinding/asks"]);
}

fn authority(space: &Space) -> Authority {
    let mut reader = space.reader();
    let [certificate, key] = ["ca", "ca-key"].map(|name| {
        let get = format!(
            "kubectl -n {SYSTEM} get secret ballast-ca -o jsonpath='{{.data.{name}\\.pem}}'"
        );
        reader.run(&format!("{get} | base64 -d"))
    });
    Authority::from_pem(format!("{}\n", certificate.trim()).into(), key.as_bytes())
        .expect("it is one")
}

/// Each folder of certificates on the nodes, and its identity.
fn folders(cluster: &Cluster) -> Vec<(std::path::PathBuf, String)> {
    let all = NODES.map(|node| [("node", node), ("host", node)]).concat().into_iter();
    let of = |(role, node): (&str, &str)| {
        (cluster.node(node).var_lib().join("ballast-tls").join(role), format!("{role}/{node}"))
    };
    all.chain([("host", WORKER)]).map(of).collect()
}

#[track_caller]
fn until_all(cluster: &Cluster, what: &str, holds: impl Fn(Files) -> bool) {
    until_true(what, 2 * READY, || {
        folders(cluster).iter().all(|(it, _)| Files::read(&it.join("current")).is_ok_and(&holds))
    });
}

/// The CA is replaced under load. Then all restart with expired certificates, and no issuer.
pub fn never_locked_out(space: &Space) {
    let (cluster, database) = (space.cluster, Database::start_on(space, WORKER));
    let (commits, mut reader) = (database.commit(), space.reader());
    let [lose, drop_old] = section("Replacing the CA on Kubernetes").all();
    let count = |files: Files| String::from_utf8_lossy(&files.trust).matches("BEGIN").count();
    reader.run(&lose);
    until_all(cluster, "both CAs everywhere", |files| count(files) == 2);
    let ten_minutes_later = r#"--patch={"data": {"since": "0"}}"#;
    cluster.kubectl(&["-n", SYSTEM, "patch", "configmap/ballast-trust", ten_minutes_later]);
    let new = authority(space);
    until_all(cluster, "the new CA's certificates", |mut files| {
        files.trust = new.certificate().to_vec();
        files.certified().is_ok()
    });
    reader.run(&drop_old);
    until_all(cluster, "the end of the old CA", |files| count(files) == 1);
    for node in NODES {
        cluster.node(node).kill("ballastd");
        commits.await_more();
        cluster.await_health();
    }
    commits.await_more();

    let scale =
        |replicas: &str, name: &str| cluster.kubectl(&["-n", SYSTEM, "scale", replicas, name]);
    let issuers = [
        ("--replicas=1", "deploy/ballast-operator"),
        ("--replicas=2", "deploy/ballast-csi-controller"),
    ];
    issuers.iter().for_each(|(_, name)| drop(scale("--replicas=0", name)));
    let gone = "--selector=app.kubernetes.io/name in (ballast-operator, ballast-csi-controller)";
    until_true("their end", READY, || {
        cluster.kubectl(&["-n", SYSTEM, "get", "pods", gone]).is_empty()
    });
    cluster.black_out();
    let now = ballast_operator::now();
    for (folder, identity) in folders(cluster) {
        let (identity, lifetime) = (identity.parse().expect("it is one"), Duration::from_secs(60));
        let order = Order::new(identity, now - 3600, lifetime);
        let files = Key::generate().and_then(|key| new.issue(&order, &key));
        files.and_then(|it| it.write_behind(&folder, "current")).expect("they can be written");
    }
    NODES.iter().chain([&WORKER]).for_each(|node| cluster.node(node).power_on());
    database.await_rows(3 * READY);
    database.assert_has(&commits);
    assert!(cluster.ballast(&["status"]).to_string().contains(" expired "));
    issuers.iter().for_each(|(replicas, name)| drop(scale(replicas, name)));
    until_all(cluster, "renewals", |files| files.certified().is_ok_and(|it| it.expires > now));
    await_guards(cluster, &NODES);
}

/// A cluster without TLS gets it step by step, and keeps its volume.
pub fn migrated(space: &Space) {
    let (cluster, mut reader) = (space.cluster, space.reader());
    install_anew_in(space, "/var/lib/plain,tls=off");
    assert_eq!(is_on_the_wire(space), [true; 2]);
    let [storage, wait, optional, _, check, required] = section("Migrating on Kubernetes").all();
    assert!(reader.run_failing(&required).contains("one step at a time"));
    for upgrade in [storage, optional] {
        reader.run(&upgrade);
        reader.run(&wait);
    }
    // The tests' node plugins are replaced only by hand.
    cluster.kubectl(&[
        "-n",
        SYSTEM,
        "delete",
        "pods",
        "-l=app.kubernetes.io/name=ballast-csi-node",
    ]);
    until_true("no plain connection", 2 * READY, || {
        reader
            .run(&format!("({check}) >/dev/null 2>&1 && echo required || true"))
            .contains("required")
    });
    reader.run(&required);
    reader.run(&wait);
    assert_eq!(is_on_the_wire(space), [false; 2]);
    space.apply(&[pod("reader", "data")]);
    space.ready("reader");
    assert_eq!(space.shell("reader", "cat /data/log"), "w\nw");
}
