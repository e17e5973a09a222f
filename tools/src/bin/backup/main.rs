//! `ballast-backup`: runs a cluster's backup jobs. It also creates, reads and verifies a backup
//! repository without a cluster.

mod check;
mod cli;
mod delete;
mod export;
mod folder;
mod import;
mod keys;
mod list;
mod output;
mod place;
mod requests;
mod run;
mod s3;
mod session;
mod stores;

use std::process::ExitCode;

use ballast_tools::table::printable;
use clap::Parser;

use crate::cli::{Cli, Command, Key, Use};
use crate::output::{Failure, Outcome, say};
use crate::place::Place;
use crate::session::Session;

/// Exit code: the command did its work, and found damage.
const DAMAGED: u8 = 3;

fn main() -> ExitCode {
    // With a heap for each thread, a worker would keep the most that each has ever needed. Buffers
    // that go back to the kernel also cost a page fault for each block.
    ballast_env::linux::keep_memory();
    let cli = Cli::parse();
    // Requests go on there while this thread compresses, or waits for an image.
    let runtime = requests::runtime(1);
    let ended = match &cli.command {
        Command::Run(asked) => run::run(&runtime, &cli.place, asked),
        Command::Init => at_place(&runtime, &cli, keys::init),
        Command::Use(command) => at_place(&runtime, &cli, async |place| run(place, command).await),
    };
    // A request to a store that hangs must not keep the process.
    runtime.shutdown_background();
    match ended {
        Ok(Outcome::Whole) => ExitCode::SUCCESS,
        Ok(Outcome::Damaged) => ExitCode::from(DAMAGED),
        Err(failure) => {
            let lines: Vec<String> = failure.to_string().lines().map(printable).collect();
            say(&format!("error: {}", lines.join("\n")));
            ExitCode::FAILURE
        }
    }
}

fn at_place(
    runtime: &tokio::runtime::Runtime,
    cli: &Cli,
    command: impl AsyncFnOnce(&Place) -> Result<Outcome, Failure>,
) -> Result<Outcome, Failure> {
    let place = Place::of(&cli.place)?;
    place.location()?;
    if place.is_read_only() && !matches!(&cli.command, Command::Use(asked) if asked.only_reads()) {
        let why = match place.read_only {
            true => "is defined as read_only",
            false => {
                "is read-only when opened as of an earlier time. To write to it, omit as_of and \
                 --as-of"
            }
        };
        return Err(format!("{} {why}", place.url).into());
    }
    runtime.block_on(command(&place)).map_err(|failure| failure.at_url(&place.url))
}

async fn run(place: &Place, command: &Use) -> Result<Outcome, Failure> {
    let session = &Session::open(place).await?;
    if matches!(command, Use::Import(_) | Use::Key(Key::Add { .. })) {
        session.objects.check_bucket().await?;
    }
    let ended = match command {
        Use::Import(asked) => import::run(session, asked).await,
        Use::List(asked) => list::run(session, asked).await,
        Use::Export(asked) => export::run(session, asked).await,
        Use::Verify(asked) => check::verify(session, asked).await,
        Use::Repair(asked) => check::repair(session, asked).await,
        Use::Delete(asked) => delete::delete(session, asked).await,
        Use::Undelete { backup } => delete::undelete(session, backup).await,
        Use::Key(asked) => keys::run(session, asked).await,
    };
    // Also after a failure, which may have come after the reserve was given up.
    if let Some(folder) = session.objects.folder.as_ref().filter(|_| !command.only_reads()) {
        folder.set_reserve(true).await;
    }
    ended
}
