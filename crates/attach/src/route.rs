//! The order in which a device tries its servers. Connects to none.
//!
//! The storage node on this host has two addresses, its Unix socket and its TCP address. They count
//! as one server, so that a node that hangs delays a search no longer than one without a socket.

use std::collections::VecDeque;
use std::net::{SocketAddr, UdpSocket};

use crate::address::Address;
use crate::nbd::ConnectError;

/// A device's servers, the best first.
#[derive(Clone, Debug)]
pub struct Route {
    addresses: Vec<Address>,
    /// The socket, then the same node's TCP address. Empty without a socket.
    own: Vec<Address>,
}

impl Route {
    /// The TCP `addresses` in their order, with `socket` just before the one of this host. If none
    /// seems to be, as behind NAT, the first is taken for it.
    pub fn new(socket: Option<&Address>, addresses: &[Address]) -> Route {
        let mut route = Route { addresses: addresses.to_vec(), own: Vec::new() };
        if let Some(socket) = socket {
            let here = addresses.iter().position(may_be_here).unwrap_or(0);
            route.own.push(socket.clone());
            route.own.extend(addresses.get(here).cloned());
            route.addresses.insert(here, socket.clone());
        }
        route
    }

    /// Adds the machines of `listed` that it lacks, and puts those last that are not listed. They
    /// stay, because the list may be older than the device.
    pub fn follow(&mut self, listed: &[Address]) {
        let has =
            |all: &[Address], one: &Address| all.iter().any(|other| other.host() == one.host());
        let new =
            Vec::from_iter(listed.iter().filter(|address| !has(&self.addresses, address)).cloned());
        self.addresses.extend(new);
        if !listed.is_empty() {
            let has_left = |address: &Address| address.socket().is_none() && !has(listed, address);
            self.addresses.sort_by_key(has_left);
        }
    }

    /// Puts the node with the socket first, as for a new device.
    pub fn own_first(mut self) -> Route {
        self.addresses.sort_by_key(|address| !self.own.contains(address));
        self
    }

    /// Puts a server last: if it hangs, an attempt is slow to fail.
    pub fn put_last(&mut self, server: &Address) {
        let its = self.addresses_of(server);
        self.addresses.sort_by_key(|address| its.contains(address));
    }

    /// Puts a server first, and those that were before it last.
    pub fn begin_at(&mut self, server: &Address) {
        let its = self.addresses_of(server);
        let place = self.addresses.iter().position(|address| its.contains(address));
        self.addresses.rotate_left(place.unwrap_or(0));
    }

    /// The addresses for a record. Older drivers read it, and would reject a list with a socket.
    pub fn without_socket(&self) -> Vec<Address> {
        self.addresses.iter().filter(|address| address.socket().is_none()).cloned().collect()
    }

    /// Begins one attempt at each address.
    pub fn round(&self) -> Round<'_> {
        Round { own: &self.own, left: self.addresses.iter().collect() }
    }

    fn addresses_of(&self, server: &Address) -> Vec<Address> {
        if self.own.contains(server) { self.own.clone() } else { vec![server.clone()] }
    }
}

/// The addresses that a search has not tried yet.
#[derive(Debug)]
pub struct Round<'a> {
    own: &'a [Address],
    left: VecDeque<&'a Address>,
}

impl Round<'_> {
    /// Notes a failed attempt. A node that stalls or refuses on its socket would do the same over
    /// TCP, so the others come first.
    pub fn failed(&mut self, error: &ConnectError) {
        if let ConnectError::Silent(address) | ConnectError::Refused { address, .. } = error
            && address.socket().is_some()
        {
            self.left.make_contiguous().sort_by_key(|address| self.own.contains(address));
        }
    }
}

impl<'a> Iterator for Round<'a> {
    type Item = &'a Address;

    fn next(&mut self) -> Option<&'a Address> {
        self.left.pop_front()
    }
}

/// Whether a TCP address may be this host's. Any name may: resolving it could delay a failover, and
/// the controller lists a host's own node first. A wrong guess changes only the order.
fn may_be_here(address: &Address) -> bool {
    let Ok(far) = address.as_str().parse::<SocketAddr>() else { return true };
    // Connecting a UDP socket sends nothing. The kernel picks the source address, which for an
    // address of this host is that address.
    let source = || {
        let socket = UdpSocket::bind(if far.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" })?;
        socket.connect(far)?;
        socket.local_addr()
    };
    far.ip().is_loopback() || source().is_ok_and(|near| near.ip() == far.ip())
}

#[cfg(test)]
mod tests {
    use std::io::ErrorKind;

    use super::*;
    use crate::address::parse_addresses;

    const SOCKET: &str = "unix:/run/nbd.sock";
    const OWN: &str = "127.0.0.1:1";
    const B: &str = "127.0.0.1:2";
    const C: &str = "127.0.0.1:3";

    fn address(text: &str) -> Address {
        Address::parse_server(text).unwrap()
    }

    fn route(socket: Option<&str>) -> Route {
        Route::new(socket.map(address).as_ref(), &parse_addresses(&[OWN, B, C].join(",")).unwrap())
    }

    fn order(round: Round<'_>) -> Vec<&str> {
        round.map(Address::as_str).collect()
    }

    #[test]
    fn the_socket_comes_first_and_stays_out_of_records() {
        assert_eq!(order(route(None).own_first().round()), [OWN, B, C]);
        let mut route = route(Some(SOCKET));
        assert_eq!(order(route.round()), [SOCKET, OWN, B, C]);
        assert_eq!(route.without_socket(), [OWN, B, C].map(address));
        route.begin_at(&address(C));
        assert_eq!(order(route.own_first().round()), [SOCKET, OWN, C, B]);
    }

    #[test]
    fn new_machines_come_before_those_that_have_left() {
        let mut route = Route::new(Some(&address(SOCKET)), &["a:1", "b:1", "c:1"].map(address));
        route.follow(&[]);
        assert_eq!(order(route.round()), [SOCKET, "a:1", "b:1", "c:1"]);
        route.follow(&["d:1", "c:2", "e:1"].map(address));
        assert_eq!(order(route.round()), [SOCKET, "c:1", "d:1", "e:1", "a:1", "b:1"]);
    }

    #[test]
    fn both_addresses_of_the_own_node_move_together() {
        for either in [SOCKET, OWN].map(address) {
            let mut route = route(Some(SOCKET));
            route.put_last(&either);
            assert_eq!(order(route.round()), [B, C, SOCKET, OWN]);
            route.put_last(&address(B));
            assert_eq!(order(route.round()), [C, SOCKET, OWN, B]);
            route.begin_at(&either);
            assert_eq!(order(route.round()), [SOCKET, OWN, B, C]);
        }
    }

    #[test]
    fn the_own_node_is_tried_over_tcp_at_once_only_if_its_socket_is_out_of_reach() {
        let route = route(Some(SOCKET));
        let after = |error: ConnectError| {
            let mut round = route.round();
            round.next();
            round.failed(&error);
            order(round)
        };
        let missing = ConnectError::Io(address(SOCKET), ErrorKind::NotFound.into());
        assert_eq!(after(missing), [OWN, B, C]);
        assert_eq!(after(ConnectError::Silent(address(SOCKET))), [B, C, OWN]);
    }
}
