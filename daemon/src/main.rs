//! `ballastd`: reads its configuration and runs a storage node on Linux.
//!
//! This crate contains the command line, the configuration file, the administration and metrics
//! listeners, and the development cluster. The node's logic is in the crate `node`. Exit codes: 0
//! success, 1 failure, 2 invalid usage or configuration.

mod address;
mod admin;
mod check;
mod cli;
mod config;
mod descriptors;
mod dev;
mod disk;
mod error;
mod format;
mod gate;
mod http;
mod joining;
mod keys;
mod limits;
mod log_limit;
mod logging;
mod numbering;
mod own_ca;
mod pool;
mod process;
mod prometheus;
mod recover;
mod run;
mod settings;
mod setup;
mod shard;
mod shell;
mod size;
mod status;
mod tls;
mod tokens;
mod vault;
mod wipe;

use std::process::ExitCode;

use ballast_env::linux::CountingAllocator;
use clap::Parser;

use crate::cli::{Cli, Command};

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

fn main() -> ExitCode {
    ballast_env::linux::keep_memory();
    if let Err(error) = ballast_secure::Token::check_arguments() {
        eprintln!("ballastd: {error}");
        return ExitCode::from(2);
    }
    let command = Cli::parse().command;
    if matches!(command, Command::Run(_) | Command::DevNode(_)) {
        // The first look at a disk starts a worker of io_uring, which must inherit this. The node
        // tries again once it can log a failure.
        let _logged_later = ballast_env::linux::mark_io_flusher();
    }
    let result = match command {
        Command::Run(arguments) => run::run(&arguments),
        Command::Join(arguments) => setup::join(&arguments),
        Command::Init(arguments) => setup::init(&arguments),
        Command::Token(arguments) => tokens::run(&arguments),
        Command::Format(arguments) => format::run(&arguments),
        Command::Check(arguments) => check::run(&arguments),
        Command::Wipe(arguments) => wipe::run(&arguments),
        Command::Recover(arguments) => recover::run(&arguments),
        Command::Dev(arguments) => dev::run(&arguments),
        Command::DevNode(arguments) => dev::node::run(&arguments),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("ballastd: {error}");
            ExitCode::from(error.exit_code())
        }
    }
}
