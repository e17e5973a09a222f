//! `ballast-operator`: the process. It runs rounds until SIGTERM, and logs each new problem once.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::process::ExitCode;

use ballast_kubernetes::Kubernetes;
use ballast_operator::limits::{FOUNDING_PAUSE, ROUND_PAUSE};
use ballast_operator::{Operator, Problem, Renewal, now};
use clap::{Parser, Subcommand};
use tokio::signal::unix::{SignalKind, signal};

/// Makes a Ballast cluster of the labelled nodes of Kubernetes. The Helm chart runs it.
#[derive(Parser)]
#[command(name = "ballast-operator", version = ballast_version::VERSION)]
#[command(subcommand_negates_reqs = true, args_conflicts_with_subcommands = true)]
struct Cli {
    /// Where the chart is installed.
    #[arg(long, required = true)]
    namespace: Option<String>,
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Subcommand)]
enum Command {
    /// Get this pod's certificate from the operator, and keep it up to date.
    Renew {
        /// Where the ConfigMap ballast-trust is mounted.
        #[arg(long, value_name = "DIR")]
        trust: PathBuf,
        /// The folder whose link `current` leads to the files.
        #[arg(long, value_name = "DIR")]
        out: PathBuf,
        /// End as soon as there is a certificate, even an expired one.
        #[arg(long)]
        once: bool,
    },
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let cli = Cli::parse();
    tracing_subscriber::fmt().with_writer(std::io::stderr).with_ansi(false).init();
    let Some(api) = Kubernetes::of_this_pod() else {
        eprintln!("ballast-operator: KUBERNETES_SERVICE_HOST is not set: run it only in a pod");
        return ExitCode::from(2);
    };
    // A container's first process ignores SIGTERM unless it catches it.
    let mut stop = signal(SignalKind::terminate()).expect("SIGTERM can be caught");
    let work = async {
        match cli.command {
            Some(Command::Renew { trust, out, once }) => {
                renew(Renewal::new(api, trust, out), once).await
            }
            None => run(Operator::new(api, &cli.namespace.expect("it is required"))).await,
        }
    };
    tokio::select! {
        _ = stop.recv() => {}
        () = work => {}
    }
    ExitCode::SUCCESS
}

async fn run(operator: Operator) {
    let mut logged = BTreeSet::new();
    loop {
        let round = operator.round().await;
        log(&round.problems, &mut logged);
        tokio::time::sleep(if round.has_cluster { ROUND_PAUSE } else { FOUNDING_PAUSE }).await;
    }
}

async fn renew(mut renewal: Renewal, once: bool) {
    let mut logged = BTreeSet::new();
    while !(once && renewal.has_certificate()) {
        let problem = renewal.step(now()).await.err();
        log(problem.as_slice(), &mut logged);
        tokio::time::sleep(if once { FOUNDING_PAUSE } else { ROUND_PAUSE }).await;
    }
}

fn log(problems: &[Problem], logged: &mut BTreeSet<String>) {
    let problems = BTreeSet::from_iter(problems.iter().map(ToString::to_string));
    for problem in problems.difference(logged) {
        tracing::warn!("{problem}");
    }
    if problems.is_empty() && !logged.is_empty() {
        tracing::info!("no problem is left");
    }
    *logged = problems;
}
