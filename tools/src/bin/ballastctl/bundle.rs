//! `ballastctl support-bundle`: one JSON document with all that helps to find a fault.
//!
//! It is asked for when things are broken, so a part that fails is noted and ends nothing.

use std::time::Instant;

use ballast_api::{Client, v1};
use clap::Parser;
use serde_json::{Map, Value, json};

use crate::cli::Cli;
use crate::run::{Failure, afresh, ask};

/// The commands whose answers are collected.
const COMMANDS: [&str; 9] = [
    "status",
    "cluster level",
    "node list",
    "pool list",
    "volume list",
    "snapshot list",
    "lease list",
    "plan",
    "events",
];

pub async fn collect(cli: &Cli, client: &Client) -> Result<String, Failure> {
    let mut nodes = Map::new();
    for endpoint in client.endpoints()? {
        let node = afresh(cli, &Client::with_certificates([&endpoint], client.certificates())?);
        let parts = node.get_diagnostics(v1::GetDiagnosticsRequest {}).await;
        let part =
            or_error(&endpoint, parts.map(|answer| json!(answer.parts)).map_err(Failure::from));
        nodes.insert(endpoint, part);
    }
    let mut cluster = Map::new();
    for command in COMMANDS {
        let inner = Cli::parse_from(format!("ballastctl -o json {command}").split(' '));
        let (client, deadline) = (afresh(cli, client), Instant::now() + cli.timeout);
        let answer = Box::pin(ask(&inner, &client, deadline)).await;
        let answer = answer.map(|text| serde_json::from_str(&text).expect("it is JSON"));
        cluster.insert(command.to_owned(), or_error(command, answer));
    }
    if nodes.values().chain(cluster.values()).all(|part| part.get("error").is_some()) {
        return Err(tonic::Status::unavailable("no node answers, so there is no bundle").into());
    }
    let bundle =
        json!({ "ballastctl": ballast_version::VERSION, "cluster": cluster, "nodes": nodes });
    Ok(format!("{bundle:#}\n"))
}

fn or_error(part: &str, answer: Result<Value, Failure>) -> Value {
    answer.unwrap_or_else(|failure| {
        eprintln!("warning: the bundle lacks {part}: {failure}");
        json!({ "error": failure.to_string() })
    })
}
