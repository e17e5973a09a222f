//! `ballastctl events` and `status mute`.

use std::io::{self, Write};
use std::time::Duration;

use ballast_api::{Client, v1};
use ballast_block::show::show_seconds;
use clap::Subcommand;
use serde::Serialize;

use crate::amounts::parse_seconds;
use crate::cli::{Cli, Format};
use crate::render::Answer;
use crate::run::{Failure, afresh, show};
use ballast_tools::table::printable;
use ballast_tools::time::show_time;

const POLL: Duration = Duration::from_secs(1);

/// `ballastctl status ...`
#[derive(Debug, Subcommand)]
pub enum StatusCommand {
    /// Hide the lines of one reason; the health, the exit code and alerts stay as they are
    Mute {
        /// A REASON of `ballastctl status`
        code: String,
        /// For how long, up to 24h
        #[arg(long = "for", value_name = "TIME", default_value = "1h", value_parser = parse_seconds)]
        lasts: Duration,
    },
    /// Show them again
    Unmute {
        /// A REASON of `ballastctl status`
        code: String,
    },
}

#[derive(Serialize)]
struct Muted<'a> {
    code: &'a str,
    seconds: u32,
}

impl Answer for Muted<'_> {
    fn text(&self) -> String {
        match self.seconds {
            0 => format!("{} is shown from now on\n", self.code),
            seconds => format!("{} is muted for {}\n", self.code, show_seconds(seconds.into())),
        }
    }
}

pub async fn mute(cli: &Cli, client: &Client, command: &StatusCommand) -> Result<String, Failure> {
    let (code, seconds) = match command {
        StatusCommand::Mute { code, lasts } => (code, lasts.as_secs() as u32),
        StatusCommand::Unmute { code } => (code, 0),
    };
    client.mute_status(v1::MuteStatusRequest { code: code.clone(), seconds }).await?;
    let status = client.get_status(v1::GetStatusRequest {}).await?;
    if seconds > 0 && status.reasons.iter().chain(&status.notes).all(|reason| reason.code != *code)
    {
        eprintln!("warning: the status has no reason {code} now: check its spelling");
    }
    Ok(show(cli, &Muted { code, seconds }))
}

#[derive(Serialize)]
struct Events {
    events: Vec<Event>,
}

#[derive(Serialize)]
struct Event {
    number: u64,
    at_ms: u64,
    by: String,
    text: String,
}

impl Event {
    fn line(&self) -> String {
        printable(&format!("{}  {}  ({})", show_time(self.at_ms), self.text, self.by))
    }
}

impl Answer for Events {
    fn text(&self) -> String {
        self.events.iter().map(|event| event.line() + "\n").collect()
    }
}

async fn after(cli: &Cli, client: &Client, after: u64) -> Result<Vec<Event>, Failure> {
    let all = afresh(cli, client).list_events(v1::ListEventsRequest { after }).await?.events;
    let event = |v1::Event { number, at_ms, by, text }| Event { number, at_ms, by, text };
    Ok(all.into_iter().map(event).collect())
}

pub async fn events(cli: &Cli, client: &Client, follows: bool) -> Result<String, Failure> {
    if !follows {
        return Ok(show(cli, &Events { events: after(cli, client, 0).await? }));
    }
    let mut last = 0;
    loop {
        for event in after(cli, client, last).await? {
            let line = match cli.output {
                Format::Table => event.line(),
                Format::Json => serde_json::to_string(&event).expect("keys are strings"),
            };
            match writeln!(io::stdout(), "{line}") {
                Ok(()) => last = event.number,
                Err(error) if error.kind() == io::ErrorKind::BrokenPipe => return Ok(String::new()),
                Err(error) => return Err(Failure::Output(error)),
            }
        }
        tokio::time::sleep(POLL).await;
    }
}
