//! Distinguishes a slow server from a dead one.
//!
//! The kernel can't: its timeout drops the connection of any slow request, so a throttled or
//! heavily shared pool would get the same requests again and again and never complete them. A
//! single-connection device therefore has no timeout while it has a server. Instead, this module
//! checks periodically that the server sends an NBD greeting and, when no request completes for a
//! while, reopens the export read-only. If that works, the server is only slow and the device keeps
//! waiting. The greeting check covers flushes, which Linux does not count as in flight.

use std::collections::BTreeMap;
use std::time::Instant;

use super::crew::at_once;
use super::record::{Ends, Record};
use super::sysfs::{self, queues};
use super::{Device, KernelAttacher, Streams, local, sockets};
use crate::address::Address;
use crate::host::disks::can_be_read;
use crate::host::{HostError, tools};
use crate::limits::{ANSWER_TIME, DEVICE_TIME, GREETING_TIME, REPAIRS_AT_ONCE, SILENCE_TIME};

/// Unacknowledged TCP retransmissions after which a connection counts as lost: about ten seconds,
/// with exponential backoff.
const RESENT_MAX: u32 = 5;

/// Tracks which devices have had no replies, and for how long.
pub(super) struct Silences {
    /// For each device with requests in flight: its completion count, and when that last changed.
    waiting: BTreeMap<u32, (u64, Instant)>,
    /// When servers were asked for a greeting.
    greeted: Instant,
}

impl Silences {
    pub(super) fn new() -> Silences {
        Silences { waiting: BTreeMap::new(), greeted: Instant::now() }
    }

    /// Returns those of `devices` whose server may be dead.
    pub(super) fn among(
        &mut self,
        attacher: &KernelAttacher,
        devices: &BTreeMap<u32, String>,
    ) -> Vec<u32> {
        let completed = |index: &u32| (*index, sysfs::completed_beside_others(*index));
        let mut silent = self.waiting(devices.keys().map(completed), Instant::now());
        if self.greeted.elapsed() >= GREETING_TIME {
            self.greeted = Instant::now();
            let of_silent = |(server, its)| if sockets::greets(&server) { Vec::new() } else { its };
            let servers = attacher.by_server(devices.keys());
            silent.extend(at_once(REPAIRS_AT_ONCE, servers, of_silent).concat());
        }
        silent
    }

    /// Takes each device's completion count (`None` if idle) and returns the devices that have had
    /// no reply for `SILENCE_TIME`. Reports a device at most once per such period.
    fn waiting(
        &mut self,
        devices: impl Iterator<Item = (u32, Option<u64>)>,
        now: Instant,
    ) -> Vec<u32> {
        let before = std::mem::take(&mut self.waiting);
        let mut silent = Vec::new();
        for (index, completed) in devices {
            let Some(completed) = completed else { continue };
            let same = before.get(&index).filter(|(seen, _)| *seen == completed);
            let mut since = same.map_or(now, |(_, since)| *since);
            if now.duration_since(since) >= SILENCE_TIME {
                silent.push(index);
                since = now;
            }
            self.waiting.insert(index, (completed, since));
        }
        silent
    }
}

impl KernelAttacher {
    fn by_server<'a>(&self, devices: impl Iterator<Item = &'a u32>) -> BTreeMap<Address, Vec<u32>> {
        let mut servers = BTreeMap::<_, Vec<u32>>::new();
        for index in devices {
            let device = Device::owned_by(&self.owner, *index);
            let server = device.and_then(|device| self.records.read(&device.volume_id).server);
            server.into_iter().for_each(|server| servers.entry(server).or_default().push(*index));
        }
        servers
    }

    /// Whether a device's server is dead, or can't reach the volume: it does not open the export
    /// any more.
    pub(super) fn has_no_server(&self, device: &Device) -> bool {
        let Some(server) = self.records.read(&device.volume_id).server else { return false };
        if !sockets::greets(&server) {
            return true;
        }
        let opened = sockets::size_at(&device.client(self.own_of(&device.volume_id)), &server);
        let Err(error) = opened else { return false };
        tracing::info!(export = device.export, %error, "the device's server does not answer");
        !error.is_closed_door()
    }

    /// Whether a device has a connection that does not work any more, or none.
    pub(super) fn is_lost(&self, device: &Device, streams: &Streams) -> bool {
        if streams.iter().any(sockets::is_lost) {
            return true;
        }
        // The kernel shuts down a socket that it drops, so one that is still open is in use.
        if streams.iter().any(local::is_local) {
            return false;
        }
        // The test read queues behind writes, so also check whether the connections still exist.
        let has_all = || {
            let Record { server, ends, .. } = self.records.read(&device.volume_id);
            if server.is_some_and(|server| server.socket().is_some()) {
                return local::is_connected(device);
            }
            let there = ends.iter().filter(|ends| matches!(listed(ends), Ok(Some(_)))).count();
            there >= usize::from(queues(device.index))
        };
        !can_be_read(&device.path(), 0, ANSWER_TIME) && !has_all()
    }

    /// Whether the network path to a device's server is broken. The server itself may be alive.
    pub(super) fn is_cut_off(&self, volume_id: &str, streams: &Streams) -> bool {
        let is_gone = |ends: &Ends| match listed(ends) {
            Ok(Some(Listed { resent, .. })) => resent >= RESENT_MAX,
            Ok(None) => true,
            // `ss` failed, so the state is unknown.
            Err(_) => false,
        };
        let ends = self.records.read(volume_id).ends;
        streams.iter().any(sockets::is_lost) || !ends.is_empty() && ends.iter().all(is_gone)
    }
}

/// What `ss` reports about an established connection.
#[derive(Debug, Default, PartialEq, Eq)]
struct Listed {
    sent: u64,
    /// Retransmissions of the data that is still unacknowledged.
    resent: u32,
}

/// Bytes this host has sent on a connection; `None` if no connection has these endpoints.
pub(super) fn bytes_sent(ends: &Ends) -> Option<u64> {
    Some(listed(ends).ok()??.sent)
}

fn listed(Ends { near, far }: &Ends) -> Result<Option<Listed>, HostError> {
    let far = far.iter().flat_map(|far| ["dst", far]);
    let which = ["-tnioH", "state", "established", "src", near].into_iter().chain(far);
    let said = tools::must("ss", &which.collect::<Vec<_>>(), DEVICE_TIME)?;
    Ok(parse(&said))
}

fn parse(said: &str) -> Option<Listed> {
    let mut words = said.split_whitespace().peekable();
    words.peek()?;
    let mut listed = Listed::default();
    for word in words {
        let last = || word.trim_end_matches(')').rsplit([':', ',']).next()?.parse::<u64>().ok();
        if word.starts_with("bytes_sent:") {
            listed.sent = last().unwrap_or(0);
        } else if word.starts_with("timer:(on,") {
            listed.resent = last().and_then(|count| count.try_into().ok()).unwrap_or(0);
        }
    }
    Some(listed)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_device_is_silent_when_requests_wait_and_none_is_completed() {
        let start = Instant::now();
        let mut silences = Silences::new();
        let mut at = |tenths: u32, devices: [Option<u64>; 3]| {
            let now = start + SILENCE_TIME * tenths / 10;
            silences.waiting((0..).zip(devices), now)
        };
        assert!(at(0, [Some(7), Some(7), Some(7)]).is_empty());
        assert!(at(5, [Some(7), Some(8), None]).is_empty());
        assert_eq!(at(10, [Some(7), Some(8), Some(7)]), [0]);
        assert_eq!(at(15, [Some(7), Some(8), Some(7)]), [1], "told once");
        assert_eq!(at(20, [Some(7), Some(9), Some(7)]), [0, 2]);
    }

    #[test]
    fn what_was_sent_is_read_from_the_list_of_connections() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let far = listener.local_addr().unwrap();
        let mut stream = std::net::TcpStream::connect(far).unwrap();
        let near = stream.local_addr().unwrap().to_string();
        let ends = Ends { near, far: Some(far.to_string()) };
        std::io::Write::write_all(&mut stream, &[0; 1000]).unwrap();
        assert_eq!(bytes_sent(&ends), Some(1000));
        drop(stream);
        drop(listener);
        let gone = || bytes_sent(&ends).is_none().then_some(());
        crate::host::poll(Duration::from_secs(10), gone).unwrap();
        assert_eq!(parse("0 0 127.0.0.1:1 127.0.0.1:2\n\t cubic rto:204"), Some(Listed::default()));
        let waits =
            "0 9 127.0.0.1:1 127.0.0.1:2 timer:(on,3.2sec,4)\n\t cubic bytes_sent:77 acked:1";
        assert_eq!(parse(waits), Some(Listed { sent: 77, resent: 4 }));
        assert_eq!(parse("0 9 a b timer:(persist,3.2sec,4)"), Some(Listed::default()));
    }
}
