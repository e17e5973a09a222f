//! `ballastctl`: administers a running cluster.
//!
//! Parses the command line and formats responses as tables or JSON. The cluster makes all
//! decisions. Exit code 0 = done, 1 = refused or no response, 2 = wrong usage. The result goes to
//! standard output, everything else to standard error.

mod accept_loss;
mod amounts;
mod attributes;
mod backups;
mod bundle;
mod certificates;
mod cli;
mod confirm;
mod connect;
mod create;
mod diff;
mod explain;
mod find;
mod history;
mod jobs;
mod keys;
mod kinds;
mod leases;
mod line;
mod load;
mod manifest;
mod map;
mod names;
mod nodes;
mod notices;
mod once;
mod plain_data;
mod plan;
mod record;
mod render;
mod replicas;
mod rewrites;
mod run;
mod schedules;
mod security;
mod snapshot_groups;
mod snapshots;
mod standby;
mod stops;
mod top;
mod trash;
mod ui;
mod verify;

use std::io::{self, Write};
use std::process::ExitCode;

use clap::Parser;
use tonic::Code;

use crate::cli::Cli;
use crate::run::Failure;

fn main() -> ExitCode {
    if let Some(ended) = ballast_attach::map::run_as_helper() {
        return ended;
    }
    let mut cli = Cli::parse();
    cli.endpoint.retain(|endpoint| !endpoint.trim().is_empty());
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return fail(&Failure::Runtime(error)),
    };
    match runtime.block_on(run::run(&cli)) {
        Ok(answer) => print(&answer),
        Err(Failure::Refused(it)) if cli.endpoint.is_empty() && it.code() == Code::Unavailable => {
            fail(&Failure::NotHere(it))
        }
        Err(failure) => fail(&failure),
    }
}

fn print(answer: &str) -> ExitCode {
    let mut out = io::stdout().lock();
    match out.write_all(answer.as_bytes()).and_then(|()| out.flush()) {
        Ok(()) => ExitCode::SUCCESS,
        // `ballastctl volume list | head` closes its end: that is not a failure.
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => ExitCode::SUCCESS,
        Err(error) => fail(&Failure::Output(error)),
    }
}

fn fail(failure: &Failure) -> ExitCode {
    if let Failure::NotWell { answer, .. }
    | Failure::Damaged { answer, .. }
    | Failure::Needed(answer)
    | Failure::Degraded(answer)
    | Failure::Unavailable(answer) = failure
    {
        // The failure decides the exit code.
        let _ = print(answer);
    }
    // Nothing is left to be done if standard error is closed as well.
    let _ = writeln!(io::stderr(), "error: {failure}");
    ExitCode::from(failure.exit_code())
}
