//! Who is let in, and what a reader may do.

use std::fs;

use ballast_e2e::certificates::give_certificates;
use ballast_e2e::http::{self, Answer};
use ballast_e2e::process::run;
use ballast_e2e::repository;
use ballast_e2e::wait::until_true;

use super::*;

fn get(url: &str, headers: &[(&str, &str)]) -> Answer {
    http::send("GET", url, headers, "").expect("the page answers")
}

/// Trades the link for a cookie.
fn enter(page: &Page) -> String {
    let first = get(&page.link, &[]);
    let cookie = first.header("set-cookie").expect("the link gives one");
    assert!(
        cookie.ends_with("; HttpOnly; SameSite=Strict") && !cookie.contains("Path=/;"),
        "{cookie}"
    );
    cookie.split(';').next().unwrap().to_owned()
}

fn origin(page: &Page) -> &str {
    &page.link[..page.link.match_indices('/').nth(2).expect("it has a path").0]
}

#[test]
fn only_the_browser_that_opened_the_link_is_let_in() {
    let cluster = Cluster::start("ui-access");
    let mut shell = Shell::beside(&cluster);
    let page = Page::start(&shell, "ballastctl ui", "ui.log");
    let port = origin(&page).rsplit(':').next().unwrap();
    let listening = run("ss", &["-Hltn", "sport", "=", port]);
    let addresses = listening.lines().filter_map(|it| it.split_whitespace().nth(3));
    assert!(addresses.eq([format!("127.0.0.1:{port}")]), "{listening}");
    assert!(shell.run_failing(&format!("ballastctl ui --port {port}")).contains("--port"));

    // None of these uses the token up.
    let elsewhere = format!("ballast.example:{port}");
    let strangers = [
        ("Host", &*elsewhere),
        ("Host", "127.0.0.1:1"),
        ("Origin", "http://ballast.example"),
        ("Origin", "http://127.0.0.1:1"),
        ("Origin", "null"),
        ("Sec-Fetch-Site", "cross-site"),
        ("Sec-Fetch-Site", "same-site"),
    ];
    strangers.iter().for_each(|it| assert_eq!(get(&page.link, &[*it]).status, 403, "{it:?}"));
    for url in
        [page.url("overview"), page.url("page.css"), page.url("?token="), format!("{}0", page.link)]
    {
        assert_eq!(get(&url, &[]).status, 403, "{url}");
        assert_eq!(get(&url, &[("Cookie", "ballast=")]).status, 403, "{url}");
    }

    let cookie = enter(&page);
    let (known, overview) = (("Cookie", &*cookie), page.url("overview"));
    assert_eq!(get(&page.link, &[]).status, 403, "the link works once");
    strangers.iter().for_each(|it| assert_eq!(get(&overview, &[known, *it]).status, 403, "{it:?}"));
    let shown = get(&overview, &[known]);
    let policy = shown.header("content-security-policy").unwrap();
    assert!(shown.status == 200 && policy.starts_with("default-src 'none';"), "{policy}");
    assert!(!policy.contains("unsafe") && !policy.contains('*') && !shown.body.contains("//"));
    let next = &links(&page.process)[1];
    assert_eq!([&[known][..], &[]].map(|headers| get(next, headers).status), [303, 403]);

    a_plan_runs_once_and_only_as_it_was_shown(&page, &mut shell, known);
}

fn a_plan_runs_once_and_only_as_it_was_shown(page: &Page, shell: &mut Shell, known: (&str, &str)) {
    let plan = || {
        let shown = get(&page.url("action?do=delete&of=demo&typed=demo&step=plan"), &[known]).body;
        shown.split("name=\"id\" value=\"").nth(1).unwrap().split('"').next().unwrap().to_owned()
    };
    let post = |id: &str, typed: &str, headers: &[(&str, &str)]| {
        let form = format!("do=delete&of=demo&id={id}&typed={typed}");
        http::send("POST", &page.url("action"), headers, &form).unwrap().status
    };
    let own = [known, ("Origin", origin(page))];
    for headers in [&own[..1], &own[1..], &[known, ("Origin", "http://ballast.example")]] {
        assert_eq!(post(&plan(), "demo", headers), 403);
    }
    assert_eq!(post(&plan(), "dem", &own), 409);
    assert_eq!(post("never-shown", "demo", &own), 409);
    assert_eq!(post(&plan(), &"x".repeat(17_000), &own), 413);
    shell.run("ballastctl volume set demo --keep-deleted 1h");
    let into_the_trash = plan();
    shell.run("ballastctl volume set demo --keep-deleted 0");
    assert_eq!(post(&into_the_trash, "demo", &own), 409);
    let make_anew =
        "ballastctl volume delete demo --yes; ballastctl volume create demo --size 1MiB --wait";
    let of_the_old_one = plan();
    assert!(shell.run(make_anew).starts_with("deleted"), "nothing has deleted it before");
    assert_eq!(post(&of_the_old_one, "demo", &own), 409);

    let id = plan();
    assert_eq!(post(&id, "demo", &own), 303);
    let outcome = || get(&page.url(&format!("run?id={id}")), &[known]).body;
    until_true("the deletion", SOON, || outcome().contains(">deleted"));
    assert!(shell.run(make_anew).starts_with("not found: nothing to delete"));
    // The same again, as after a double click.
    assert_eq!(post(&id, "demo", &own), 303);
    assert!(shell.run("ballastctl volume show demo").contains("ready"));
}

#[test]
fn the_page_acts_as_its_caller_and_a_reader_sees_no_action() {
    let mut cluster = Cluster::start("ui-roles");
    let mut shell = give_certificates(&mut cluster, "host-1", "");
    shell.run("ballastctl cluster issue reader eve --ca ca --out reader");
    shell.run("ballastctl snapshot create monday --volume demo");
    assert!(shell.run_failing("ballastctl ui --tls-dir host").contains("needs the role reader"));
    let browser = Browser::start(&cluster.scratch);
    let buttons = |role: &str| {
        let page =
            Page::start(&shell, &format!("ballastctl ui --tls-dir {role}"), &format!("{role}.log"));
        browser.open(&page.link);
        let views = [
            ("nodes", "node-3"),
            ("volumes", "demo"),
            ("volume?id=demo", "monday"),
            ("backups", "demo"),
        ];
        let seen = views.map(|(view, words)| {
            browser.open(&page.url(view));
            browser.await_text("main", words, SOON);
            browser.text("a[href^=action], button")
        });
        (page, seen)
    };
    let (page, seen) = buttons("reader");
    assert_eq!(seen, [""; 4]);
    assert!(browser.text("footer").contains("You are reader/eve"));
    browser.open(&page.url("action?do=cordon&of=1"));
    assert!(browser.text("main").contains("no such action for reader/eve"));
    assert_eq!(buttons("controller").1.map(|it| it.is_empty()), [true, false, false, false]);

    let (page, seen) = buttons("admin");
    assert!(seen[0].contains("Drain") && seen[2].contains("Roll back"), "{seen:?}");
    browser.open(&page.url("action?do=cordon&of=1"));
    browser.click("Cordon");
    browser.await_text("#state", "done", SOON);
    assert_eq!(browser.accessibility_faults(), [""; 0]);
    browser.open(&page.url("overview"));
    assert!(browser.await_text("#events li:first-child", "cordon", SOON).contains("admin/ops"));
    shell.run("ballastctl cluster revoke admin/ops");
    browser.await_text("h1", "The cluster refuses this page", SOON);
    assert_eq!(browser.accessibility_faults(), [""; 0]);

    // It takes a new certificate while it runs.
    shell.run("key=$(ballastctl cluster issue admin ops --ca ca --out admin -o json | jq -r .key)");
    shell.run("ballastctl cluster readmit admin/ops --key $key");
    browser.await_text("#events", "cordon", SOON);
}

/// Its "pods" are this machine's nodes, and share one loopback with the workstation.
const KUBECTL: &str = r#"#!/bin/bash
case "$*" in
    *'get pods'*) printf '1,True,true\n2,True,true\n' ;;
    *port-forward*) echo $$ >forwarder; echo Forwarding; exec sleep infinity ;;
    *'-- true') ;;
    *) echo $$ >"pod-$5"; BALLAST_ENDPOINT=$(cut -d , -f "$5" <<<"$BALLAST_ENDPOINT") exec "${@:9}" ;;
esac
"#;

#[test]
fn the_plugin_moves_the_page_to_another_pod_and_ends_the_old_cookie() {
    let mut cluster = Cluster::start("ui-plugin");
    let mut shell = Shell::beside(&cluster);
    shell.write("kubectl", KUBECTL);
    shell.run("chmod 755 kubectl; PATH=$PWD:$PATH");
    let (_reserved, mut ports) = ballast_e2e::ports::reserve();
    let plugin = repository().join("deploy/package/kubectl-ballast");
    let command = format!("{} --why test ui --port {}", plugin.display(), ports.next().unwrap());
    assert!(shell.run_failing(&format!("{command} --nonsense")).contains("--nonsense"));
    let mut page = Page::start(&shell, &command, "ui.log");
    let overview = |page: &Page, cookie: &str| get(&page.url("overview"), &[("Cookie", cookie)]);
    let mut cookie = enter(&page);
    assert!(overview(&page, &cookie).body.contains("as node-1 saw it"));
    let mut has_moved = |page: &mut Page| {
        let (old_root, old_url) = (page.url(""), page.url("overview"));
        page.link = until("a link to a new page", SOON, || {
            links(&page.process).pop().filter(|it| !it.starts_with(&old_root))
        });
        assert_eq!(get(&old_url, &[("Cookie", &cookie)]).status, 403);
        assert_eq!(overview(page, &cookie).status, 403);
        cookie = enter(page);
        overview(page, &cookie).body
    };
    // The port still answers, as it would for another user who has taken it.
    let forwarder = fs::read_to_string(cluster.scratch.file("forwarder")).unwrap();
    run("kill", &[forwarder.trim()]);
    assert!(has_moved(&mut page).contains("as node-2 saw it"));
    cluster.kill(2);
    assert!(has_moved(&mut page).contains("as node-1 saw it"));
    let in_pod = fs::read_to_string(cluster.scratch.file("pod-1")).unwrap().trim().parse().unwrap();
    run("kill", &[&page.process.pid().to_string()]);
    assert_eq!(page.process.wait(SOON), 0);
    until_true("the end of the page", SOON, || !ballast_e2e::process::is_alive(in_pod));
}
