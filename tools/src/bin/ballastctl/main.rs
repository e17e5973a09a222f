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
mod login;
mod lookup;
mod once;
mod output;
mod prompt;
mod ui;
mod wait;

use std::io::{self, Write};
use std::process::ExitCode;

use ballast_api::Client;
use ballast_secure::{Certificates, Token};
use clap::Parser;

use crate::commands::{Cli, Command};
use crate::context::Context;
use crate::failure::Failure;

fn main() -> ExitCode {
    if let Some(ended) = ballast_attach::map::run_as_helper() {
        return ended;
    }
    if let Err(error) = Token::check_arguments() {
        eprintln!("error: {error}");
        return ExitCode::from(2);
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
    if let Command::Login(login) = command {
        return login.run(options).await;
    }
    let directory = options.certificate_folder().filter(|_| !command.makes_certificates());
    let certificates = directory.as_deref().map(Certificates::open).transpose()?;
    if let Some(certificates) = &certificates {
        login::renew_in_passing(certificates).await;
    }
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
