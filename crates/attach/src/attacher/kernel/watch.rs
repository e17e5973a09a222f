//! Watches the kernel's devices: reconnects those that lost their server, restores multiple
//! connections to those that fell back to one, and gives TLS to those that still lack it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::mpsc::{self, Receiver};
use std::sync::{Arc, TryLockError};
use std::time::{Duration, Instant};

use nix::errno::Errno;

use super::crew::Crew;
use super::silence::Silences;
use super::sysfs::{devices, queues, quiet_at};
use super::{Device, INDEX, KernelAttacher, LINK_DEAD, Streams, waits};
use crate::host::netlink::{self, Notices};
use crate::host::{HostError, locked};
use crate::limits::{POLL_TIME, REPAIRS_AT_ONCE, UNUSED_TIME};
use crate::names::is_read_only;
use crate::route::Route;

/// Minimum time between changes to a device's connections, except repairs: each may pause I/O.
const CHANGE_TIME: Duration = Duration::from_mins(1);

/// Time limit for one search for a server, unless servers hang: enough for about twenty attempts
/// when the kernel does not accept a connection.
const REPAIR_TIME: Duration = Duration::from_secs(2);

/// How long a repair counts against `REPAIRS_AT_ONCE`. A successful one is faster, and one that
/// waits for a silent server puts no load on the others.
const TURN_TIME: Duration = Duration::from_secs(1);

/// What to do about a device, in order of increasing urgency.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum ToDo {
    /// Reconnect it if it is plain, and TLS works by now: an earlier handshake may have failed.
    Secure,
    /// Restore its multiple connections.
    Widen,
    /// Probe its server: the device or the server has been silent for a while.
    Ask,
    /// Check whether it has lost its connections.
    Check,
    /// Reconnect it: its connections are lost.
    Repair,
}

/// The watcher's state for a device that fell back to one connection.
struct Narrow {
    /// When its connections may be changed again.
    not_before: Instant,
    /// Its I/O counters at the last check that found it idle.
    seen: Option<String>,
}

/// The watcher's endless loop. Blocks only on netlink notifications: anything that can hang runs on
/// its own thread.
pub(super) fn watch(attacher: &Arc<KernelAttacher>, notices: &Notices) {
    // Keyed by number and backend, because another volume may reuse a number before the job runs.
    let mut to_do = BTreeMap::<(u32, String), ToDo>::new();
    let mut crew = Crew::<Option<(String, ToDo)>>::new(REPAIRS_AT_ONCE, TURN_TIME);
    let silent = listen_for_silence(Arc::clone(attacher));
    catch_up(Arc::clone(attacher));
    let (mut narrow, mut polled) = (BTreeMap::new(), Instant::now());
    let mut secured = Instant::now();
    let mut suspects = attacher.own_devices();
    loop {
        let mut note = |device, what: ToDo| {
            to_do.entry(device).and_modify(|noted| *noted = what.max(*noted)).or_insert(what);
        };
        suspects.into_iter().for_each(|device| note(device, ToDo::Check));
        let unattended = silent.try_iter().filter(|(index, _)| !crew.has(*index));
        unattended.for_each(|device| note(device, ToDo::Ask));
        for (index, left) in crew.ended() {
            // A job that panicked may have hung up, and the kernel reports a loss only once.
            let left = left
                .unwrap_or_else(|| Some((attacher.own_devices().remove(&index)?, ToDo::Repair)));
            left.into_iter().for_each(|(backend, what)| note((index, backend), what));
        }
        if polled.elapsed() >= UNUSED_TIME {
            polled = Instant::now();
            for (index, backend) in attacher.own_devices() {
                if !crew.has(index) && attacher.is_to_widen(index, &mut narrow) {
                    note((index, backend), ToDo::Widen);
                }
            }
        }
        if attacher.reach.own.is_some() && secured.elapsed() >= CHANGE_TIME {
            secured = Instant::now();
            attacher.own_devices().into_iter().for_each(|device| note(device, ToDo::Secure));
        }
        for ((index, backend), what) in std::mem::take(&mut to_do) {
            if crew.has(index) {
                to_do.insert((index, backend), what);
                continue;
            }
            let attacher = Arc::clone(attacher);
            crew.start(index, move || {
                attacher.attend(index, what, &backend).map(|left| (backend, left))
            });
        }
        suspects = attacher.next_suspects(notices);
    }
}

/// Starts a thread that writes pending records once the host's disk accepts writes again.
fn catch_up(attacher: Arc<KernelAttacher>) {
    std::thread::spawn(move || {
        loop {
            std::thread::sleep(POLL_TIME);
            attacher.records.catch_up();
        }
    });
}

/// Starts a thread that reports devices whose server may be dead. A failed probe takes seconds.
fn listen_for_silence(attacher: Arc<KernelAttacher>) -> Receiver<(u32, String)> {
    let (tell, told) = mpsc::channel();
    std::thread::spawn(move || {
        let mut silences = Silences::new();
        loop {
            std::thread::sleep(POLL_TIME);
            let all = attacher.own_devices();
            for index in silences.among(&attacher, &all) {
                if tell.send((index, all[&index].clone())).is_err() {
                    return;
                }
            }
        }
    });
    told
}

impl KernelAttacher {
    /// The devices to watch, with their backends.
    fn own_devices(&self) -> BTreeMap<u32, String> {
        let own = format!("{}/", self.owner);
        devices().into_iter().filter(|(_, backend)| backend.starts_with(&own)).collect()
    }

    /// Waits a moment for the kernel to name devices that have lost a connection.
    fn next_suspects(&self, notices: &Notices) -> BTreeMap<u32, String> {
        match notices.next(POLL_TIME) {
            Ok(notices) => {
                let dead = notices.iter().filter(|(command, _)| *command == LINK_DEAD);
                let dead = dead.filter_map(|(_, attributes)| netlink::find_u32(attributes, INDEX));
                let dead = BTreeSet::from_iter(dead);
                self.own_devices().into_iter().filter(|(index, _)| dead.contains(index)).collect()
            }
            // Notifications were dropped: check every device.
            Err(Errno::ENOBUFS) => self.own_devices(),
            Err(_) => BTreeMap::new(),
        }
    }

    /// The owner's device of this number, unless it is abandoned or being detached.
    fn watched(&self, index: u32) -> Option<Device> {
        Device::owned_by(&self.owner, index).filter(|Device { volume_id, .. }| {
            !self.abandoned.has(volume_id) && !self.records.has_ended(volume_id)
        })
    }

    /// Runs one job for a device and returns the follow-up job, if any.
    fn attend(&self, index: u32, what: ToDo, backend: &str) -> Option<ToDo> {
        let held = self.streams(index);
        let mut streams = match held.try_lock() {
            Ok(streams) => streams,
            Err(TryLockError::Poisoned(poisoned)) => poisoned.into_inner(),
            // Another thread is changing the device: check it afterwards.
            Err(TryLockError::WouldBlock) => return Some(what),
        };
        let device = self.watched(index).filter(|device| device.backend == backend)?;
        let volume_id = &device.volume_id;
        let is_well = match what {
            ToDo::Secure if !self.could_have_tls(&device) => return None,
            ToDo::Widen => return self.widen(&mut streams, &device),
            ToDo::Check => !self.is_lost(&device, &streams) && !self.could_have_tls(&device),
            ToDo::Ask => !self.is_cut_off(volume_id, &streams) && !self.has_no_server(&device),
            ToDo::Secure | ToDo::Repair => false,
        };
        if is_well {
            // The process that connected the device may have died before clearing the timeout.
            device.time_out(false);
            return None;
        }
        let record = self.records.read(volume_id);
        let mut route = self.route(waits(index), &record.addresses);
        if let Some(previous) = &record.server {
            route.put_last(previous);
        }
        locked(&self.lost).insert(volume_id.clone());
        if !self.repair(&mut streams, &device, 1, &route) {
            return Some(ToDo::Repair);
        }
        locked(&self.lost).remove(volume_id);
        None
    }

    /// Replaces all of a device's connections with new ones to the first working address; a
    /// writable device gets `connections` of them. Returns false if the repair must be retried.
    ///
    /// A device that lost its server continues with one connection. Given several, the kernel would
    /// send all waiting requests on the first it gets, forcing the server to end the session.
    fn repair(
        &self,
        streams: &mut Streams,
        device: &Device,
        connections: u16,
        route: &Route,
    ) -> bool {
        let (index, export) = (device.index, device.export.as_str());
        // The number may have passed to another device while this one was checked.
        if Device::owned_by(&self.owner, index).is_none_or(|now| now.backend != device.backend) {
            return true;
        }
        tracing::info!(index, export, connections, "looking for a server");
        match self.reconnect(streams, device, route, connections, REPAIR_TIME) {
            Ok(()) => {
                tracing::info!(index, export, "connected again");
                true
            }
            // The device was abandoned: the kernel accepts no more connections for it.
            Err(HostError::LeaseOver(_) | HostError::VolumeDeleted(_)) => true,
            Err(error) => {
                tracing::error!(index, export, %error, "cannot reconnect the device; will retry");
                false
            }
        }
    }

    /// Gives a device as many connections as it has queues, unless it is in use by now. Returns
    /// what is left to do.
    fn widen(&self, streams: &mut Streams, device: &Device) -> Option<ToDo> {
        let index = device.index;
        quiet_at(index)?;
        let route = self.route(waits(index), &self.records.read(&device.volume_id).addresses);
        (!self.repair(streams, device, queues(index), &route)).then_some(ToDo::Repair)
    }

    /// Whether a device fell back to one connection and has been idle for a while.
    fn is_to_widen(&self, index: u32, narrow: &mut BTreeMap<u32, Narrow>) -> bool {
        let Some(Device { volume_id, export, .. }) = self.watched(index) else { return false };
        let held = self.streams(index);
        let Ok(streams) = held.try_lock() else { return false };
        let has = match streams.len() {
            0 => self.records.read(&volume_id).ends.len(),
            known => known,
        };
        let wants = queues(index).min(self.connections);
        // A process killed while changing connections may have recorded more than exist.
        let is_narrow = has != 0 && has != usize::from(wants);
        if !is_narrow || wants <= 1 || wants != queues(index) || is_read_only(&export) {
            narrow.remove(&index);
            return false;
        }
        let now = Instant::now();
        let fresh = Narrow { not_before: now + CHANGE_TIME, seen: None };
        let device = narrow.entry(index).or_insert(fresh);
        let quiet = quiet_at(index);
        let unused = quiet.is_some() && quiet == std::mem::replace(&mut device.seen, quiet.clone());
        let is_due = unused && now >= device.not_before;
        if is_due {
            device.not_before = now + CHANGE_TIME;
        }
        is_due
    }
}
