//! Addresses as the configuration file and the command line write them, and what they mean here.

use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::str::FromStr;

use ballast_env::network::Address;
use ballast_node::config::NodeConfig;
use serde::Deserialize;
use thiserror::Error;

#[derive(Debug, Error)]
pub enum AddressError {
    #[error("{0:?} is not an address: write HOST:PORT, IP:PORT or [IPv6]:PORT, without spaces")]
    Tcp(String),
    #[error("{0:?} is not an address: write HOST:PORT, IP:PORT, [IPv6]:PORT or unix:PATH")]
    Any(String),
    #[error("unix: needs a path after it")]
    NoPath,
}

/// `HOST:PORT`, where the host is a name or an IP address.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub struct TcpAddress(pub Address);

impl FromStr for TcpAddress {
    type Err = AddressError;

    fn from_str(text: &str) -> Result<Self, AddressError> {
        Address::parse_tcp(text).map(Self).ok_or_else(|| AddressError::Tcp(text.to_owned()))
    }
}

impl TryFrom<String> for TcpAddress {
    type Error = AddressError;

    fn try_from(text: String) -> Result<Self, AddressError> {
        text.parse()
    }
}

/// A TCP address or `unix:PATH`.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub struct ListenAddress(pub Address);

impl FromStr for ListenAddress {
    type Err = AddressError;

    fn from_str(text: &str) -> Result<Self, AddressError> {
        match text.strip_prefix("unix:") {
            Some("") => Err(AddressError::NoPath),
            Some(path) => Ok(Self(Address::Unix(path.into()))),
            None => {
                Address::parse_tcp(text).map(Self).ok_or_else(|| AddressError::Any(text.into()))
            }
        }
    }
}

impl TryFrom<String> for ListenAddress {
    type Error = AddressError;

    fn try_from(text: String) -> Result<Self, AddressError> {
        text.parse()
    }
}

/// Looks up a TCP address. Blocks.
pub fn resolve(address: &Address) -> io::Result<Vec<SocketAddr>> {
    address.to_string().to_socket_addrs().map(Iterator::collect)
}

pub fn peer_listener(node: &NodeConfig) -> Option<&Address> {
    node.peer_listen.as_ref().or(node.own().map(|own| &own.peer_address))
}

/// The name or IP address in an address that others could connect to.
pub fn host_of(address: &Address) -> Option<String> {
    match address {
        Address::Tcp(socket) if !socket.ip().is_unspecified() => Some(socket.ip().to_string()),
        Address::Host(name, _) => Some(name.clone()),
        Address::Tcp(_) | Address::Unix(_) => None,
    }
}
