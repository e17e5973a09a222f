//! Encrypted volumes and their keys, as `docs/guide/security.md` says.

use std::assert_matches;
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;

use ballast_e2e::guide::{Section, Shell};
use ballast_e2e::plain::Plain;
use ballast_e2e::process::output;
use ballast_e2e::verify::Verify;
use ballast_e2e::wait::until_true;

/// A cluster whose nodes share the folder `keys`, which `make_key` fills first.
fn cluster(test: &str, nodes: usize, make_key: impl FnOnce(&Plain, &mut Shell)) -> (Plain, Shell) {
    let mut plain = Plain::described(test, nodes);
    let endpoints = (1..=nodes).map(|node| format!("127.0.0.1:{}", plain.ports(node).grpc));
    let mut shell = Shell::new(&plain.scratch, &Vec::from_iter(endpoints).join(","));
    make_key(&plain, &mut shell);
    plain.install(nodes);
    plain.wait_well(1, nodes);
    until_true("the newest level", 60, || plain.json(1, "cluster level")["level"] == 7);
    (plain, shell)
}

/// Whether a pool has 64 of these letters in a row.
fn is_on_a_pool(plain: &Plain, letter: char) -> bool {
    let pools = [1, 2, 3].map(|node| plain.scratch.file(&format!("pool-{node}")));
    let row = letter.to_string().repeat(64);
    let code = output("grep", &["-qaF", &row, &pools[0], &pools[1], &pools[2]]).status.code();
    assert_matches!(code, Some(0 | 1), "grep has ended with {code:?}");
    code == Some(0)
}

fn restart_all(plain: &mut Plain, nodes: usize) {
    (1..=nodes).for_each(|node| plain.kill(node));
    (1..=nodes).for_each(|node| plain.start(node));
}

#[test]
fn pools_hold_no_plain_text_and_a_missing_key_harms_nothing() {
    let mut guide = Section::of("security", "Encrypted volumes");
    let (mut plain, mut shell) = cluster("encrypted", 3, |_, shell| drop(shell.run(&guide.take())));
    shell.replace("100GiB", "8MiB").follow(&mut guide, 1);
    plain.io(1, "db", "write -P 0x5a 512 1M");
    shell.run("ballastctl volume create copy --from-volume db --wait");
    plain.io(2, "copy", "write -P 0x5a 2M 64k");
    plain.create(1, "open", "3");
    plain.io(1, "open", "write -P 0x59 0 4k");
    assert_eq!((is_on_a_pool(&plain, 'Y'), is_on_a_pool(&plain, 'Z')), (true, false));
    assert_eq!(plain.json(1, "volume show copy")["volume"]["encryption"]["key_version"], 1);
    let refusal = shell.run_failing("ballastctl volume create x --size 8MiB --key other");
    assert!(refusal.contains("key new other"), "{refusal}");

    assert!(shell.run("ballastctl status").contains("key-not-saved"));
    shell.run("mkdir safe && cp keys/default.1 safe/");
    shell.replace("/mnt/safe", "safe").follow(&mut guide, 1);
    assert!(!shell.run("ballastctl status").contains("key-not-saved"));

    // As after a new installation, which has made another key of that name.
    shell.run("rm -r keys && ballastctl key new --dir keys");
    assert!(shell.run_failing("ballastctl key confirm keys/default.1").contains("error"));
    restart_all(&mut plain, 3);
    let status = plain.wait_status(1, "no reachable replica has the key");
    assert!(status.contains("key-missing"), "{status}");
    let refusal = shell.run_failing("ballastctl volume create x --size 8MiB --encrypted");
    assert!(refusal.contains("is missing on"), "{refusal}");
    for command in ["ballastctl key confirm safe/default.1", "ballastctl volume rekey db"] {
        let refusal = shell.run_failing(command);
        assert!(refusal.contains("default.1") && refusal.contains("is missing on"), "{refusal}");
    }
    assert!(!plain.ctl(1, &["node", "ok-to-stop", "host-1"]).status.success());
    plain.io(1, "open", "read -P 0x59 0 4k");
    shell.run("cp safe/default.1 keys/old.1");
    plain.io(3, "copy", "read -P 0x5a 512 1M");
    plain.wait_well(1, 3);
    shell.run("ballastctl volume verify db");

    (1..=3).for_each(|node| plain.stop(node));
    let export = "ballast-inspect export pool-2 copy copy.raw";
    assert!(shell.run_failing(export).contains("give --keys"));
    shell.run(&format!("umask 022; touch copy.raw.partial; {export} --keys safe"));
    assert_eq!(shell.run("stat -c %a copy.raw").trim(), "600");
    let image = fs::read(plain.scratch.file("copy.raw")).unwrap();
    let is_written = |at: usize| (512..512 + (1 << 20)).contains(&at) || at >> 16 == 32;
    assert!(image.iter().enumerate().all(|(at, &byte)| byte == 0x5a * u8::from(is_written(at))));
}

#[test]
fn a_rekey_erases_the_plain_blocks_and_says_where_some_remain() {
    let new = "ballastctl key new --dir keys";
    let (mut plain, mut shell) = cluster("erased", 3, |_, shell| drop(shell.run(new)));
    for (name, write) in [("db", "write -P 0x5a 0 4M"), ("kept", "write -P 0x59 0 1M")] {
        plain.create(1, name, "3");
        plain.io(1, name, write);
    }
    shell.run("ballastctl snapshot create monday --volume kept");
    let said = shell.run("ballastctl volume rekey kept --wait");
    assert!(said.contains("Unencrypted data remains in the snapshots monday"), "{said}");
    let said = shell.run("ballastctl volume rekey db --wait");
    assert_eq!(said.trim(), "volume db is encrypted with a new data key");
    assert_eq!((is_on_a_pool(&plain, 'Y'), is_on_a_pool(&plain, 'Z')), (true, false));

    plain.stop(3);
    shell.run("ballastctl snapshot delete monday --yes");
    let said = shell.run("ballastctl volume rekey kept --wait");
    assert!(said.contains("on the pools of host-3 (the pool is unreachable)."), "{said}");
    assert!(shell.run("ballastctl status").contains("plain-data-remains"));
    plain.start(3);
    until_true("it is erased", 60, || !shell.run("ballastctl volume show kept").contains("Plain"));
    assert!(!is_on_a_pool(&plain, 'Y'));
    plain.io(3, "db", "read -P 0x5a 0 4M");
    plain.io(3, "kept", "read -P 0x59 0 1M");
}

#[test]
fn keys_are_rotated_under_load() {
    let new = "ballastctl key new --dir keys";
    let (mut plain, mut shell) = cluster("rotated", 3, |_, shell| drop(shell.run(new)));
    plain.create(1, "db", "3");
    let uris = [1, 2, 3].map(|node| format!("nbd://127.0.0.1:{}/db", plain.ports(node).nbd));
    let mut load = Verify::start(&plain.scratch, &uris.each_ref().map(String::as_str), &[]);
    load.progress(200, 60);
    shell.run("ballastctl volume rekey db");
    plain.kill(1);
    load.progress(20, 60);
    plain.start(1);
    plain.wait_well(1, 3);

    let mut guide = Section::of("security", "Rotating keys");
    assert!(shell.follow(&mut guide, 1).contains("default.2"));
    let has_it = |it: &serde_json::Value| it["missing_on"].as_array().is_some_and(Vec::is_empty);
    until_true("all have it", 60, || has_it(&plain.json(1, "key status")["keys"][1]));
    let confirm = "ballastctl key confirm keys/default.2";
    assert!(shell.run_failing(confirm).contains("in use is default.1 (fingerprint"));
    shell.run("ballastctl volume create new --size 8MiB --encrypted --wait");
    assert!(shell.run_failing(confirm).contains("volume db still needs a key version older"));
    plain.stop(3);
    assert!(shell.run_failing("ballastctl key rewrap default").contains("keep the older"));
    assert!(shell.run("ballastctl key status").contains("perhaps needed"));
    plain.start(3);
    plain.wait_well(1, 3);
    assert!(shell.follow(&mut guide, 2).contains("no longer needed"));
    assert!(shell.follow(&mut guide, 1).contains("is encrypted with a new data key"));
    shell.run(&format!("{confirm} && rm keys/default.1"));
    restart_all(&mut plain, 3);
    load.progress(20, 60);
    load.finish().assert_ok();
    plain.wait_well(1, 3);
    shell.run("ballastctl volume verify db");
}

/// Serves as a Vault that accepts only the token `good`, with a lease of 3 s. Returns its address.
fn mock_vault() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = format!("http://{}", listener.local_addr().unwrap());
    // One answer suits both a renewal and a decryption.
    let granted = serde_json::json!({
        "auth": { "client_token": "good", "lease_duration": 3, "renewable": true },
        "data": { "plaintext": "A".repeat(43) + "=" },
    });
    std::thread::spawn(move || {
        for mut stream in listener.incoming().map(Result::unwrap) {
            let mut request = Vec::new();
            let _hung_up = BufReader::new(&stream).read_until(b'}', &mut request);
            let (status, body) = match String::from_utf8_lossy(&request).contains("token: good") {
                true => (200, granted.to_string()),
                false => (403, r#"{"errors": ["permission denied"]}"#.to_owned()),
            };
            let head = format!("HTTP/1.0 {status} -\r\nContent-Length: {}\r\n\r\n", body.len());
            let _hung_up = stream.write_all((head + &body).as_bytes());
        }
    });
    address
}

/// A cluster whose key only [`mock_vault`] decrypts, with the encrypted volume `db` on all nodes.
fn with_mock_vault(test: &str, nodes: usize) -> (Plain, Shell) {
    let address = mock_vault();
    let (plain, mut shell) = cluster(test, nodes, |plain, shell| {
        shell.run("mkdir keys; echo vault:v1:abc >keys/default.1; echo good >token");
        let table = format!(
            "[keys.vault]\naddress = '{address}'\nkey = 'k'\ntoken_file = 'token'\n[memory]\n"
        );
        (1..=nodes).for_each(|node| plain.edit(node, "[memory]\n", &table));
    });
    until_true("all have the key", 60, || {
        plain.json(1, "key status")["keys"][0]["missing_on"].as_array().is_some_and(Vec::is_empty)
    });
    let create = "ballastctl volume create db --size 8MiB --encrypted --wait";
    shell.run(&format!("{create} --replicas {nodes}"));
    plain.io(1, "db", "write -P 0x5a 0 1M");
    (plain, shell)
}

/// Waits until node 1 reports that Vault refuses a token, and checks that `db` still serves.
fn wait_refused(plain: &Plain) {
    let status = plain.wait_status(1, "key-not-reloadable");
    assert!(status.contains("could not load its keys again after a restart"), "{status}");
    assert!(status.contains("permission denied") && !status.contains("key-missing"), "{status}");
    assert_eq!(plain.ctl(1, &["status", "--exit-code"]).status.code(), Some(3), "degraded");
    plain.io(1, "db", "read -P 0x5a 0 1M");
}

#[test]
fn a_refused_vault_token_degrades_the_status_and_stops_no_volume() {
    let (plain, mut shell) = with_mock_vault("vault-mock", 1);
    shell.run("echo revoked >token");
    wait_refused(&plain);
    shell.run("echo good >token");
    plain.wait_well(1, 1);
}

/// The readiness probe of the chart's storage pods.
const READY: &str = "/readyz?include=sync";

fn is_ready(plain: &Plain, node: usize) -> bool {
    let url = format!("http://127.0.0.1:{}{READY}", plain.ports(node).metrics);
    ballast_e2e::http::get(&url).is_ok_and(|(code, _)| code == 200)
}

/// Restarts a node, and waits until its replica of `db` is in sync and its probe has a verdict.
/// Returns whether a rolling update would go on.
fn update(plain: &mut Plain, node: usize) -> bool {
    plain.stop(node);
    plain.start(node);
    plain.wait_status(node, "3 of 3 ok");
    until_true("the replicas are in sync", 60, || {
        let shown = plain.json(node % 3 + 1, "volume show db");
        shown["replicas"].as_array().unwrap().iter().all(|replica| replica["in_sync"] == true)
    });
    let lacks_key = || plain.page(node, READY).1.contains("lacks the key of volume db");
    until_true("a verdict", 60, || is_ready(plain, node) || lacks_key());
    is_ready(plain, node)
}

#[test]
fn a_rolling_update_stops_at_the_first_node_that_cannot_load_its_keys() {
    let (mut plain, mut shell) = with_mock_vault("vault-update", 3);
    until_true("all are ready", 60, || (1..=3).all(|node| is_ready(&plain, node)));
    shell.run("echo revoked >token");
    wait_refused(&plain);
    plain.wait_status(1, "node host-1 could not load");
    let refusal = shell.run_failing("ballastctl node ok-to-stop host-1 >&2");
    assert!(refusal.contains("host-1 could not load key default.1 again"), "{refusal}");

    assert_eq!((1..=3).find(|&node| !update(&mut plain, node)), Some(1));
    assert_eq!(plain.page(1, "/in-sync").0, 503);
    assert!(is_ready(&plain, 2) && is_ready(&plain, 3), "a rollout replaces unready pods at once");
    plain.io(2, "db", "write -P 0x59 1M 1M");
    plain.io(1, "db", "read -P 0x5a 0 1M");
    let counts_one = |line: &str| {
        line.starts_with("ballast_volume_replicas_not_in_sync{volume=\"db\"")
            && line.ends_with(" 1")
    };
    until_true("the metric", 60, || {
        (1..=3).any(|node| plain.page(node, "/metrics").1.lines().any(counts_one))
    });
    assert!(!is_ready(&plain, 1));

    shell.run("echo good >token");
    until_true("the update goes on", 60, || is_ready(&plain, 1));
    plain.wait_well(1, 3);
}

mod long {
    use std::time::Duration;

    use ballast_e2e::process::Running;

    use super::*;

    #[test]
    fn a_clone_is_unavailable_without_the_key_of_its_deleted_source() {
        let new = "ballastctl key new --dir keys && ballastctl key new other --dir keys";
        let (mut plain, mut shell) = cluster("source-key", 1, |_, shell| drop(shell.run(new)));
        shell.run("ballastctl volume create db --size 8MiB --replicas 1 --encrypted --wait");
        plain.io(1, "db", "write -P 0x5a 0 1M");
        shell.run("ballastctl volume create copy --from-volume db --key other --wait");
        shell.run("ballastctl volume delete db --yes && mv keys/default.1 .");
        restart_all(&mut plain, 1);
        plain.wait_status(1, "volume copy is encrypted, and no reachable replica has the key");
        shell.run("mv default.1 keys");
        plain.io(1, "copy", "read -P 0x5a 0 1M");
    }

    #[test]
    fn rekeys_that_fit_only_one_by_one_are_not_all_begun() {
        let new = "ballastctl key new --dir keys";
        let (plain, mut shell) = cluster("rekey-space", 1, |_, shell| drop(shell.run(new)));
        let pool = |field: &str| plain.json(1, "pool list")["pools"][0][field].as_u64().unwrap();
        let mib = (pool("capacity_bytes") * 15 / 100) >> 20;
        for name in ["a", "b", "c", "d"] {
            plain.say(1, &format!("volume create {name} --size {mib}MiB --replicas 1 --wait"));
            plain.io(1, name, &format!("write -P 0x5a 0 {mib}M"));
            plain.say(1, &format!("snapshot create of-{name} --volume {name}"));
            let used =
                || plain.json(1, &format!("volume show {name}"))["volume"]["used_bytes"].take();
            until_true("its space", 60, || used() == mib << 20);
        }
        until_true("the pool's space", 120, || pool("used_bytes") >= (4 * mib) << 20);
        let said = shell.run("for it in a b c d; do ballastctl volume rekey $it 2>&1 & done; wait");
        assert!((1..4).contains(&said.matches("Wait for other rekeys").count()), "{said}");
    }

    fn start_vault(plain: &Plain, port: u16) -> Running {
        let (home, address) = (plain.scratch.path().display(), format!("127.0.0.1:{port}"));
        let (home, listen) = (format!("HOME={home}"), format!("-dev-listen-address={address}"));
        let certificates = format!("-dev-tls-cert-dir={}", plain.scratch.path().display());
        let server =
            ["vault", "server", "-dev-tls", "-dev-root-token-id=root", &listen, &certificates];
        let command = [&["env", &home, "VAULT_DISABLE_MLOCK=true"][..], &server].concat();
        let vault = Running::start(&plain.scratch.path().join("vault"), &command, false);
        until_true("Vault", 60, || vault.log().contains("Root Token"));
        vault
    }

    /// A token lasts only by its renewals, and the node notices when the token is revoked.
    fn use_short_tokens(plain: &mut Plain, shell: &mut Shell) {
        // Enough for a node's restart on a busy machine.
        const TTL_SECONDS: u64 = 8;
        let policy = r#"path "transit/decrypt/ballast" { capabilities = ["update"] }"#;
        shell.write("policy.hcl", policy);
        shell.run("vault policy write ballast policy.hcl");
        let new_token = format!(
            "vault token create -policy=ballast -orphan -period={TTL_SECONDS}s -field=token \
             >token.new && mv token.new token"
        );
        shell.run(&new_token);
        std::thread::sleep(Duration::from_secs(3 * TTL_SECONDS));
        restart_all(plain, 1);
        plain.wait_well(1, 1);
        plain.io(1, "db", "read -P 0x5a 0 1M");

        shell.run("vault token revoke \"$(cat token)\"");
        wait_refused(plain);
        shell.run(&new_token);
        plain.wait_well(1, 1);
    }

    #[test]
    fn keys_come_from_vault_whose_outage_harms_only_a_node_that_starts() {
        // Vault also listens on the next port.
        let port = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
        let mut vault = None;
        let (mut plain, mut shell) = cluster("vault", 1, |plain, shell| {
            vault = Some(start_vault(plain, port));
            let address = format!("https://127.0.0.1:{port}");
            shell.run(&format!(
                "export VAULT_ADDR={address} VAULT_TOKEN=root VAULT_CACERT=vault-ca.pem; \
                 mkdir keys; echo root >token; vault secrets enable transit"
            ));
            shell.follow(&mut Section::of("security", "Keys in Vault"), 2);
            let table = format!(
                "[keys.vault]\naddress = '{address}'\nkey = 'ballast'\ntoken_file = 'token'\n\
                 ca = 'vault-ca.pem'\n[memory]\n"
            );
            plain.edit(1, "[memory]\n", &table);
        });
        until_true("the key", 60, || plain.say(1, "key status").contains("not in use"));
        shell.run("ballastctl volume create db --size 8MiB --replicas 1 --encrypted --wait");
        shell.run("ballastctl key confirm keys/default.1");
        plain.io(1, "db", "write -P 0x5a 0 1M");

        use_short_tokens(&mut plain, &mut shell);

        shell.run("echo wrong >token");
        plain.io(1, "db", "read -P 0x5a 0 1M");
        restart_all(&mut plain, 1);
        assert!(plain.wait_status(1, "permission denied").contains("key-unusable"));
        plain.wait_status(1, "key-missing");
        let vault = vault.unwrap();
        vault.signal(nix::sys::signal::Signal::SIGSTOP);
        shell.run("echo root >token");
        plain.wait_status(1, "Vault does not answer");
        vault.signal(nix::sys::signal::Signal::SIGCONT);
        plain.io(1, "db", "read -P 0x5a 0 1M");

        plain.stop(1);
        let export = "ballast-inspect export pool-1 db db.raw --keys keys";
        assert!(shell.run_failing(export).contains("decrypt it first"));
        shell.run("mkdir plain");
        shell.replace("/dev/nvme1n1", "pool-1");
        shell.follow(&mut Section::of("security", "Exporting an encrypted volume"), 2);
        shell.run("head -c 1M db.raw | tr -d Z | cmp - /dev/null");
    }
}
