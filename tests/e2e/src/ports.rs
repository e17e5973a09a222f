//! Picks ports that are still free when a node restarts.

use std::collections::BTreeMap;
use std::fs;
use std::net::{Ipv4Addr, TcpListener};
use std::path::Path;

/// The prefix of every port in a cluster's files.
const HOST: &str = "127.0.0.1:";
/// As `ballastd dev` picks them: outside the range that the kernel hands to clients.
const RANGE: std::ops::Range<u16> = 20_000..32_768;

/// Ports below `RANGE`, reserved in blocks of `BLOCK`.
const RESERVABLE: std::ops::Range<u16> = 12_000..20_000;
const BLOCK: u16 = 32;

/// Reserves a block of free ports. No other test takes them while the caller holds the returned
/// listener, which is bound to the block's first port.
///
/// # Panics
/// When no block is free.
pub fn reserve() -> (TcpListener, std::ops::Range<u16>) {
    let bind = |port| TcpListener::bind((Ipv4Addr::LOCALHOST, port));
    let found = RESERVABLE.step_by(BLOCK.into()).find_map(|first| {
        let (held, others) = (bind(first).ok()?, first + 1..first + BLOCK);
        others.clone().all(|port| bind(port).is_ok()).then_some((held, others))
    });
    found.expect("a block of ports is free")
}

/// Replaces each port in `dev.json` and the nodes' configurations with a free one, for a cluster
/// that was created elsewhere.
///
/// # Panics
/// When a file can't be read or written, or no port is free.
pub fn renew(data: &Path) {
    let mut renewed = BTreeMap::new();
    // Keep each port bound until the end, so that none is picked twice.
    let mut held = Vec::new();
    let start = std::process::id() as usize % RANGE.len();
    let mut free = RANGE.cycle().skip(start).take(RANGE.len()).filter_map(|port| {
        held.push(TcpListener::bind((Ipv4Addr::LOCALHOST, port)).ok()?);
        Some(port.to_string())
    });
    let nodes = (1..=5).map(|node| data.join(format!("node-{node}/config.toml")));
    for path in [data.join("dev.json")].into_iter().chain(nodes).filter(|path| path.exists()) {
        let text = fs::read_to_string(&path).expect("a file of the cluster can be read");
        let mut pieces = text.split(HOST);
        let mut changed = pieces.next().unwrap_or_default().to_owned();
        for piece in pieces {
            let digits = piece.len() - piece.trim_start_matches(|c: char| c.is_ascii_digit()).len();
            let (port, rest) = piece.split_at(digits);
            let port = renewed.entry(port.to_owned());
            changed.push_str(HOST);
            changed.push_str(port.or_insert_with(|| free.next().expect("a port is free")));
            changed.push_str(rest);
        }
        fs::write(&path, changed).expect("a file of the cluster can be written");
    }
}
