//! `ballastctl`: administers a running cluster.
//!
//! Parses the command line and formats responses as tables or JSON. The cluster makes all
//! decisions. Exit code 0 = done, 1 = refused or no response, 2 = wrong usage. The result goes to
//! standard output, everything else to standard error.

mod amounts;
mod commands;
mod context;
mod failure;
mod load;
mod lookup;
mod once;
mod output;
mod prompt;
mod ui;
mod wait;

use std::io::{self, Write};
use std::process::ExitCode;

use ballast_api::Client;
use ballast_secure::Certificates;
use clap::Parser;

use crate::commands::{Cli, Command};
use crate::context::Context;
use crate::failure::Failure;

fn main() -> ExitCode {
    if let Some(ended) = ballast_attach::map::run_as_helper() {
        return ended;
    }
    let mut cli = Cli::parse();
    cli.options.endpoint.retain(|endpoint| !endpoint.trim().is_empty());
    let outcome = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime.block_on(run(&cli)),
        Err(error) => Err(Failure::Runtime(error)),
    };
    let failure = match outcome.and_then(|answer| output::print(&answer)) {
        Ok(_) => return ExitCode::SUCCESS,
        Err(failure) => failure,
    };
    if let Failure::Found { output, .. } = &failure {
        // The failure decides the exit code.
        let _ = output::print(output);
    }
    let hint = match failure.is_unavailable() && cli.options.endpoint.is_empty() {
        true => "; to ask other nodes, give --endpoint or set BALLAST_ENDPOINT",
        false => "",
    };
    // Nothing is left to be done if standard error is closed as well.
    let _ = writeln!(io::stderr(), "error: {failure}{hint}");
    ExitCode::from(failure.exit_code())
}

/// Does what the command line says, and returns what to print.
async fn run(Cli { options, command }: &Cli) -> Result<String, Failure> {
    let directory = options.tls_dir.as_deref().filter(|_| !command.makes_certificates());
    let certificates = directory.map(Certificates::open).transpose()?;
    // `ui` and `top` may run for longer than a certificate lasts.
    ballast_attach::tls::follow_renewals(certificates.as_ref());
    let client = Client::with_certificates(options.endpoints(), certificates)?;
    command.confirm()?;
    let client = client.with_reason(options.why.as_deref().unwrap_or_default());
    match command {
        Command::Ui(flags) => ui::serve(client, options.timeout, flags).await,
        _ => command.run(&Context::start(options, &client)).await,
    }
}
