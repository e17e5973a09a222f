use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

use ballast_block::limits::PEER_ADDRESS_BYTES_MAX;
use tokio::io::{AsyncRead, AsyncWrite};

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Address {
    Tcp(SocketAddr),
    /// TCP, by a host's name and a port. The name is looked up each time it is used.
    Host(String, u16),
    Unix(PathBuf),
}

impl Address {
    /// Reads `IP:PORT`, `[IPv6]:PORT` or `HOST:PORT`.
    pub fn parse_tcp(text: &str) -> Option<Self> {
        if let Ok(socket) = text.parse() {
            return Some(Self::Tcp(socket));
        }
        let (name, port) = text.rsplit_once(':')?;
        let is_number = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());
        let is_label = |label: &str| {
            let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
            !label.is_empty() && label.bytes().all(is_allowed)
        };
        let mut labels = name.strip_suffix('.').unwrap_or(name).rsplit('.');
        // Don't take a mistyped IP address for a host name: resolvers would read 10.0.2 as
        // 10.0.0.2.
        let is_name = labels.clone().all(is_label) && !labels.next().is_some_and(is_number);
        let is_valid = is_name && is_number(port) && text.len() <= PEER_ADDRESS_BYTES_MAX;
        Some(Self::Host(name.to_owned(), port.parse().ok().filter(|_| is_valid)?))
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Address::Tcp(address) => address.fmt(f),
            Address::Host(name, port) => write!(f, "{name}:{port}"),
            Address::Unix(path) => write!(f, "unix:{}", path.display()),
        }
    }
}

pub trait Network {
    /// A connection: reliable, ordered bytes. TCP has Nagle's algorithm off and fails once the
    /// peer's machine has been silent for [`TCP_SILENCE_SECONDS_MAX`], even on an idle connection.
    /// Dropping the stream closes both directions.
    ///
    /// [`TCP_SILENCE_SECONDS_MAX`]: crate::limits::TCP_SILENCE_SECONDS_MAX
    type Stream: AsyncRead + AsyncWrite + Unpin + 'static;
    type Listener: Listener<Stream = Self::Stream>;

    /// Starts to listen. TCP port 0 picks a free one. A stale Unix socket is replaced.
    fn listen(
        &self,
        address: &Address,
    ) -> impl Future<Output = io::Result<Self::Listener>> + 'static;

    /// Connects. No timeout of its own.
    fn connect(
        &self,
        address: &Address,
    ) -> impl Future<Output = io::Result<Self::Stream>> + 'static;
}

pub trait Listener: 'static {
    type Stream: AsyncRead + AsyncWrite + Unpin + 'static;

    /// Returns the next connection and a description of its peer.
    fn accept(&self) -> impl Future<Output = io::Result<(Self::Stream, String)>>;

    /// The bound address, with the actual port if port 0 was requested.
    fn address(&self) -> Address;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_read_as_they_are_shown() {
        for good in ["10.0.0.2:7430", "[fd00::2]:1", "beta:7430", "b-2.example.net.:7430"] {
            assert_eq!(Address::parse_tcp(good).expect(good).to_string(), good);
        }
        let numbers = ["10.0.0.2", "10.0.2:1", "10.0.0.256:1", "fd00::2:1", " 10.0.0.2:1 "];
        let names = [":1", "beta", "beta:", "beta:+1", "beta:65536", "a..b:1", "http://beta:1"];
        for bad in numbers.iter().chain(&names) {
            assert_eq!(Address::parse_tcp(bad), None, "{bad}");
        }
    }
}
