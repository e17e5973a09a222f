//! The admin side of an association: registers, features, events, and which page a command gets.
//!
//! Never decides whether the path is open, and knows no volume's size: the caller says both.

use std::collections::VecDeque;
use std::time::Duration;

use ballast_block::limits::TRANSFER_BYTES_MAX;

use crate::discovery::{self, Entry};
use crate::identify::{self, ANA_EVENTS, EVENT_REQUESTS_MAX, Identity, NAMESPACE_EVENTS};
use crate::limits::NVME_QUEUE_ENTRIES_MAX;
use crate::log_page::{self, AnaState};
use crate::status::{Answer, Status};
use crate::wire::{ALL_NAMESPACES, Command, NAMESPACE, admin, fabrics, sgl};

/// Offsets of the registers.
pub(crate) mod register {
    pub const CAPABILITIES: u32 = 0x00;
    pub const VERSION: u32 = 0x08;
    pub const CONFIGURATION: u32 = 0x14;
    pub const STATUS: u32 = 0x1c;
}

pub(crate) mod feature {
    pub const ARBITRATION: u8 = 0x01;
    pub const POWER: u8 = 0x02;
    pub const TEMPERATURE: u8 = 0x04;
    pub const ERROR_RECOVERY: u8 = 0x05;
    pub const WRITE_CACHE: u8 = 0x06;
    pub const QUEUES: u8 = 0x07;
    pub const ATOMICITY: u8 = 0x0a;
    pub const EVENTS: u8 = 0x0b;
    pub const KEEP_ALIVE: u8 = 0x0f;
}

/// The NVM command set, 7.5 s to become ready, contiguous queues, and their entries less one.
const CAPABILITIES: u64 = 1 << 37 | 15 << 24 | 1 << 16 | (NVME_QUEUE_ENTRIES_MAX as u64 - 1);
pub(crate) const ENABLE: u32 = 1;
const SHUTDOWN: u32 = 3 << 14;
const READY: u64 = 1;
const FATAL: u64 = 2;
const SHUT_DOWN: u64 = 8;

/// The results that announce each event.
pub(crate) const NAMESPACE_CHANGED: u64 = 0x04_0002;
pub(crate) const ANA_CHANGED: u64 = 0x0c_0302;

/// What the caller must do for an admin command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    Answer(Answer),
    /// Nothing: [`Controller::next_event`] completes it.
    Held,
    /// The host has enabled the controller: decide about the path, then answer `Done(0)`.
    Enabled,
    /// The host resets or shuts it down: end the association, then answer `Done(0)`.
    Disabled,
    /// Answer with [`Controller::namespace`].
    NeedsSize,
    /// Answer with [`Controller::discovery_log`].
    NeedsPaths,
}

/// The state that a host reads and sets through an admin queue.
#[derive(Debug, Default)]
pub struct Controller {
    identity: Identity,
    configuration: u32,
    was_enabled: bool,
    /// The association is over: no events are sent, and the status register says "fatal".
    has_ended: bool,
    keep_alive: Duration,
    allowed_events: u32,
    event_requests: VecDeque<u16>,
    /// The events that wait for a request, as their bits.
    due_events: u32,
    ana: AnaState,
    ana_changes: u64,
    is_ana_unread: bool,
    /// Keep-alives that have come since the host read the present state.
    keep_alives_since_read: u8,
    has_namespace_changed: bool,
}

impl Controller {
    /// A controller that is not enabled yet, and whose path is inaccessible.
    pub fn new(identity: Identity, keep_alive: Duration) -> Self {
        Self { identity, keep_alive, ..Self::default() }
    }

    /// For how long the host may be silent; zero if there is no limit.
    pub fn keep_alive(&self) -> Duration {
        self.keep_alive
    }

    /// Whether the host has enabled it, now or before.
    pub fn was_enabled(&self) -> bool {
        self.was_enabled
    }

    /// Notes that the association is over. It can't be enabled again, and announces nothing more.
    pub fn end(&mut self) {
        self.has_ended = true;
    }

    /// Sets the path's state, and announces a change.
    pub fn set_ana(&mut self, state: AnaState) {
        if std::mem::replace(&mut self.ana, state) != state {
            (self.ana_changes, self.is_ana_unread) = (self.ana_changes + 1, true);
            self.keep_alives_since_read = 0;
            self.repeat_ana();
        }
    }

    /// Whether the host has the path as optimized for sure. The first keep-alive after its log may
    /// have crossed the answer, but the second one was sent after that had arrived.
    pub fn is_known_as_optimized(&self) -> bool {
        self.ana == AnaState::Optimized && self.keep_alives_since_read >= 2
    }

    /// Announces the last change again, unless the host has read it. Linux tries that only once.
    pub fn repeat_ana(&mut self) {
        self.due_events |= if self.is_ana_unread { ANA_EVENTS } else { 0 };
    }

    /// Announces that the host should identify the namespace again.
    pub fn announce_namespace(&mut self) {
        self.has_namespace_changed = true;
        self.due_events |= NAMESPACE_EVENTS;
    }

    pub fn has_event(&self) -> bool {
        let is_due = self.due_events & self.allowed_events != 0;
        is_due && !self.has_ended && !self.event_requests.is_empty()
    }

    /// Completes a waiting event request, if an event is due: the host's number, and the answer.
    pub fn next_event(&mut self) -> Option<(u16, Answer)> {
        let id = if self.has_event() { self.event_requests.pop_front()? } else { return None };
        let (bit, result) = match self.due_events & self.allowed_events & ANA_EVENTS {
            0 => (NAMESPACE_EVENTS, NAMESPACE_CHANGED),
            _ => (ANA_EVENTS, ANA_CHANGED),
        };
        self.due_events &= !bit;
        Some((id, Answer::Done(result)))
    }

    pub fn command(&mut self, command: &Command) -> Step {
        let step = match (command.fabrics_type(), command.opcode()) {
            (Some(fabrics::PROPERTY_GET), _) => self.property(command).map(done),
            (Some(fabrics::PROPERTY_SET), _) => self.set_property(command),
            (Some(fabrics::CONNECT), _) => Err(Status::OUT_OF_SEQUENCE),
            (Some(_), _) => Err(Status::INVALID_OPCODE),
            _ if !self.was_enabled => Err(Status::OUT_OF_SEQUENCE),
            _ if command.is_fused() => Err(Status::INVALID_FIELD),
            (_, admin::KEEP_ALIVE) => {
                let counts = u8::from(!self.is_ana_unread);
                self.keep_alives_since_read = self.keep_alives_since_read.saturating_add(counts);
                Ok(done(0))
            }
            // The result says that the command was not aborted.
            (_, admin::ABORT) => Ok(done(1)),
            (_, admin::IDENTIFY) => self.identify(command),
            (_, admin::GET_LOG_PAGE) => self.log_page(command),
            (_, admin::GET_FEATURES) => self.feature(command).map(done),
            (_, admin::SET_FEATURES) => self.set_feature(command).map(done),
            (_, admin::ASYNC_EVENT) if self.event_requests.len() < EVENT_REQUESTS_MAX => {
                self.event_requests.push_back(command.id());
                Ok(Step::Held)
            }
            (_, admin::ASYNC_EVENT) => Err(Status::TOO_MANY_EVENTS),
            _ => Err(Status::INVALID_OPCODE),
        };
        step.unwrap_or_else(|status| Step::Answer(Answer::Failed(status)))
    }

    fn property(&self, command: &Command) -> Result<u64, Status> {
        let is_wide = command.dword(10) & 7 == 1;
        match (command.dword(11), is_wide) {
            (register::CAPABILITIES, true) => Ok(CAPABILITIES),
            (register::VERSION, false) => Ok(identify::VERSION.into()),
            (register::CONFIGURATION, false) => Ok(self.configuration.into()),
            (register::STATUS, false) => {
                let shut_down = if self.configuration & SHUTDOWN != 0 { SHUT_DOWN } else { 0 };
                let is_enabled = self.configuration & ENABLE != 0;
                let has_failed = self.has_ended && shut_down == 0;
                let state = if has_failed { FATAL } else { READY };
                Ok(shut_down | if is_enabled { state } else { 0 })
            }
            _ => Err(Status::INVALID_FIELD),
        }
    }

    fn set_property(&mut self, command: &Command) -> Result<Step, Status> {
        if (command.dword(10) & 7, command.dword(11)) != (0, register::CONFIGURATION) {
            return Err(Status::INVALID_FIELD);
        }
        self.configuration = command.dword(12);
        let is_running = self.configuration & (ENABLE | SHUTDOWN) == ENABLE;
        Ok(match (self.was_enabled, is_running) {
            (false, true) => {
                self.was_enabled = true;
                Step::Enabled
            }
            (true, false) => Step::Disabled,
            _ => done(0),
        })
    }

    fn feature(&self, command: &Command) -> Result<u64, Status> {
        let is_current = command.dword(10) >> 8 & 7 == 0;
        match command.dword(10) as u8 {
            _ if !is_current => Err(Status::INVALID_FIELD),
            // No cache; one queue, counted from zero.
            feature::WRITE_CACHE | feature::QUEUES => Ok(0),
            feature::EVENTS => Ok(self.allowed_events.into()),
            feature::KEEP_ALIVE => Ok(self.keep_alive.as_millis() as u64),
            _ => self.fixed_feature(command).map(u64::from),
        }
    }

    /// The features that every I/O controller must have, and that have one value here.
    fn fixed_feature(&self, command: &Command) -> Result<u32, Status> {
        // Which sensor, and which of its thresholds: there is only the composite temperature.
        const OVER: u32 = 0;
        const UNDER: u32 = 1 << 20;
        match (command.dword(10) as u8, command.dword(11) & 0x3f_0000) {
            _ if self.identity.subsystem.is_none() => Err(Status::INVALID_FIELD),
            // Bursts without a limit.
            (feature::ARBITRATION, _) => Ok(7),
            // Thresholds, in kelvin, that are never crossed.
            (feature::TEMPERATURE, OVER) => Ok(OVER | 0xffff),
            (feature::TEMPERATURE, UNDER) => Ok(UNDER),
            // The only power state; no time limit for recovery; writes are as atomic as announced.
            (feature::POWER | feature::ERROR_RECOVERY | feature::ATOMICITY, _) => Ok(0),
            _ => Err(Status::INVALID_FIELD),
        }
    }

    fn set_feature(&mut self, command: &Command) -> Result<u64, Status> {
        let (value, is_saved) = (command.dword(11), command.dword(10) >> 31 == 1);
        match command.dword(10) as u8 {
            _ if is_saved => return Err(Status::INVALID_FIELD),
            feature::QUEUES => {}
            feature::EVENTS => self.allowed_events = value & (NAMESPACE_EVENTS | ANA_EVENTS),
            feature::KEEP_ALIVE => self.keep_alive = Duration::from_millis(value.into()),
            _ if self.fixed_feature(command)? == value => {}
            _ => return Err(Status::NOT_CHANGEABLE),
        }
        Ok(0)
    }

    fn identify(&self, command: &Command) -> Result<Step, Status> {
        use identify::cns;
        check_transfer(command, identify::PAGE_BYTES)?;
        let (namespace, command_set) = (command.namespace(), command.dword(11) >> 24);
        let page = match (command.dword(10) as u8, self.identity.subsystem) {
            (cns::CONTROLLER, _) => identify::controller(&self.identity),
            (_, None) => return Err(Status::INVALID_FIELD),
            (cns::ACTIVE_NAMESPACES, _) if namespace >= ALL_NAMESPACES - 1 => {
                return Err(Status::INVALID_NAMESPACE);
            }
            (cns::ACTIVE_NAMESPACES, _) => identify::namespaces_after(namespace),
            (cns::NVM_CONTROLLER, _) if command_set == 0 => identify::nvm_controller(),
            (cns::NAMESPACE | cns::DESCRIPTORS | cns::NVM_NAMESPACE | cns::ANY_NAMESPACE, _)
                if namespace != NAMESPACE =>
            {
                return Err(Status::INVALID_NAMESPACE);
            }
            (cns::NAMESPACE, _) => return Ok(Step::NeedsSize),
            (cns::DESCRIPTORS, Some(subsystem)) => identify::descriptors(subsystem.volume),
            (cns::NVM_NAMESPACE, _) if command_set == 0 => vec![0; identify::PAGE_BYTES],
            (cns::ANY_NAMESPACE, _) => identify::any_namespace(&self.identity),
            _ => return Err(Status::INVALID_FIELD),
        };
        Ok(Step::Answer(Answer::Data(page)))
    }

    /// Answers [`Step::NeedsSize`], given the volume's size in bytes. With `None`, the host keeps
    /// what it knows.
    pub fn namespace(&self, size: Option<u64>) -> Answer {
        match size.zip(self.identity.subsystem) {
            Some((size, subsystem)) => {
                Answer::Data(identify::namespace(subsystem.volume, size, self.identity.read_only))
            }
            None => Answer::Failed(Status::NOT_READY),
        }
    }

    fn log_page(&mut self, command: &Command) -> Result<Step, Status> {
        use log_page::id;
        let dwords = (command.dword(10) >> 16 | command.dword(11) << 16) as usize + 1;
        check_transfer(command, 4 * dwords)?;
        let page = match (command.dword(10) as u8, self.identity.subsystem) {
            (id::DISCOVERY, None) => return Ok(Step::NeedsPaths),
            (_, None) => return Err(Status::INVALID_LOG),
            (id::ANA, _) => {
                self.is_ana_unread = false;
                let groups_only = command.dword(10) >> 8 & 1 == 1;
                log_page::ana(self.ana, self.ana_changes, groups_only)
            }
            (id::CHANGED_NAMESPACES, _) => {
                log_page::changed(std::mem::take(&mut self.has_namespace_changed))
            }
            (other, _) => log_page::fixed(other).ok_or(Status::INVALID_LOG)?,
        };
        Ok(Step::Answer(log_page::part(&page, command)))
    }

    /// Answers [`Step::NeedsPaths`] for `command`.
    pub fn discovery_log(&self, command: &Command, paths: &[Entry]) -> Answer {
        log_page::part(&discovery::log(paths), command)
    }
}

fn done(result: u64) -> Step {
    Step::Answer(Answer::Done(result))
}

/// Checks that a command's data pointer takes `bytes` from the controller.
fn check_transfer(command: &Command, bytes: usize) -> Result<(), Status> {
    match (command.sgl_type(), command.data_length() == bytes) {
        _ if bytes > TRANSFER_BYTES_MAX => Err(Status::INVALID_FIELD),
        (sgl::TRANSPORT, true) => Ok(()),
        (sgl::TRANSPORT, false) => Err(Status::INVALID_LENGTH),
        _ => Err(Status::INVALID_SGL),
    }
}
