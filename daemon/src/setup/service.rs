//! Starts the node through systemd, or restarts a node that runs with an older configuration.

use std::os::unix::net::UnixStream;
use std::process::Command;
use std::time::{Duration, Instant};

use ballast_api::{Client, v1};
use tonic::Status;

use super::{own_ca, own_name};
use crate::cli::SetupArguments;
use crate::error::DaemonError;
use crate::run::block_on;
use crate::settings::Settings;
use crate::shell::quoted;

const POLL: Duration = Duration::from_millis(200);

/// How long a running node gets to notice a new CA. It looks once a second.
const NOTICE_MAX: Duration = Duration::from_secs(3);

/// How long the command waits until a node may stop, and until a started node is active.
const WAIT_MAX: Duration = Duration::from_secs(90);

/// A client of this machine's node, as that runs now. A node without TLS may have no local socket.
pub fn client(settings: &Settings) -> Result<Client, Status> {
    let socket = settings.file.listen.local.as_deref();
    let socket = std::path::absolute(socket.unwrap_or(ballast_api::LOCAL_SOCKET.as_ref()))?;
    let is_open = settings.file.tls.as_ref().is_some_and(|tls| !tls.require);
    let plain =
        settings.own_endpoint().filter(|_| is_open && UnixStream::connect(&socket).is_err());
    let client = Client::new([plain.unwrap_or_else(|| format!("unix:{}", socket.display()))]);
    client.map_err(|error| Status::invalid_argument(error.to_string()))
}

/// Returns the end of a sentence that says what the node does now.
pub fn start(arguments: &SetupArguments, settings: &Settings) -> Result<String, DaemonError> {
    let ca = own_ca(settings).authority()?.map_or_default(|ca| ca.fingerprint().to_string());
    let name = own_name(settings);
    block_on(async {
        let client = client(settings)?;
        let is_active = async || is_active(settings, &ca).await;
        let runs = client.get_security(Default::default()).await.is_ok();
        if runs && until(NOTICE_MAX, is_active).await.is_ok() {
            return enable(arguments).map(|()| "is active".to_owned());
        }
        if arguments.no_start {
            let (verb, file) =
                (if runs { "restarted" } else { "started" }, quoted(&arguments.config));
            return Ok(format!("is ready to be {verb} with `ballastd run --config {file}`"));
        }
        if runs {
            until(WAIT_MAX, async || may_stop(&client, name).await).await.map_err(|why| {
                DaemonError::SetUp(format!(
                    "the configuration is written, but the node was not restarted: {why}. Restart \
                     the node when you can, and run this command again"
                ))
            })?;
            systemctl(&["restart"])?;
        }
        enable(arguments)?;
        until(WAIT_MAX, is_active).await.map_err(|why| {
            DaemonError::SetUp(format!(
                "the node is not active: {why}. See `journalctl -u ballastd`"
            ))
        })?;
        Ok("is active".to_owned())
    })
}

fn enable(arguments: &SetupArguments) -> Result<(), DaemonError> {
    if arguments.no_start { Ok(()) } else { systemctl(&["enable", "--now"]) }
}

fn systemctl(words: &[&str]) -> Result<(), DaemonError> {
    let ended = Command::new("systemctl").args(words).args(["--quiet", "ballastd"]).status();
    let problem = match ended {
        Ok(status) if status.success() => return Ok(()),
        Ok(status) => status.to_string(),
        Err(error) => error.to_string(),
    };
    Err(DaemonError::SetUp(format!(
        "`systemctl {} ballastd` has failed ({problem}). Without systemd, add --no-start",
        words.join(" ")
    )))
}

/// Repeats `check` until it passes, and otherwise returns its last complaint.
async fn until(limit: Duration, check: impl AsyncFn() -> Result<(), String>) -> Result<(), String> {
    let end = Instant::now() + limit;
    loop {
        match check().await {
            Err(_) if Instant::now() < end => tokio::time::sleep(POLL).await,
            checked => return checked,
        }
    }
}

fn message(status: Status) -> String {
    status.message().to_owned()
}

/// Passes if the node has its pool in the cluster, and signs with that CA.
async fn is_active(settings: &Settings, ca: &str) -> Result<(), String> {
    let (client, name) = (client(settings).map_err(message)?, own_name(settings));
    let nodes = client.list_nodes(Default::default()).await.map_err(message)?.nodes;
    let has_pool = |node: &v1::Node| node.state() == v1::NodeState::Active && node.pools > 0;
    if !nodes.iter().any(|node| node.name == name && has_pool(node)) {
        return Err("the cluster has not accepted its pool".to_owned());
    }
    let nodes = client.get_security(Default::default()).await.map_err(message)?.nodes;
    let signs = nodes.iter().any(|node| node.node == name && node.signer == ca);
    signs.ok_or_else(|| "it has not loaded the CA".to_owned())
}

async fn may_stop(client: &Client, name: &str) -> Result<(), String> {
    let request = v1::CheckStopRequest { nodes: vec![name.to_owned()] };
    let obstacles = client.check_stop(request).await.map_err(message)?.in_the_way;
    obstacles.into_iter().next().map_or(Ok(()), Err)
}
