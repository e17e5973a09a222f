//! `ballastctl ui`: serves a page on loopback, with the caller's own certificate
//! (docs/decisions/0049-page.md).
//!
//! `watch` asks the cluster, and `views` shows what it has said; neither judges health. An action
//! is a command line of this program. All of it runs on one thread.

mod access;
mod actions;
mod kept;
mod limits;
mod pace;
mod plans;
mod query;
mod routes;
mod runs;
mod samples;
mod survey;
mod views;
mod watch;

use std::io::{self, Read, Write};
use std::net::Ipv4Addr;
use std::rc::Rc;
use std::sync::Arc;

use ballast_api::Client;
use clap::Args;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use thiserror::Error;
use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tokio::task::{LocalSet, spawn_local};

use self::access::Access;
use self::limits::{CONNECTIONS_MAX, HEAD_BYTES_MAX, HEAD_WAIT_MAX, SECRET_BYTES};
use self::watch::Watch;
use crate::cli::Cli;
use crate::run::Failure;

const HELP: &str = "\
Prints a link that works once. The page may do what you may, and asks only the nodes that you name:
name several, and it goes on when one dies.

Example:
  ballastctl ui --endpoint 10.0.0.1,10.0.0.2,10.0.0.3";

/// `ballastctl ui`
#[derive(Debug, Args)]
#[command(after_help = HELP)]
pub struct Ui {
    /// The port on 127.0.0.1; without this, any that is free
    #[arg(long, default_value_t = 0, hide_default_value = true)]
    port: u16,
    /// For `kubectl ballast ui`: take the browser's secret from standard input, and end with that
    /// input, or when the node does not answer
    #[arg(long, hide = true)]
    secret_from_stdin: bool,
}

/// Why the page is not served.
#[derive(Debug, Error)]
pub enum UiFailure {
    #[error("port {0} of 127.0.0.1 can't be used ({1}): give another with --port")]
    Port(u16, #[source] io::Error),
    #[error("standard input has no secret of {SECRET_BYTES} bytes ({0}): update kubectl-ballast")]
    Secret(#[source] io::Error),
}

/// What all requests share.
struct Site {
    access: Access,
    client: Client,
    watch: Watch,
    details: kept::Details,
    runs: runs::Runs,
}

/// Serves until the process is ended.
pub async fn serve(cli: &Cli, client: Client, it: &Ui) -> Result<String, Failure> {
    let secret = if it.secret_from_stdin { secret_from_stdin()? } else { access::random() };
    let no_port = |error| UiFailure::Port(it.port, error);
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, it.port)).await.map_err(no_port)?;
    let access = Access::new(listener.local_addr().map_err(no_port)?.port(), &secret);
    let watch = Watch::begin(&client, cli.timeout).await?;
    let (details, runs) = Default::default();
    let site = Rc::new(Site { access, client, watch, details, runs });
    say(&format!(
        "Open this link in a browser. It works once, and Ctrl-C ends the page.\n\n  {}\n",
        site.access.link()
    ));
    let both = futures_util::future::join(site.watch.run(), accept(listener, &site));
    let until_it_fails = async {
        tokio::select! {
            (never, _) = both => match never {},
            // The plugin then tries another node's pod.
            status = site.watch.failure(), if it.secret_from_stdin => Err(status.into()),
        }
    };
    LocalSet::new().run_until(until_it_fails).await
}

/// The page goes on without its terminal.
fn say(text: &str) {
    let _ = writeln!(io::stdout(), "{text}");
}

fn secret_from_stdin() -> Result<[u8; SECRET_BYTES], UiFailure> {
    let mut secret = [0; SECRET_BYTES];
    io::stdin().read_exact(&mut secret).map_err(UiFailure::Secret)?;
    // Nothing else tells a process in a pod that its `kubectl exec` has ended.
    std::thread::spawn(|| {
        let _ = io::copy(&mut io::stdin(), &mut io::sink());
        std::process::exit(0);
    });
    Ok(secret)
}

async fn accept(listener: TcpListener, site: &Rc<Site>) -> ! {
    let slots = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    loop {
        let slot = slots.clone().acquire_owned().await.expect("it is never closed");
        let Ok((stream, _)) = listener.accept().await else {
            // Out of file descriptors, until a connection ends.
            tokio::time::sleep(limits::PULSE).await;
            continue;
        };
        let site = site.clone();
        spawn_local(async move {
            let answer = async |request| Ok::<_, !>(routes::answer(&site, request).await);
            let mut server = http1::Builder::new();
            server.timer(TokioTimer::new()).header_read_timeout(HEAD_WAIT_MAX);
            server.max_buf_size(HEAD_BYTES_MAX);
            // A browser may hang up at any time.
            let _ = server.serve_connection(TokioIo::new(stream), service_fn(answer)).await;
            drop(slot);
        });
    }
}
