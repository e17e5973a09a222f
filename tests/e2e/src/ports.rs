//! Picks ports that are still free when a node restarts.

use std::collections::BTreeMap;
use std::fs;
use std::net::{Ipv4Addr, TcpListener};
use std::path::Path;

use tokio::net::TcpSocket;

use crate::scratch;

/// The prefix of every port in a cluster's files.
const HOST: &str = "127.0.0.1:";

/// Ports below those that `ballastd dev` picks and the kernel hands to clients, reserved in blocks
/// of `BLOCK`.
const RESERVABLE: std::ops::Range<u16> = 12_000..20_000;
const BLOCK: u16 = 32;

/// Reserves a block of free ports. No other test takes them while the caller holds the returned
/// listener, which is bound to the block's first port.
pub fn reserve() -> (TcpListener, std::ops::Range<u16>) {
    let bind = |port| TcpListener::bind((Ipv4Addr::LOCALHOST, port));
    let found = RESERVABLE.step_by(BLOCK.into()).find_map(|first| {
        let (held, others) = (bind(first).ok()?, first + 1..first + BLOCK);
        others.clone().all(|port| bind(port).is_ok()).then_some((held, others))
    });
    found.expect("a block of ports is free")
}

/// Binds the ports of other tests' nodes that are down, so that `ballastd dev` does not pick them.
/// The sockets do not listen, so those nodes can still restart meanwhile.
pub fn shield_others() -> Vec<TcpSocket> {
    let folders = fs::read_dir(scratch::root()).into_iter().flatten().flatten();
    let texts = folders.flat_map(|folder| fs::read_to_string(folder.path().join("data/dev.json")));
    let text: String = texts.collect();
    let bind = |piece: &str| {
        let socket = TcpSocket::new_v4().ok()?;
        socket.set_reuseaddr(true).ok()?;
        socket.bind((Ipv4Addr::LOCALHOST, split_port(piece).0.parse().ok()?).into()).ok()?;
        Some(socket)
    };
    text.split(HOST).skip(1).filter_map(bind).collect()
}

/// Splits the text that follows `HOST` into the port and the rest.
fn split_port(piece: &str) -> (&str, &str) {
    piece.split_at(piece.find(|c: char| !c.is_ascii_digit()).unwrap_or(piece.len()))
}

/// Replaces each port in `dev.json` and the nodes' configurations with a reserved one, for a
/// cluster that was created elsewhere. Returns the reservation.
pub fn renew(data: &Path) -> TcpListener {
    let mut renewed = BTreeMap::new();
    let (reserved, free) = reserve();
    let mut free = free.map(|port| port.to_string());
    let nodes = (1..=5).map(|node| data.join(format!("node-{node}/config.toml")));
    for path in [data.join("dev.json")].into_iter().chain(nodes).filter(|path| path.exists()) {
        let text = fs::read_to_string(&path).expect("a file of the cluster can be read");
        let mut pieces = text.split(HOST);
        let mut changed = pieces.next().unwrap_or_default().to_owned();
        for piece in pieces {
            let (port, rest) = split_port(piece);
            let port = renewed.entry(port.to_owned());
            changed.push_str(HOST);
            changed.push_str(port.or_insert_with(|| free.next().expect("a port is free")));
            changed.push_str(rest);
        }
        fs::write(&path, changed).expect("a file of the cluster can be written");
    }
    reserved
}
