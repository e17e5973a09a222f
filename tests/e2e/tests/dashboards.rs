//! The queries of the Grafana dashboards, put to a real Prometheus that scrapes a cluster.
//!
//! Fills in the variables as Grafana would, but runs no Grafana.

use std::fs;

use ballast_e2e::cluster::{Cluster, MIB, Options};
use ballast_e2e::guide::Shell;
use ballast_e2e::prometheus::Prometheus;
use ballast_e2e::repository;
use ballast_e2e::wait::{until, within};
use serde_json::{Value, json};

use crate::deploy::text;

/// `demo` has limits and a snapshot. `single` has one replica, and no host since the nodes' start.
const VOLUMES: [&str; 4] = ["demo", "second", "third", "single"];

/// What follows these in a query gives it a 0 while its own series do not exist.
const FALLBACKS: [&str; 2] = [" or 0 * group(", " or on () label_replace(0 * group("];

fn list(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

fn read(path: &str) -> String {
    fs::read_to_string(repository().join("deploy").join(path)).expect(path)
}

fn dashboard(name: &str) -> Value {
    serde_json::from_str(&read(&format!("grafana/ballast-{name}.json"))).expect(name)
}

fn filled(query: &str, volume: &str) -> String {
    query.replace("$job", "ours").replace("$volume", volume).replace("$__rate_interval", "1m")
}

struct Query {
    /// `DASHBOARD/TITLE`.
    panel: String,
    expression: String,
    legend: String,
    /// Its panel has a text for the time without data, or an earlier query.
    may_be_empty: bool,
}

impl Query {
    fn all() -> Vec<Query> {
        let mut all = Vec::new();
        for name in ["cluster", "volume"] {
            for panel in list(&dashboard(name)["panels"]) {
                let has_text = panel["fieldConfig"]["defaults"]["noValue"].is_string();
                all.extend(list(&panel["targets"]).enumerate().map(|(index, target)| Query {
                    panel: format!("{name}/{}", text(&panel["title"])),
                    expression: text(&target["expr"]),
                    legend: target["legendFormat"].as_str().unwrap_or_default().to_owned(),
                    may_be_empty: has_text || index > 0,
                }));
            }
        }
        assert!(all.len() > 60, "only {} queries", all.len());
        all
    }

    fn without_fallback(&self) -> &str {
        let cut = FALLBACKS.iter().find_map(|it| self.expression.split_once(it));
        cut.map_or(&self.expression, |(own, _)| own)
    }

    /// Each `metric{...}`.
    fn selectors(&self) -> impl Iterator<Item = &str> {
        self.expression.match_indices("{job=").map(|(brace, _)| {
            let (before, after) = self.expression.split_at(brace);
            let start = before.trim_end_matches(|c: char| c.is_alphanumeric() || c == '_').len();
            &self.expression[start..brace + after.find("\"}").expect("it is closed") + 2]
        })
    }

    fn has_legend_for(&self, labels: &Value) -> bool {
        let mut names = self.legend.split("{{").skip(1).filter_map(|it| it.split("}}").next());
        names.all(|name| labels[name].is_string())
    }
}

/// Waits until `faults` finds none.
#[track_caller]
fn await_none(what: &str, mut faults: impl FnMut() -> Vec<String>) {
    let mut last = Vec::new();
    let ended = within(60, || {
        last = faults();
        last.is_empty().then_some(())
    });
    assert!(ended.is_some(), "{what}:\n  {}", last.join("\n  "));
}

/// Waits until `holds` has been true once for each query.
#[track_caller]
fn await_each(what: &str, holds: impl Fn(&Query) -> bool) {
    let mut left = Query::all();
    await_none(what, || {
        left.retain(|query| !holds(query));
        left.iter().map(|it| format!("{}: {}", it.panel, it.expression)).collect()
    });
}

struct Watched {
    prometheus: Prometheus,
    shell: Shell,
    cluster: Cluster,
}

impl Watched {
    /// Three nodes with two pools each, so that a sum over replicas, shards or nodes shows.
    fn start() -> Watched {
        let more = ["--pools", "2", "--pool-size", "256MiB"].map(str::to_owned).to_vec();
        let options = Options { volume_mib: 16, more, ..Options::default() };
        let mut cluster = Cluster::with("dashboards", &options);
        let prometheus = prometheus_for(&cluster);
        let mut shell = Shell::beside(&cluster);
        for (volume, replicas, mib) in
            [("second", 3, 1), ("third", 3, 1), ("single", 1, 32), ("gone", 3, 1)]
        {
            shell.run(&format!(
                "ballastctl volume create {volume} --size 32MiB --replicas {replicas} --wait"
            ));
            cluster.wait_known(volume);
            shell.run(&format!("qemu-io -f raw -c 'write 0 {mib}M' {}", cluster.uri_of(1, volume)));
        }
        shell.run(&format!("qemu-io -f raw -c 'write 0 3M' {}", cluster.uri(1)));
        shell.run("ballastctl snapshot create before --volume demo");
        shell.run("ballastctl volume set demo --iops 100 --throughput 16");
        shell.run("ballastctl volume set gone --keep-deleted 1h");
        shell.run("ballastctl volume delete gone --yes");
        cluster.interrupt();
        for node in 1..=3 {
            // A rebuild of `single` then lasts for many scrapes.
            let config = fs::read_to_string(cluster.config(node)).expect("it is there");
            fs::write(cluster.config(node), config + "\n[moves]\nrate = \"1MiB\"\n").unwrap();
        }
        cluster.start_again(&options);
        Watched { prometheus, shell, cluster }
    }

    fn json(&self, line: &str) -> Value {
        let words = Vec::from_iter(line.split(' ').chain(["-o", "json"]));
        serde_json::from_str(&self.cluster.ballastctl(1, &words)).expect("it is JSON")
    }

    /// Waits until each of these panels shows one number, the given one.
    #[track_caller]
    fn await_figures(&self, volume: &str, figures: impl Fn() -> Vec<(&'static str, Value)>) {
        let queries = Query::all();
        let fault = |(panel, wanted): (&str, Value)| {
            let query = queries.iter().find(|it| it.panel == panel).expect(panel);
            let series = self.prometheus.now(&filled(&query.expression, volume));
            let shown = Vec::from_iter(series.iter().map(|(_, value)| Some(*value)));
            (shown != [wanted.as_f64()]).then(|| format!("{panel}: {shown:?}, not {wanted}"))
        };
        await_none("wrong figures", || figures().into_iter().filter_map(fault).collect());
    }

    fn a_quiet_cluster_shows_what_ballastctl_says(&self) {
        self.await_figures("demo", || {
            let (status, shown) = (self.json("status"), self.json("volume show demo"));
            let (counts, volume) = (&status["counts"], &shown["volume"]);
            vec![
                ("cluster/Capacity", counts["capacity_bytes"].clone()),
                ("cluster/Used", counts["used_bytes"].clone()),
                ("cluster/Provisioned", counts["promised_bytes"].clone()),
                ("cluster/Volumes", counts["volumes"].clone()),
                ("cluster/In the trash", json!(3 * MIB)),
                ("cluster/Nodes down", json!(0)),
                ("cluster/Pools down", json!(0)),
                ("cluster/No leader", json!(0)),
                ("cluster/Degraded", json!(0)),
                ("cluster/Alerts", json!(0)),
                ("volume/Size", volume["size_bytes"].clone()),
                ("volume/Used", volume["used_bytes"].clone()),
                ("volume/Served", json!(1)),
                ("volume/Replicas running", json!(3)),
                ("volume/Snapshots", counts["snapshots"].clone()),
            ]
        });
        await_each("no data without I/O", |it| {
            it.may_be_empty || !self.prometheus.now(&filled(&it.expression, "single")).is_empty()
        });
    }

    fn variables_offer_their_values(&self) {
        for name in ["cluster", "volume"] {
            let board = dashboard(name);
            for variable in list(&board["templating"]["list"]).filter(|it| it["type"] == "query") {
                let query = filled(&text(&variable["query"]), "");
                let inner = query.strip_prefix("label_values(").and_then(|it| it.strip_suffix(')'));
                let (series, label) = inner.and_then(|it| it.rsplit_once(", ")).expect(&query);
                let offered =
                    self.prometheus.ask(&format!("label/{label}/values"), &[("match[]", series)]);
                let wanted: &[&str] = match text(&variable["name"]).as_str() {
                    "job" => &["another", "ours"],
                    "volume" => &VOLUMES,
                    _ => &["https://git.example/ballast/docs"],
                };
                let is_offered = |value: &&str| list(&offered).any(|it| it == value);
                assert!(wanted.iter().all(is_offered), "{query}: {offered}");
            }
        }
    }

    fn a_dead_node_shows_and_its_alert_has_a_link(&mut self) {
        self.cluster.kill(3);
        self.await_figures("demo", || {
            vec![
                ("cluster/Nodes down", json!(1)),
                ("volume/Replicas running", json!(2)),
                ("volume/Not in sync", json!(1)),
            ]
        });
        let link = until("the alert", 60, || {
            let data = self.prometheus.ask("alerts", &[]);
            let alert =
                list(&data["alerts"]).find(|it| it["labels"]["alertname"] == "BallastNodeDown");
            Some(text(&alert?["annotations"]["runbook_url"]))
        });
        assert!(link.starts_with("https://git.example/ballast/docs/guide/trouble.md#node-down-"));
    }

    /// Whether each selector, and the query without its fallback, has had data for some volume.
    fn has_had_its_own_data(&self, query: &Query) -> bool {
        VOLUMES.iter().any(|volume| {
            let ever = |query| self.prometheus.ever(&filled(query, volume));
            ever(query.without_fallback()).iter().any(|labels| query.has_legend_for(labels))
                && query.selectors().all(|selector| !ever(selector).is_empty())
        })
    }
}

/// Node 1 is also in a second job, which a query without `job` would count too.
fn prometheus_for(cluster: &Cluster) -> Prometheus {
    let address = |id| text(&json!(cluster.node(id).metrics.split('/').nth(2)));
    let job = |name, targets| json!({"job_name": name, "static_configs": [{"targets": targets}]});
    let jobs = [job("ours", [1, 2, 3].map(address).to_vec()), job("another", vec![address(1)])];
    // This alert must fire within the test, and not after minutes.
    let rules = read("prometheus/ballast-alerts.yaml");
    let (before, after) = rules.split_once("alert: BallastNodeDown\n").expect("it is there");
    let after = after.replacen("for: 2m", "for: 0s", 1);
    let alerts = cluster.scratch.file("alerts.yaml");
    fs::write(&alerts, format!("{before}alert: BallastNodeDown\n{after}")).unwrap();
    let docs = repository().join("deploy/prometheus/ballast-docs.yaml").display().to_string();
    Prometheus::start(&cluster.scratch, &jobs, &[docs, alerts])
}

#[test]
fn every_query_returns_data_and_the_figures_are_those_of_ballastctl() {
    let mut watched = Watched::start();
    watched.a_quiet_cluster_shows_what_ballastctl_says();
    watched.variables_offer_their_values();

    // Two of three volumes share a pool, and their bursts have to take turns there.
    let _hosts = ["demo", "second", "third"].map(|volume| {
        let fio = format!(
            "fio --name=job --thread --ioengine=nbd --uri={} --size=4m --rw=randrw --bs=256k \
            --iodepth=16 --thinktime=500ms --thinktime_blocks=16 --time_based --runtime=600",
            watched.cluster.uri_of(1, volume)
        );
        watched.shell.start(&fio, &format!("fio-{volume}"))
    });
    watched.shell.run("ballastctl volume set single --replicas 3");
    await_each("no data under I/O", |query| {
        let series = watched.prometheus.now(&filled(&query.expression, "demo"));
        !series.is_empty() && series.iter().all(|(labels, _)| query.has_legend_for(labels))
    });
    until("a rebuild", 60, || watched.prometheus.ever("ballast_rebuild_left_bytes").pop());
    watched.a_dead_node_shows_and_its_alert_has_a_link();
    await_each("only a fallback gives data", |query| watched.has_had_its_own_data(query));
}
