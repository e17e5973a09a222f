//! `ballastctl node ok-to-stop` and `node maintenance`.

use std::time::{Duration, Instant};

use ballast_api::{Client, v1};
use clap::Args;
use serde::Serialize;
use tonic::Code;

use crate::amounts::parse_seconds;
use crate::cli::Cli;
use crate::line::Line;
use crate::render::Answer;
use crate::run::{Failure, afresh, show};

/// The pause between two requests. Each has all nodes report on all replicas.
const POLL: Duration = Duration::from_millis(500);

const HELP: &str = "\
Waits, for --timeout at most, until the nodes may stop and their leaders have moved. It ends by
itself when a node has restarted and is in sync.

Example:
  ballastctl node maintenance node-a --for 1h --timeout 10m";

/// `ballastctl node maintenance ...`
#[derive(Debug, Args)]
#[command(after_help = HELP)]
pub struct Maintenance {
    /// Names or numbers; several must be of one zone or rack
    #[arg(required = true)]
    nodes: Vec<String>,
    /// When it ends at the latest, up to 24h
    #[arg(long = "for", value_name = "TIME", default_value = "1h", value_parser = parse_seconds)]
    lasts: Duration,
    /// Also if volumes stop with these nodes, such as those of one replica
    #[arg(long)]
    force: bool,
    /// End it now
    #[arg(long, conflicts_with_all = ["lasts", "force"])]
    end: bool,
}

#[derive(Serialize)]
#[serde(untagged)]
enum Told<'a> {
    Checked { nodes: &'a [String], ok: bool, in_the_way: Vec<String> },
    Set { nodes: &'a [String], maintenance: bool },
}

impl Answer for Told<'_> {
    fn text(&self) -> String {
        match self {
            Self::Checked { nodes, ok: true, .. } => format!("{} may stop\n", nodes.join(", ")),
            Self::Checked { in_the_way, .. } => in_the_way.join("\n") + "\n",
            Self::Set { nodes, maintenance: true } => {
                format!("in maintenance, and may stop now: {}\n", nodes.join(", "))
            }
            Self::Set { nodes, .. } => format!("out of maintenance now: {}\n", nodes.join(", ")),
        }
    }
}

pub async fn ok_to_stop(cli: &Cli, client: &Client, nodes: &[String]) -> Result<String, Failure> {
    let request = v1::CheckStopRequest { nodes: nodes.to_vec() };
    let in_the_way = client.check_stop(request).await?.in_the_way;
    let ok = in_the_way.is_empty();
    let answer = show(cli, &Told::Checked { nodes, ok, in_the_way });
    if ok { Ok(answer) } else { Err(Failure::Needed(answer)) }
}

pub async fn maintenance(cli: &Cli, client: &Client, it: &Maintenance) -> Result<String, Failure> {
    let (line, end) = (Line::new(), Instant::now() + cli.timeout);
    let seconds = if it.end { 0 } else { it.lasts.as_secs() as u32 };
    let request = v1::SetMaintenanceRequest { nodes: it.nodes.clone(), seconds, force: it.force };
    while let Err(refusal) = afresh(cli, client).set_maintenance(request.clone()).await {
        if refusal.code() != Code::Aborted || Instant::now() >= end {
            return Err(refusal.into());
        }
        line.show(refusal.message());
        tokio::time::sleep(POLL).await;
    }
    if !it.end {
        until_idle(cli, client, it, &line).await?;
    }
    Ok(show(cli, &Told::Set { nodes: &it.nodes, maintenance: !it.end }))
}

/// Waits until the nodes lead nothing, and the new leaders have their majorities.
async fn until_idle(
    cli: &Cli,
    client: &Client,
    it: &Maintenance,
    line: &Line,
) -> Result<(), Failure> {
    let end = Instant::now() + cli.timeout;
    loop {
        let request = v1::CheckStopRequest { nodes: it.nodes.clone() };
        let mut now = afresh(cli, client).check_stop(request).await?;
        let why = match (now.leaders, now.in_the_way.pop().filter(|_| !it.force)) {
            (0, None) => return Ok(()),
            (0, Some(needing)) => needing,
            (leaders, _) => format!("leaders have yet to move ({leaders})"),
        };
        if Instant::now() >= end {
            return Err(Failure::NotIdle(why));
        }
        line.show(&why);
        tokio::time::sleep(POLL).await;
    }
}
