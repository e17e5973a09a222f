//! A real Prometheus on loopback, and its query API.

use std::fs;
use std::net::TcpListener;

use serde_json::{Value, json};

use crate::process::Running;
use crate::scratch::Scratch;
use crate::verify::unix_ms;
use crate::{http, ports, wait};

/// A Prometheus that scrapes and evaluates its rules once a second.
pub struct Prometheus {
    process: Running,
    address: String,
    /// Unix time, in seconds.
    started: u64,
    _ports: TcpListener,
}

impl Prometheus {
    /// Starts it with these `scrape_configs` and rule files, and waits until it answers.
    #[track_caller]
    pub fn start(scratch: &Scratch, jobs: &[Value], rule_files: &[String]) -> Prometheus {
        let global = json!({"scrape_interval": "1s", "evaluation_interval": "1s"});
        let config = json!({"global": global, "scrape_configs": jobs, "rule_files": rule_files});
        let file = scratch.file("prometheus.yaml");
        fs::write(&file, config.to_string()).expect("a file can be written");
        let (_ports, free) = ports::reserve();
        let address = format!("127.0.0.1:{}", free.start);
        let command = [
            "prometheus",
            &format!("--config.file={file}"),
            &format!("--storage.tsdb.path={}", scratch.file("prometheus")),
            &format!("--web.listen-address={address}"),
        ];
        let process = Running::start(&scratch.path().join("prometheus.log"), &command, false);
        let mut server = Prometheus { process, address, started: now(), _ports };
        wait::until_true("Prometheus", 60, || {
            assert!(server.process.is_running(), "Prometheus ended: {}", server.process.log());
            matches!(http::get(&format!("http://{}/-/ready", server.address)), Ok((200, _)))
        });
        server
    }

    /// The `data` of the answer at `/api/v1/PATH`.
    ///
    /// # Panics
    /// When the request is refused, as a query with wrong syntax is.
    #[track_caller]
    pub fn ask(&self, path: &str, parameters: &[(&str, &str)]) -> Value {
        let escaped =
            |text: &str| String::from_iter(text.bytes().map(|byte| format!("%{byte:02x}")));
        let pairs = parameters.iter().map(|(key, value)| format!("{key}={}", escaped(value)));
        let query = Vec::from_iter(pairs).join("&");
        let answer = http::get(&format!("http://{}/api/v1/{path}?{query}", self.address));
        let (status, body) = answer.unwrap_or_else(|error| panic!("{parameters:?}: {error}"));
        assert_eq!(status, 200, "{parameters:?}: {body}");
        serde_json::from_str::<Value>(&body).expect("it is JSON")["data"].take()
    }

    /// The labels and the value of each series that a query returns now. NaN is no value.
    #[track_caller]
    pub fn now(&self, query: &str) -> Vec<(Value, f64)> {
        let data = self.ask("query", &[("query", query)]);
        let series = data["result"].as_array().into_iter().flatten();
        series.filter_map(|one| Some((one["metric"].clone(), number(&one["value"])?))).collect()
    }

    /// The labels of each series for which a query has had a value since the start.
    #[track_caller]
    pub fn ever(&self, query: &str) -> Vec<Value> {
        let [start, end] = [self.started, now()].map(|time| time.to_string());
        let parameters = [("query", query), ("start", &start), ("end", &end), ("step", "0.5")];
        let data = self.ask("query_range", &parameters);
        let has_value = |one: &&Value| {
            one["values"].as_array().into_iter().flatten().any(|sample| number(sample).is_some())
        };
        let series = data["result"].as_array().into_iter().flatten();
        series.filter(has_value).map(|one| one["metric"].clone()).collect()
    }
}

fn number(sample: &Value) -> Option<f64> {
    sample[1].as_str()?.parse().ok().filter(|number: &f64| number.is_finite())
}

fn now() -> u64 {
    unix_ms() / 1000
}
