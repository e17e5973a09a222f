//! Finds the default endpoint: this host's daemon, according to its configuration.
//!
//! Each storage node has its own listen address. It is read from `BALLAST_CONFIG`, or from the file
//! that packages and manifests install; in a pod, that file is named after the node.

use std::io::Read;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use ballast_env::network::Address;
use serde::Deserialize;

/// Asked if there is no configuration.
const DEFAULT: &str = "http://127.0.0.1:7431";

const FOLDER: &str = "/etc/ballast";

/// What is read of a file, in bytes: `ballastd` takes no larger one.
const CONFIG_BYTES_MAX: u64 = 1 << 20;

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

/// Nodes to ask, in turn. If it `may_be_local`, that is the node's socket for root.
pub fn endpoints(may_be_local: bool) -> Vec<String> {
    let given = std::env::var_os("BALLAST_CONFIG").map(PathBuf::from);
    let node = std::env::var("NODE_NAME").ok().map(|name| format!("{FOLDER}/{name}.toml").into());
    let packaged = PathBuf::from(format!("{FOLDER}/ballastd.toml"));
    let found = [given, node, Some(packaged)].into_iter().flatten().find_map(|path| {
        let text = read_start(&path).ok()?;
        may_be_local.then(|| local(&path, &text)).flatten().or_else(|| of_config(&text))
    });
    vec![found.unwrap_or_else(|| DEFAULT.to_owned())]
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
