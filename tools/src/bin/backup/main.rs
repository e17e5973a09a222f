//! `ballast-backup`: makes, reads and checks a repository of backups. Needs no cluster.

mod check;
mod cli;
mod credentials;
mod delete;
mod export;
mod folder;
mod image_source;
mod import;
mod keys;
mod list;
mod output;
mod place;
mod select;
mod session;
mod store_errors;
mod stores;

use std::process::ExitCode;

use ballast_tools::table::printable;
use clap::Parser;

use crate::cli::{Cli, Command, Key};
use crate::output::{Failure, Outcome, say};
use crate::place::Place;
use crate::session::Session;

/// Exit code: the command did its work, and found damage.
const DAMAGED: u8 = 3;

fn main() -> ExitCode {
    let cli = Cli::parse();
    // Requests go on there while this thread compresses, or waits for an image.
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
    let runtime = runtime.expect("the process can start a thread");
    let ended = Place::of(&cli.place).and_then(|place| {
        runtime.block_on(run(&place, &cli.command)).map_err(|failure| match failure {
            Failure::Repository(error) => format!("{}: {error}", place.url).into(),
            other => other,
        })
    });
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

async fn run(place: &Place, command: &Command) -> Result<Outcome, Failure> {
    let only_reads = matches!(
        command,
        Command::List(_) | Command::Export(_) | Command::Verify(_) | Command::Key(Key::List)
    );
    if place.read_only && !only_reads {
        return Err(format!("{} is defined as read_only", place.url).into());
    }
    let session = match command {
        Command::Init => return keys::init(place).await,
        _ => &Session::open(place).await?,
    };
    let ended = match command {
        Command::Init => unreachable!("it has ended"),
        Command::Import(asked) => import::run(session, asked).await,
        Command::List(asked) => list::run(session, asked).await,
        Command::Export(asked) => export::run(session, asked).await,
        Command::Verify(asked) => check::verify(session, asked).await,
        Command::Repair(asked) => check::repair(session, asked).await,
        Command::Delete(asked) => delete::delete(session, asked).await,
        Command::Undelete { backup } => delete::undelete(session, backup).await,
        Command::Key(asked) => keys::run(session, asked).await,
    };
    // Also after a failure, which may have come after the reserve was given up.
    if let Some(folder) = session.objects.folder.as_ref().filter(|_| !only_reads) {
        folder.keep_reserve();
    }
    ended
}
