//! What every command works with: the global options, and a client of the cluster.

use std::io::Read;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use ballast_api::enrolment::{CLIENT_FOLDER, ENDPOINTS_FILE};
use ballast_api::{Client, DEFAULT_PORT, v1};
use ballast_cluster::limits::LEASE_REASON_BYTES_MAX;
use ballast_env::network::Address;
use ballast_secure::Certificates;
use clap::Args;
use serde::{Deserialize, Serialize};

use crate::amounts::parse_seconds;
use crate::failure::{Failure, required};
use crate::output::{self, Format};

/// Asked if there is no configuration.
const DEFAULT_ENDPOINT: &str = "http://127.0.0.1:7431";

const CONFIG_DIRECTORY: &str = "/etc/ballast";

/// What is read of a file, in bytes: `ballastd` takes no larger one.
const CONFIG_BYTES_MAX: u64 = 1 << 20;

/// How long a finished result waits for the names of nodes. The result is useful without them.
const NAMES_MAX: Duration = Duration::from_secs(3);

#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Global options")]
pub struct GlobalOptions {
    /// The nodes to try, in order, until one answers: http://HOST:PORT[,http://HOST:PORT...], or
    /// file:/PATH for a file that lists them. On a storage node, the default is the local node, as
    /// configured in /etc/ballast/ballastd.toml (or the file in BALLAST_CONFIG). Elsewhere it is
    /// the cluster of `ballastctl login`, or else http://127.0.0.1:7431
    #[arg(
        long,
        global = true,
        env = "BALLAST_ENDPOINT",
        value_name = "URL[,URL...]",
        value_delimiter = ','
    )]
    pub endpoint: Vec<String>,

    /// The directory with your TLS certificate. Not needed after `ballastctl login`, or for root on
    /// a storage node
    #[arg(long, global = true, env = "BALLAST_TLS_DIR", value_name = "DIR")]
    pub tls_dir: Option<PathBuf>,

    /// The output format. JSON has stable field names, and sizes in bytes
    #[arg(short, long, global = true, value_name = "FORMAT", default_value = "table")]
    pub output: Format,

    /// The time limit for the whole command, including all nodes tried and --wait: seconds, or a
    /// time such as 5m. A wait for a job, a drain or a rewrite has no overall limit, and fails only
    /// if the work has been blocked for this long
    #[arg(
        long,
        global = true,
        value_name = "SECONDS",
        default_value = "30",
        value_parser = parse_seconds
    )]
    pub timeout: Duration,

    /// The reason for a change, which the node that receives the request logs
    #[arg(long, global = true, value_name = "TEXT", value_parser = parse_why)]
    pub why: Option<String>,
}

pub fn parse_why(text: &str) -> Result<String, String> {
    match text.len() <= LEASE_REASON_BYTES_MAX {
        true => Ok(text.to_owned()),
        false => Err(format!("the reason may have at most {LEASE_REASON_BYTES_MAX} bytes")),
    }
}

impl GlobalOptions {
    /// The nodes to ask.
    pub fn endpoints(&self) -> Vec<String> {
        self.target().0
    }

    pub fn certificate_folder(&self) -> Option<PathBuf> {
        self.target().1
    }

    /// The endpoints and the certificate folder. The default folder is used only for its own
    /// cluster's endpoints, so that calls to other clusters work as they do without a login.
    fn target(&self) -> (Vec<String>, Option<PathBuf>) {
        let (given, node) = (self.tls_dir.clone(), own_node());
        if !self.endpoint.is_empty() {
            let is_listed = |folder: &PathBuf| lists_all(folder, &self.endpoint);
            return (self.endpoint.clone(), given.or_else(|| default_folder().filter(is_listed)));
        }
        if given.is_none()
            && let Some(socket) = node.as_ref().and_then(|(path, text)| local(path, text))
        {
            // The socket needs no certificate, but the connections of `volume map` do.
            return (vec![socket], node.and_then(|(path, text)| folder_of_node(&path, &text)));
        }
        let folder = given.clone().or_else(default_folder);
        if let Some(listed) = folder.as_deref().and_then(endpoints_in) {
            return (vec![listed], folder);
        }
        let configured = node.and_then(|(_, text)| of_config(&text));
        (vec![configured.unwrap_or_else(|| DEFAULT_ENDPOINT.to_owned())], given)
    }

    /// A command's result in the requested format.
    pub fn show(&self, json: &impl Serialize, text: impl FnOnce() -> String) -> String {
        match self.output {
            Format::Table => text(),
            Format::Json => serde_json::to_string_pretty(json).expect("keys are strings") + "\n",
        }
    }
}

/// Where `ballastctl login` writes without `--tls-dir`.
pub fn default_folder() -> Option<PathBuf> {
    if nix::unistd::geteuid().is_root() {
        let config = std::env::var_os("BALLAST_CONFIG").map(PathBuf::from);
        let beside = config.map(|config| config.with_file_name(CLIENT_FOLDER));
        return Some(beside.unwrap_or_else(|| Path::new(CONFIG_DIRECTORY).join(CLIENT_FOLDER)));
    }
    std::env::home_dir().map(|home| home.join(".config/ballast"))
}

/// The endpoint that stands for the list in a folder of `ballastctl login`.
pub fn endpoints_in(folder: &Path) -> Option<String> {
    let file =
        std::path::absolute(folder.join(ENDPOINTS_FILE)).ok().filter(|file| file.is_file())?;
    Some(format!("file:{}", file.display()))
}

fn lists_all(folder: &Path, endpoints: &[String]) -> bool {
    let listed = read_start(&folder.join(ENDPOINTS_FILE)).unwrap_or_default();
    endpoints.iter().all(|endpoint| {
        let bare = endpoint.rsplit("//").next().unwrap_or_default().trim().trim_end_matches('/');
        listed.lines().any(|line| line == bare || line == format!("{bare}:{DEFAULT_PORT}"))
    })
}

pub struct Context {
    pub options: GlobalOptions,
    /// When `--timeout` expires.
    pub deadline: Instant,
    /// All calls of this client end by the deadline.
    pub client: Client,
}

impl Context {
    /// Starts a command's time-out.
    pub fn start(options: &GlobalOptions, client: &Client) -> Self {
        let deadline = Instant::now() + options.timeout;
        Self { options: options.clone(), deadline, client: client.clone().with_deadline(deadline) }
    }

    /// A client with the whole time-out, for a command that waits as long as its work takes.
    pub fn renewed(&self) -> Client {
        self.client.clone().with_deadline(Instant::now() + self.options.timeout)
    }

    /// A command's result in the requested format.
    pub fn show(&self, json: &impl Serialize, text: impl FnOnce() -> String) -> String {
        self.options.show(json, text)
    }

    /// Ends a command's output with a line for people. JSON is left as it is.
    pub fn with_last_line(&self, shown: String, line: &str) -> String {
        match self.options.output {
            Format::Table => format!("{shown}{line}\n"),
            Format::Json => shown,
        }
    }

    /// Like [`Self::show`], for a text that has the names of nodes.
    pub async fn show_named(&self, json: &impl Serialize, text: impl FnOnce() -> String) -> String {
        if self.options.output == Format::Table {
            self.fetch_node_names().await;
        }
        self.show(json, text)
    }

    pub async fn fetch_node_names(&self) {
        let client = self.client.clone().with_deadline(Instant::now() + NAMES_MAX);
        if let Ok(answer) = client.list_nodes(v1::ListNodesRequest {}).await {
            output::remember_names(&answer.nodes);
        }
    }
}

/// With `fresh`, the volume as the cluster group has it, and otherwise the asked node's copy.
pub async fn get_volume(client: &Client, volume: &str, fresh: bool) -> Result<v1::Volume, Failure> {
    Ok(Found::read(client, volume, fresh).await?.volume)
}

/// An answer to `GetVolume`, and the volume in it.
pub struct Found {
    pub volume: v1::Volume,
    pub answer: v1::GetVolumeResponse,
}

impl Found {
    pub async fn read(client: &Client, volume: &str, fresh: bool) -> Result<Self, Failure> {
        let request = v1::GetVolumeRequest { volume: volume.to_owned(), fresh };
        let answer = client.get_volume(request).await?;
        Ok(Self { volume: required(answer.volume.clone(), "volume")?, answer })
    }
}

#[derive(Deserialize)]
struct Config {
    #[serde(default)]
    listen: Listen,
    tls: Option<toml::Table>,
}

#[derive(Default, Deserialize)]
struct Listen {
    grpc: Option<String>,
    local: Option<PathBuf>,
}

/// The path and text of the configuration of this host's daemon, if that names an endpoint.
///
/// Each storage node has its own listen address. The address is read from `BALLAST_CONFIG`, or from
/// the file that packages and manifests install. In a pod, that file is named after the node.
fn own_node() -> Option<(PathBuf, String)> {
    let given = std::env::var_os("BALLAST_CONFIG").map(PathBuf::from);
    let file = |name: &str| Path::new(CONFIG_DIRECTORY).join(format!("{name}.toml"));
    let node = std::env::var("NODE_NAME").ok().map(|name| file(&name));
    [given, node, Some(file("ballastd"))].into_iter().flatten().find_map(|path| {
        let text = read_start(&path).ok()?;
        (of_config(&text).is_some() || local(&path, &text).is_some()).then_some((path, text))
    })
}

/// The certificate folder that a node with `tls.ca` keeps for root.
fn folder_of_node(file: &Path, text: &str) -> Option<PathBuf> {
    let Config { tls, .. } = toml::from_str(text).ok()?;
    let ca = file.parent()?.join(tls?.get("ca")?.as_str()?);
    Some(ca.with_file_name(CLIENT_FOLDER)).filter(|folder| Certificates::open(folder).is_ok())
}

/// The node's socket, if this user can connect to it.
fn local(file: &Path, text: &str) -> Option<String> {
    let Config { listen, tls } = toml::from_str(text).ok()?;
    let socket = listen.local.or(tls.map(|_| ballast_api::LOCAL_SOCKET.into()))?;
    let socket = std::path::absolute(file.parent()?.join(socket)).ok()?;
    UnixStream::connect(&socket).ok().map(|_| format!("unix:{}", socket.display()))
}

fn read_start(path: &Path) -> std::io::Result<String> {
    std::io::read_to_string(std::fs::File::open(path)?.take(CONFIG_BYTES_MAX))
}

fn of_config(text: &str) -> Option<String> {
    let config: Config = toml::from_str(text).ok()?;
    let mut address = match Address::parse_tcp(&config.listen.grpc?)? {
        Address::Tcp(address) => address,
        named => return Some(format!("http://{named}")),
    };
    if address.ip().is_unspecified() {
        // The daemon listens on all addresses, so use loopback.
        let loopback = if address.is_ipv4() {
            [127, 0, 0, 1].into()
        } else {
            std::net::Ipv6Addr::LOCALHOST.into()
        };
        address.set_ip(loopback);
    }
    Some(format!("http://{address}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_endpoint_is_derived_from_the_node_configuration() {
        let of =
            |grpc: &str| of_config(&format!("node = 1\n[listen]\nnbd = []\ngrpc = {grpc:?}\n"));
        assert_eq!(of("10.0.0.1:7431").as_deref(), Some("http://10.0.0.1:7431"));
        assert_eq!(of("0.0.0.0:7431").as_deref(), Some("http://127.0.0.1:7431"));
        assert_eq!(of("[::]:9").as_deref(), Some("http://[::1]:9"));
        assert_eq!(of("alpha:7431").as_deref(), Some("http://alpha:7431"));
        assert_eq!(of("here"), None);
        assert_eq!(of_config("node = 1"), None);
    }
}
