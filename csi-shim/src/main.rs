//! `ballast-csi`: the process. Everything is in the library.

use std::process::ExitCode;

use ballast_attach::{link, logging};
use ballast_csi_shim::cli::Cli;
use ballast_csi_shim::serve;
use ballast_kubernetes::QUIET_LIBRARIES;
use clap::Parser;

fn main() -> ExitCode {
    let mut words = std::env::args_os();
    if words.nth(1).is_some_and(|word| word == link::SUBCOMMAND) {
        return link::main(words);
    }
    let cli = Cli::parse();
    logging::start(&format!("{QUIET_LIBRARIES},{}", cli.log_level));
    match serve::run(cli) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("ballast-csi: {error}");
            ExitCode::from(error.exit_code())
        }
    }
}
