//! The pages of Get Log Page, except that of discovery. All come from memory.

use crate::identify::REVISION;
use crate::status::{Answer, Status};
use crate::wire::{Command, NAMESPACE, admin, io, set, set_text};

pub(crate) mod id {
    pub const SUPPORTED: u8 = 0x00;
    pub const ERRORS: u8 = 0x01;
    pub const HEALTH: u8 = 0x02;
    pub const FIRMWARE: u8 = 0x03;
    pub const CHANGED_NAMESPACES: u8 = 0x04;
    pub const EFFECTS: u8 = 0x05;
    pub const ANA: u8 = 0x0c;
    pub const DISCOVERY: u8 = 0x70;
}

/// Where the ANA page has the state of its first group.
pub(crate) const ANA_STATE_AT: usize = 32;

/// How a host may use a path (asymmetric namespace access).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum AnaState {
    /// In preference to others.
    Optimized = 1,
    /// If there is no better one.
    NonOptimized = 2,
    /// Not at all.
    #[default]
    Inaccessible = 3,
}

/// The part of `page` that `command` asks for, with zeroes behind the page's end.
pub(crate) fn part(page: &[u8], command: &Command) -> Answer {
    let offset =
        usize::try_from(command.log_offset()).ok().filter(|offset| offset.is_multiple_of(4));
    let Some(rest) = offset.and_then(|offset| page.get(offset..)) else {
        return Answer::Failed(Status::INVALID_FIELD);
    };
    let mut part = rest[..rest.len().min(command.data_length())].to_vec();
    part.resize(command.data_length(), 0);
    Answer::Data(part)
}

pub(crate) fn ana(state: AnaState, changes: u64, groups_only: bool) -> Vec<u8> {
    let mut page = vec![0; 52];
    set(&mut page, 0, &changes.to_le_bytes());
    page[8] = 1; // groups
    page[16] = 1; // the group's id
    set(&mut page, 24, &changes.to_le_bytes());
    page[ANA_STATE_AT] = state as u8;
    if !groups_only {
        page[20] = 1; // namespaces in it
        set(&mut page, 48, &NAMESPACE.to_le_bytes());
    }
    page
}

pub(crate) fn changed(has_changed: bool) -> Vec<u8> {
    let mut page = vec![0; 4096];
    page[0] = u8::from(has_changed);
    page
}

/// A page that never changes; `None` if there is no such page.
pub(crate) fn fixed(page_id: u8) -> Option<Vec<u8>> {
    let mut page = vec![0; 4096];
    match page_id {
        id::SUPPORTED => {
            let all = (id::SUPPORTED..=id::EFFECTS).chain([id::ANA]);
            all.for_each(|id| page[4 * usize::from(id)] = 1);
        }
        id::ERRORS => {}
        id::HEALTH => {
            // Monitoring would take zeroes for a failing disk.
            set(&mut page, 1, &298_u16.to_le_bytes()); // kelvin
            page[3] = 100; // spare, in percent
        }
        id::FIRMWARE => {
            page[0] = 1; // the active slot
            set_text(&mut page, 8, 8, REVISION);
        }
        id::EFFECTS => effects(&mut page),
        _ => return None,
    }
    Some(page)
}

fn effects(page: &mut [u8]) {
    const SUPPORTED: u8 = 1;
    const CHANGES_DATA: u8 = 2;
    use admin::*;
    for opcode in
        [GET_LOG_PAGE, IDENTIFY, ABORT, SET_FEATURES, GET_FEATURES, ASYNC_EVENT, KEEP_ALIVE]
    {
        page[4 * usize::from(opcode)] = SUPPORTED;
    }
    let (_, of_io) = page.split_at_mut(1024);
    for opcode in [io::FLUSH, io::READ] {
        of_io[4 * usize::from(opcode)] = SUPPORTED;
    }
    for opcode in [io::WRITE, io::WRITE_ZEROES, io::DATASET_MANAGEMENT] {
        of_io[4 * usize::from(opcode)] = SUPPORTED | CHANGES_DATA;
    }
}
