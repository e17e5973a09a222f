//! `ballast-operator`: the process. It runs rounds until SIGTERM, and logs each new problem once.

use std::collections::BTreeSet;
use std::process::ExitCode;

use ballast_kubernetes::Kubernetes;
use ballast_operator::Operator;
use ballast_operator::limits::{FOUNDING_PAUSE, ROUND_PAUSE};
use clap::Parser;
use tokio::signal::unix::{SignalKind, signal};

/// Makes a Ballast cluster of the labelled nodes of Kubernetes. The Helm chart runs it.
#[derive(Parser)]
#[command(name = "ballast-operator", version = ballast_version::VERSION)]
struct Cli {
    /// Where the chart is installed.
    #[arg(long)]
    namespace: String,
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
    tokio::select! {
        _ = stop.recv() => {}
        () = run(Operator::new(api, &cli.namespace)) => {}
    }
    ExitCode::SUCCESS
}

async fn run(operator: Operator) {
    let mut logged = BTreeSet::new();
    loop {
        let round = operator.round().await;
        let problems = BTreeSet::from_iter(round.problems.iter().map(ToString::to_string));
        for problem in problems.difference(&logged) {
            tracing::warn!("{problem}");
        }
        if problems.is_empty() && !logged.is_empty() {
            tracing::info!("no problem is left");
        }
        logged = problems;
        tokio::time::sleep(if round.has_cluster { ROUND_PAUSE } else { FOUNDING_PAUSE }).await;
    }
}
