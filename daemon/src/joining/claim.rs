//! Guards against `cluster create` on several nodes at once, which would make several clusters.
//!
//! A node that is to create the cluster says so on its `peer` port, and only then asks the others
//! of `join`. So of two that do this at once, at least one hears the other.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use ballast_node::config::NodeConfig;

use crate::address::{peer_listener, resolve};
use crate::error::DaemonError;

/// What a claim says, before a number of its own. A proxy also takes connections, and says nothing.
const WORDS: &str = "ballast creates a cluster:";

/// How often a claim looks for callers.
const POLL: Duration = Duration::from_millis(10);

/// Longest wait for another node's connection, and for its words.
const ANSWER_MAX: Duration = Duration::from_millis(500);

/// A node's port is closed between its claim and its start. After this pause it most likely serves.
const START_TIME: Duration = Duration::from_secs(1);

/// Answers on the node's `peer` port until it is dropped.
pub struct Claim(Option<(mpsc::Sender<()>, JoinHandle<()>)>);

impl Claim {
    /// Fails if another node of `join` has a claim. The caller must then look for one that serves.
    pub fn take(config: &NodeConfig, number: u64) -> Result<Self, DaemonError> {
        // The search for a node that serves reports a name that is unknown.
        let sockets = |address| resolve(address).unwrap_or_default();
        let own = sockets(peer_listener(config).expect("a node is in its configuration"));
        let words = format!("{WORDS} {number}");
        let claim = Self::answer(&own, words.clone());
        let claim = claim.map_err(DaemonError::system("open the `peer` port"))?;
        let is_rival = |address: &SocketAddr| {
            said_at(address).is_ok_and(|said| said.starts_with(WORDS) && said != words)
        };
        if let Some(rival) = config.join.iter().flat_map(sockets).find(is_rival) {
            return Err(DaemonError::CreatedElsewhere(rival));
        }
        thread::sleep(START_TIME);
        Ok(claim)
    }

    fn answer(at: &[SocketAddr], words: String) -> std::io::Result<Self> {
        let (listener, (held, released)) = (TcpListener::bind(at)?, mpsc::channel());
        listener.set_nonblocking(true)?;
        let answering = thread::spawn(move || {
            while released.recv_timeout(POLL) == Err(RecvTimeoutError::Timeout) {
                while let Ok((mut caller, _)) = listener.accept() {
                    let _gone = caller.write_all(words.as_bytes());
                }
            }
        });
        Ok(Self(Some((held, answering))))
    }
}

impl Drop for Claim {
    /// The node needs the port next.
    fn drop(&mut self) {
        if let Some((held, answering)) = self.0.take() {
            drop(held);
            let _ended = answering.join();
        }
    }
}

fn said_at(address: &SocketAddr) -> std::io::Result<String> {
    let (stream, mut said) = (TcpStream::connect_timeout(address, ANSWER_MAX)?, String::new());
    stream.set_read_timeout(Some(ANSWER_MAX))?;
    stream.take(64).read_to_string(&mut said)?;
    Ok(said)
}
