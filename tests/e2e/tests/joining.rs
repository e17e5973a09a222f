//! Join tokens, on hosts in namespaces of their own, as `docs/guide/joining.md` says.

use ballast_e2e::guide::{Section, Shell};
use ballast_e2e::site::Site;
use ballast_e2e::wait::until_true;

const INIT: &str = "ballastctl cluster init --disk disk";
const JOIN: &str = "ballastd join --disk disk <../token";

fn until_status(shell: &mut Shell, words: &str) {
    until_true(words, 60, || shell.run("ballastctl status || true").contains(words));
}

fn until_well(shell: &mut Shell, nodes: usize) {
    let well = format!("ballastctl status --exit-code | grep '{nodes} of {nodes} ok' || true");
    until_true("all is well", 60, || !shell.run(&well).is_empty());
}

fn assert_refused(shell: &Shell, command: &str, words: &str) {
    let said = shell.run_failing(command);
    assert!(said.contains(words) && !said.contains("ballast1-"), "{command}: {said}");
}

fn log_in(node: &mut Shell, client: &mut Shell, identity: &str) {
    node.run(&format!("ballastctl cluster token {identity} >../token"));
    client.run("ballastctl login <../token");
}

#[test]
fn six_commands_lead_to_a_mounted_volume_and_only_certificates_get_in() {
    let mut site = Site::new("join-six");
    let [mut a, mut b, mut c, mut web] =
        ["node-a", "node-b", "node-c", "web-1"].map(|name| site.boot(name));
    let [init, join, create, mkfs, mount] =
        Section::of("joining", "A cluster in six commands").all();
    let said = a.run(&format!("{init} | tee ../token"));
    let token = said.lines().last().unwrap().to_owned();
    assert!(b.run_typing(&join, said.trim()).contains("node-b of cluster"), "all lines are pasted");
    c.run(&format!("{join} <../token"));
    a.replace("100GiB", "32MiB");
    [create, mkfs, mount].iter().for_each(|command| _ = a.run(command));
    a.run("echo hello >/mnt/file && umount /mnt && ballastctl volume unmap db");
    until_well(&mut a, 3);
    assert!(a.run("ballastctl volume show db -o json").contains("\"replicas\": 3"));
    assert_refused(&web, JOIN, "is used up: node/node-c enrolled with it");

    assert_refused(&web, "ballastctl --endpoint 10.0.0.2 volume list", "requires TLS");
    assert_refused(&web, "qemu-img info nbd://10.0.0.2/db", "requires TLS for hosts");
    web.run_failing("curl -sS --noproxy '*' http://10.0.0.2:7432/metrics");
    web.write("plain.toml", &a.run("sed '/^.tls/,$d; s/^name.*/insecure = true/; /^address/d; s/node-a.disk/web-1\\/disk/' /etc/ballast/ballastd.toml"));
    assert_refused(&web, "ballastd format --config plain.toml", "requires TLS");

    let [new_token, login] = Section::of("joining", "Hosts and administrators").all();
    b.run(&format!("{new_token} >../token"));
    web.run(&format!("{login} <../token"));
    assert!(a.run("ballastctl volume attach db --host web-1").contains("nvme-cli has no TLS"));
    let read = "mount \"$(ballastctl volume map db)\" /mnt && cat /mnt/file && umount /mnt";
    assert_eq!(web.run(read), "hello\n");
    web.run("ballastctl volume unmap db && ballastctl --endpoint http://10.0.0.3:7431 node list");
    web.follow(&mut Section::of("joining", "Renewal"), 1);

    assert!(a.run("ballastctl events").contains("enroll: host/web-1"));
    let key = a.run("sed -n 2p /etc/ballast/ca/ca-key.pem");
    let told = a.run("cat ../node-?/log; ballastctl events; ballastctl support-bundle");
    assert!(
        !told.contains(key.trim())
            && !told.contains("ballast1-")
            && !told.contains(&token[200..260])
    );
    assert!(!told.contains("ERROR"), "{told}");
    assert_eq!(b.run("stat -c %a /etc/ballast/ca/ca-key.pem"), "600\n");
}

mod long {
    use ballast_e2e::verify::Verify;

    use super::*;

    /// Reads the start of the volume with libnbd, which checks the node's dates and address.
    fn read_through(shell: &mut Shell, node: u8) -> String {
        shell.run("epoch=$(ballastctl volume attach db --host desk -o json | jq .lease.epoch)");
        let uri =
            format!("nbds://10.0.0.{node}/db@lease=$epoch?tls-certificates=/etc/ballast/client");
        shell.run(&format!("nbdcopy \"{uri}\" copy && head -c 5 copy"))
    }

    /// Three nodes with the volume `db`, which begins with `hello`, and an administrator's machine.
    fn cluster(site: &mut Site, before: &str) -> [Shell; 4] {
        let mut all = ["node-a", "node-b", "node-c", "desk"].map(|name| site.boot(name));
        all.iter_mut().for_each(|shell| _ = shell.run(before));
        let [a, b, c, desk] = &mut all;
        a.run(&format!("{INIT} >../token"));
        [b, c].into_iter().for_each(|shell| _ = shell.run(JOIN));
        a.run("ballastctl volume create db --size 4MiB --wait");
        a.run("echo hello | dd of=$(ballastctl volume map db) conv=fsync && ballastctl volume unmap db");
        log_in(a, desk, "admin ops");
        until_well(desk, 3);
        all
    }

    #[test]
    fn a_token_that_does_not_count_is_refused_with_its_cause() {
        let mut site = Site::new("join-tokens");
        let [mut a, mut other, mut web] = ["node-a", "other", "web-1"].map(|name| site.boot(name));
        [&mut a, &mut other]
            .into_iter()
            .for_each(|shell| _ = shell.run(&format!("{INIT} --nodes 1")));
        let (new, login) = ("ballastctl cluster token reader r", "ballastctl login <../token");
        a.run(&format!("{new} --ttl 1s >../token; sleep 2"));
        assert_refused(&web, login, "s ago by this node's clock. Create a new token");
        a.run(&format!("{new} 2>../said >../token"));
        assert_refused(&web, "head -c 900 ../token | ballastctl login", "cut short");
        assert_refused(&web, "ballastctl login $(cat ../token)", "must not be an argument");
        assert_refused(&web, "ballastd join --disk disk $(cat ../token)", "cluster revoke token/");
        assert_refused(&web, JOIN, "use it with `ballastctl login`");
        a.run("ballastctl cluster revoke $(grep -o 'token/[0-9a-f]*' ../said)");
        assert_refused(&web, login, "is revoked. Create a new token");

        // The address in the token now belongs to a node of another cluster.
        other.run(&format!("{new} >../token"));
        other.run("ballastctl cluster token node >../node-token; systemctl stop ballastd");
        assert_refused(&a, "ballastd join <../node-token", "configures a node of cluster");
        a.run("ip address add 10.0.0.2/24 dev eth0; socat TCP-LISTEN:7431,bind=10.0.0.2,fork TCP:10.0.0.1:7431 &>/dev/null &");
        other.run("ip link set eth0 down");
        until_true("the refusal", 20, || web.run_failing(login).contains("is for cluster"));

        a.run(&format!("{new} >../token"));
        web.run(&format!("{login} && {login} && ballastctl status"));
        assert_refused(&web, &format!("{login} --tls-dir thief"), "from 10.0.0.3:");
        a.run("ballastctl cluster revoke reader/r");
        assert_refused(&web, "ballastctl login --renew --force", "is revoked");
        a.run(&format!("{new} >../token"));
        let said = web.run(&format!("{login} 2>&1"));
        web.run_failing("ballastctl status");
        a.run(said.split('`').nth(1).unwrap());
        web.run("ballastctl login --renew --force && ballastctl status");
        a.run(&format!("{new} >../token"));
        web.run(&format!("{login} && {login} && ballastctl status"));
        assert_refused(&a, "ballastctl cluster revoke token/deadbeef", "16 hexadecimal digits");

        a.run("ballastctl cluster issue admin brief --days 1 --ca /etc/ballast/ca --out ../brief");
        let renew = "cp /etc/ballast/client/endpoints ../brief; ballastctl login --renew --force --tls-dir ../brief";
        assert_refused(&web, renew, "only a certificate from `ballastctl login` renews");
        assert_refused(&a, "ballastctl cluster token admin node.node-a", "reserved");
        assert_refused(&a, &format!("{new} --ttl 8d"), "1s to 7d");
    }

    #[test]
    fn a_disk_with_data_keeps_every_byte_and_costs_no_use_of_the_token() {
        let mut site = Site::new("join-disks");
        let [mut a, mut b] = ["node-a", "node-b"].map(|name| site.boot(name));
        a.run(&format!("{INIT} --nodes 2 >../token"));
        for fill in [
            "mkfs.ext4 -q used",
            "echo 'label: gpt' | sfdisk -q used",
            "head -c 64k /dev/urandom | dd of=used conv=notrunc",
            "rm used; truncate -s 384M used; ballastctl cluster init --disk used --config other/file --no-start",
        ] {
            let before =
                b.run(&format!("rm -f used; truncate -s 384M used; ({fill}) >&2; cksum used"));
            assert_refused(&b, "ballastd join --disk used <../token", "it holds");
            assert_refused(&b, "ballastctl cluster init --disk used", "it holds");
            assert_eq!(b.run("cksum used"), before, "{fill}");
        }
        assert_refused(&b, &format!("{JOIN} --name node-a"), "is already in the cluster");
        assert_refused(&b, &format!("faketime -f +10m {JOIN}"), "clocks");
        assert_refused(&b, &format!("{JOIN} --address localhost:7430"), "cannot reach");
        b.run(JOIN);
        until_well(&mut b, 2);
        assert_refused(&b, &format!("{JOIN} --address 10.0.0.9:7430"), "differs from the flags");
        assert!(!b.run("cat /etc/ballast/ballastd.toml").contains("format"));
    }

    /// Kills the command at its first call that makes a file durable, then at its second, and so
    /// on, each time from the state that `reset` leaves. After each, the repeat must succeed.
    fn kill_at_each_step(
        shell: &mut Shell,
        command: &str,
        mut reset: impl FnMut(&mut Shell, u32),
        check: &str,
    ) {
        for step in 1.. {
            reset(shell, step);
            let kill = format!(
                "strace -f -o /dev/null -e trace=fsync -e inject=fsync:signal=KILL:when={step}"
            );
            let has_ended =
                shell.run(&format!("{kill} {command} && echo ended || true")).contains("ended");
            shell.run(&format!("{command} && {check}"));
            if has_ended {
                return assert!(step > 6, "{command} was killed only {step} times");
            }
        }
    }

    #[test]
    fn init_join_and_login_are_killed_at_each_step_and_repeated() {
        let mut site = Site::new("join-kills");
        let [mut a, mut b, mut web] = ["node-a", "node-b", "web-1"].map(|name| site.boot(name));
        let erase = "systemctl stop ballastd; rm -rf /etc/ballast disk; truncate -s 384M disk";
        let command = format!("{INIT} --no-start");
        kill_at_each_step(&mut a, &command, |shell, _| _ = shell.run(erase), INIT);
        let new_node = |shell: &mut Shell, step| {
            shell.run(&format!("{erase}; hostname b{step}"));
            a.run("ballastctl cluster token node >../token");
            if step > 1 {
                a.run(&format!("ballastctl node remove b{} --dead --yes", step - 1));
            }
        };
        let check = "ballastd check --config /etc/ballast/ballastd.toml";
        kill_at_each_step(&mut b, &format!("{JOIN} --no-start"), new_node, check);
        b.run(JOIN);
        until_well(&mut a, 2);
        let new_login = |shell: &mut Shell, _| {
            shell.run("rm -rf /etc/ballast");
            a.run("ballastctl cluster token reader r >../token");
        };
        kill_at_each_step(&mut web, "ballastctl login <../token", new_login, "ballastctl status");
    }

    #[test]
    fn two_years_pass_without_the_first_node_and_a_wrong_clock_heals() {
        let mut site = Site::new("join-years");
        let clock = "echo +0d >../clock; FAKETIME_TIMESTAMP_FILE=$PWD/../clock FAKETIME_NO_CACHE=1 \
            FAKETIME_DONT_FAKE_MONOTONIC=1 \
            LD_PRELOAD=$(echo /usr/lib/*/faketime/libfaketimeMT.so.1)";
        let [_, mut b, mut c, mut desk] = cluster(&mut site, clock);
        site.power_off(1);
        let begins = |desk: &mut Shell, node: usize| {
            let said = desk.run("ballastctl cluster tls -o json");
            let nodes = serde_json::from_str::<serde_json::Value>(&said).unwrap()["nodes"].take();
            nodes[node]["begins_at_ms"].as_u64().unwrap_or_default() / 1000
        };
        let move_to = |days: u64, b: &mut Shell| {
            let now: u64 = b
                .run(&format!("echo +{days}d >../new; mv ../new ../clock; date +%s"))
                .trim()
                .parse()
                .unwrap();
            until_true("the renewals", 60, || {
                [1, 2].iter().all(|&node| begins(b, node).abs_diff(now) < 7200)
            });
        };
        for days in [190, 380, 570, 760] {
            move_to(days, &mut b);
            desk.run("ballastctl login --renew");
            assert!(!desk.run("ballastctl status").contains("certificate-"));
        }
        move_to(4400, &mut b);
        move_to(761, &mut b);
        assert_eq!(read_through(&mut desk, 2), "hello");
        log_in(&mut c, &mut desk, "admin other");
        desk.run("ballastctl volume create later --size 4MiB --replicas 1 --wait");
    }

    #[test]
    fn the_ca_of_a_revoked_node_is_replaced_while_a_volume_is_mapped() {
        let mut site = Site::new("join-new-ca");
        let [mut a, mut b, mut c, mut desk] = cluster(&mut site, "true");
        let mut thief = site.boot("node-d");
        a.run("ballastctl cluster token node >../token");
        thief.run(JOIN);
        until_well(&mut a, 4);
        thief.run("ballastctl --endpoint 10.0.0.1 --tls-dir /etc/ballast/client volume list");
        a.run("ballastctl cluster revoke node/node-d --force");
        until_status(&mut a, "ca-exposed");
        assert_refused(
            &thief,
            "ballastctl --endpoint 10.0.0.1 --tls-dir /etc/ballast/client volume list",
            "is revoked",
        );
        thief.run("ballastctl cluster issue admin eve --ca /etc/ballast/ca --out eve");
        let as_eve = "ballastctl --endpoint 10.0.0.2 --tls-dir eve volume list";
        thief.run(as_eve);

        let device = b.run("ballastctl volume map db").trim().to_owned();
        let keys = "sha256sum ../node-[abc]/etc/ballast/tls/key.pem | cut -c -64";
        let old_keys = a.run(keys);
        let [new_ca, drop_ca] = Section::of("joining", "Replacing the CA").all();
        a.run(&format!("{new_ca} >../token"));
        until_status(&mut a, "cas-differ");
        assert_refused(&a, &drop_ca, "node-b has no other CA");
        assert_refused(&b, &new_ca, "has a new CA already");
        [&mut b, &mut c].into_iter().for_each(|shell| _ = shell.run("ballastd join <../token"));
        thief.run("ballastctl cluster token reader r >token");
        assert_refused(
            &thief,
            "ballastctl login --tls-dir loot <token",
            "does not have the key of the CA",
        );
        assert_refused(&desk, &drop_ca, "the certificate of this request is from that CA");
        log_in(&mut c, &mut desk, "admin ops");
        thief.run("cat ../desk/etc/ballast/client/ca.pem >eve/ca.pem");
        desk.run(&drop_ca);

        thief.run_failing(as_eve);
        let old_ca = "ballastd join --ca ../node-d/etc/ballast/ca --join 10.0.0.1:7430";
        until_true("the drop", 20, || c.run("ballastctl cluster tls").contains("dropped"));
        assert_refused(&c, old_ca, "has dropped that CA");
        assert!(
            a.run(keys).lines().all(|key| !old_keys.contains(key)),
            "a stolen key still counts"
        );
        b.run(&format!("echo again | dd of={device} conv=fsync && ballastctl volume unmap db"));
        site.power_off(5);
        until_true("the removal", 60, || {
            a.run("ballastctl node remove node-d --dead --yes && echo done || true")
                .contains("done")
        });
        until_true("no dropped CA in any file", 60, || {
            !a.run("ballastctl status").contains("ca-dropped")
        });
        until_well(&mut desk, 3);
        assert_eq!(
            desk.run("ballastctl login --renew >&2; grep -c BEGIN /etc/ballast/client/ca.pem"),
            "1\n"
        );
        assert_eq!(read_through(&mut desk, 3), "again");
    }

    #[test]
    fn a_node_that_was_revoked_or_has_missed_the_new_ca_returns_with_a_new_key() {
        let mut site = Site::new("join-return");
        let [mut a, mut b, mut c, _desk] = cluster(&mut site, "true");
        c.run("cp -r /etc/ballast/client stolen");
        a.run("ballastctl cluster revoke node/node-c --force && ballastctl cluster token node >../token");
        let said = c.run_failing("ballastd join <../token");
        a.run(said.split('`').nth(1).unwrap());
        c.run("ballastd join <../token");
        assert_refused(
            &c,
            "ballastctl --endpoint 10.0.0.1 --tls-dir stolen status",
            "only one other key",
        );

        // The readmitted key counts until the switch, or this cluster would have no majority.
        b.run("systemctl stop ballastd");
        c.run("ballastctl cluster init --new-ca >../token");
        a.run("ballastd join <../token");
        assert_refused(&a, "ballastctl cluster drop-ca", "node-b is unreachable");
        a.run("ballastctl cluster drop-ca --force");
        b.run("systemctl enable ballastd");
        until_true("a majority", 60, || {
            a.run("ballastctl plan resume && echo done || true").contains("done")
        });
        b.run("ballastd join <../token");
        until_well(&mut a, 3);
    }

    #[test]
    fn an_unfinished_configuration_opens_no_cluster_and_makes_no_second_one() {
        let mut site = Site::new("join-files");
        let [mut a, mut b] = ["node-a", "node-b"].map(|name| site.boot(name));
        b.run("ballastctl cluster init-ca --cluster $(uuidgen) --out /etc/ballast/ca");
        assert_refused(&b, INIT, "has the CA of an existing cluster");
        let once = format!("{INIT} --no-start");
        b.run(&format!("rm -r /etc/ballast; {once} & {once} && wait $! && {INIT}"));
        b.run("systemctl stop ballastd; rm -r /etc/ballast disk; truncate -s 384M disk");
        // As after a kill between the two formats, of which that of the first pool comes last.
        let init = format!("{INIT} --disk second --nodes 2");
        a.run(&format!(
            "truncate -s 384M second; {init} --no-start; rm disk; truncate -s 384M disk"
        ));
        a.run(&format!("{init} >../token"));
        let cluster = a.run("grep ^cluster /etc/ballast/ballastd.toml");
        let pool = b.run("echo -n $PWD/disk");
        b.write("file", &format!("{cluster}join = ['10.0.0.1:7430']\ninsecure = true\npool = '{pool}'\nlisten.grpc = '0.0.0.0:7431'"));
        b.run("install -D file /etc/ballast/ballastd.toml; ballastd join <../token");
        until_status(&mut a, "3 of 3 ok");
        assert_refused(&b, "ballastctl --endpoint 10.0.0.2 volume list", "requires TLS");
    }

    #[test]
    fn a_removed_node_deletes_the_cas_key_and_its_name_returns_only_with_a_new_key() {
        let mut site = Site::new("join-removed");
        let [mut a, mut b] = ["node-a", "node-b"].map(|name| site.boot(name));
        a.run(&format!("{INIT} --nodes 2 --nvme-hosts authenticated >../token"));
        b.run(&format!("{JOIN} && cp -r /etc/ballast/client old"));
        assert_eq!(b.run("cat /etc/ballast/keys/nvme.1"), a.run("cat /etc/ballast/keys/nvme.1"));
        assert!(b.run("cat /etc/ballast/ballastd.toml").contains("hosts = \"authenticated\""));
        a.run("ballastctl node remove node-b --yes && ballastctl cluster token node >../token");
        until_true("the key's deletion", 20, || {
            !b.run("ls /etc/ballast").lines().any(|it| it == "ca")
        });
        assert_refused(&b, JOIN, "its node was removed");
        b.run(&format!("systemctl stop ballastd; rm disk; truncate -s 384M disk; {JOIN}"));
        until_well(&mut a, 2);
        assert_refused(
            &b,
            "ballastctl --endpoint 10.0.0.1 --tls-dir old status",
            "only one other key",
        );
    }

    #[test]
    fn reinstalled_nodes_return_and_a_lost_first_disk_makes_no_second_cluster() {
        let mut site = Site::new("join-again");
        let [mut a, mut b, mut c, mut desk] = cluster(&mut site, "true");
        let reinstall = "systemctl stop ballastd; rm -r /etc/ballast; hostname fresh";
        a.run("ballastctl cluster token node >../token");
        assert!(c.run(&format!("{reinstall}; {JOIN}")).contains("node-c"));
        until_well(&mut desk, 3);

        let [join] = Section::of("joining", "A reinstalled node").all();
        for shell in [&mut b, &mut c] {
            shell.run(&format!("{reinstall}; cp -r ../node-a/etc/ballast/ca ca"));
        }
        b.run(&join);
        c.run(&join.replace("node-b", "node-c"));
        until_well(&mut desk, 3);

        a.run("systemctl stop ballastd; rm disk; truncate -s 384M disk");
        assert_refused(&a, INIT, "this node has been in one");
        a.run("systemctl enable ballastd");
        until_true("the refusal", 30, || {
            a.run_failing("ballastctl cluster create").contains("has been in one")
        });
        assert_eq!(read_through(&mut desk, 2), "hello");
    }

    #[test]
    fn an_open_cluster_of_the_previous_release_is_updated_and_closed_under_load() {
        let mut site = Site::new("join-close");
        let old = crate::upgrade::old_program(&site.scratch, crate::upgrade::PREVIOUS);
        let mut nodes = ["node-a", "node-b", "node-c"].map(|name| site.boot(name));
        let mut desk = site.boot("desk");
        let listed = (1..).zip("abc".chars()).map(|(id, name)| {
            format!("[[nodes]]\nid = {id}\nname = 'node-{name}'\npeer = '10.0.0.{id}:7430'\n")
        });
        let listed = String::from_iter(listed);
        for (id, node) in (1..).zip(&mut nodes) {
            let pool = node.run("echo -n $PWD/disk");
            node.write("file", &format!(
                "# Ours\ncluster = '0f2b5c3e-7a4d-4c1b-9e56-3d8f0a6b7c21'\nnode = {id}\npool = '{pool}'\ninsecure = true\n\
                 [listen]\nnbd = ['0.0.0.0:10809']\ngrpc = '0.0.0.0:7431' # for all\n[volumes]\nleases = 'optional'\n{listed}"
            ));
            node.run(&format!(
                "install -D file /etc/ballast/ballastd.toml; BALLASTD={}
                $BALLASTD format --config /etc/ballast/ballastd.toml && systemctl enable ballastd",
                old.display()
            ));
        }
        until_well(&mut nodes[0], 3);
        nodes[0].run("ballastctl volume create db --size 64MiB --wait");
        let uris = [1, 2, 3].map(|id| format!("nbd://10.0.0.{id}:10809/db"));
        let mut load =
            Verify::start_in(&desk, &site.scratch, &uris.each_ref().map(String::as_str), &[]);
        for node in &mut nodes {
            load.progress(20, 60);
            node.run("BALLASTD=ballastd; systemctl restart ballastd");
            until_well(node, 3);
        }
        let [a, b, c] = &mut nodes;
        let guide = Section::of("joining", "Closing an open cluster");
        let (init, join) = (guide.inline("ballastctl cluster init"), guide.inline("ballastd join"));
        assert_refused(a, &init, "cluster level --raise");
        until_true("level 7", 60, || {
            a.run("ballastctl cluster level --raise || true").contains("newest")
        });
        a.run(&format!("{init} >../token"));
        assert_refused(b, &init, "node-a has a certificate");
        for node in [b, c] {
            load.progress(20, 60);
            node.run(&format!("{join} <../token"));
            let file = node.run("cat /etc/ballast/ballastd.toml");
            assert!(
                file.starts_with("# Ours")
                    && file.contains("# for all")
                    && !file.contains("insecure")
            );
        }
        log_in(a, &mut desk, "admin ops");
        for traffic in ["peers", "admin"] {
            let require = format!("ballastctl cluster tls require {traffic} && echo done || true");
            until_true(traffic, 60, || desk.run(&require).contains("done"));
            load.progress(20, 60);
            assert!(!desk.run("ballastctl status").contains("Health:      ok"));
        }
        load.finish().assert_ok();
        desk.run("ballastctl cluster tls require hosts --force");
        until_status(&mut desk, "Health:      ok");
        assert_refused(&desk, &format!("qemu-img info {}", uris[1]), "requires TLS for hosts");
        desk.run("nbdinfo 'nbds://10.0.0.2/db?tls-certificates=/etc/ballast/client'");
    }
}
