//! Finds the default endpoint: this host's daemon, according to its configuration.
//!
//! Each storage node has its own listen address. It is read from `BALLAST_CONFIG`, or from the file
//! that packages and manifests install; in a pod, that file is named after the node.

use std::io::Read;
use std::path::PathBuf;

use ballast_env::network::Address;
use serde::Deserialize;

/// Tried in order if there is no configuration: the documented port, then an older one.
const DEFAULTS: [&str; 2] = ["http://127.0.0.1:7431", "http://127.0.0.1:7400"];

const FOLDER: &str = "/etc/ballast";

/// What is read of a file, in bytes: `ballastd` takes no larger one.
const CONFIG_BYTES_MAX: u64 = 1 << 20;

#[derive(Deserialize)]
struct Config {
    listen: Listen,
}

#[derive(Deserialize)]
struct Listen {
    grpc: String,
}

/// Nodes to ask, in turn.
pub fn endpoints() -> Vec<String> {
    let given = std::env::var_os("BALLAST_CONFIG").map(PathBuf::from);
    let node = std::env::var("NODE_NAME").ok().map(|name| format!("{FOLDER}/{name}.toml").into());
    let packaged = PathBuf::from(format!("{FOLDER}/ballastd.toml"));
    let texts = [given, node, Some(packaged)].into_iter().flatten().map(read_start);
    let found = texts.flatten().find_map(|text| of_config(&text));
    let defaults = DEFAULTS.map(str::to_owned).to_vec();
    found.map_or(defaults, |endpoint| vec![endpoint])
}

fn read_start(path: PathBuf) -> std::io::Result<String> {
    std::io::read_to_string(std::fs::File::open(path)?.take(CONFIG_BYTES_MAX))
}

fn of_config(text: &str) -> Option<String> {
    let config: Config = toml::from_str(text).ok()?;
    let mut address = match Address::parse_tcp(&config.listen.grpc)? {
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
