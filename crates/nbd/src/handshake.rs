//! The fixed newstyle handshake: handles options until the client has chosen an export.
//!
//! Owns the negotiated state. Does not know which exports exist; it asks the caller, which also
//! does TLS. Extended headers are unsupported and are refused as the protocol specifies.

use std::assert_matches;

use ballast_block::BLOCK_SIZE;
use ballast_block::limits::TRANSFER_BYTES_MAX;
use ballast_session::{Input, ReplyQueue};
use bytes::{Buf, BufMut};

use crate::error::SessionError;
use crate::export::{
    Denied, ExportInfo, ExportName, ListExportsError, OpenExport, OpenExportError, Purpose,
};
use crate::io_command::Negotiated;
use crate::limits::{NBD_OPTION_BYTES_MAX, NBD_OPTION_SKIP_BYTES_MAX, NBD_OPTIONS_MAX};
use crate::reply::clipped;
use crate::wire::{
    self, ALLOCATION_CONTEXT, ALLOCATION_CONTEXT_ID, OptionHeader, handshake_flag, info, option,
    option_reply, take_string, transmission_flag,
};

/// Minimum block size advertised, in bytes: the unit that kernels address. Any offset and length is
/// still served.
const BLOCK_BYTES_MIN: u32 = 512;

/// Metadata queries in one NBD option: only one context exists.
const NBD_META_QUERIES_MAX: usize = 64;

/// The server's side of the handshake of one connection.
#[derive(Debug)]
pub(crate) struct Handshake {
    state: State,
    /// The client asked to omit the padding after `NBD_OPT_EXPORT_NAME`.
    no_zeroes: bool,
    structured: bool,
    /// The export name for which `base:allocation` was selected.
    allocation_for: Option<Vec<u8>>,
    options: usize,
    tls: Tls,
    /// The node is shutting down, so further options are refused.
    pub(crate) shutting_down: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Tls {
    Unavailable,
    Offered,
    Begun,
}

/// What the handshake waits for, from the client or from the caller.
#[derive(Debug)]
enum State {
    ClientFlags,
    Header,
    Data(OptionHeader),
    /// Skipping oversized option data; the option is refused afterwards.
    Skip {
        option: u32,
        left: usize,
    },
    /// The caller lists exports.
    Listing,
    /// The caller opens or describes an export.
    Opening(Opening),
}

#[derive(Debug)]
struct Opening {
    option: u32,
    /// The export name as the client sent it.
    name: Vec<u8>,
    /// The information types that the client asked for.
    infos: Vec<u16>,
}

/// What one step of the handshake has come to.
#[derive(Debug)]
pub(crate) enum Step {
    /// More bytes or an answer is needed.
    Starved,
    /// A message was processed.
    Taken,
    List,
    Open(OpenExport),
    /// The acknowledgement is queued. Send it, and begin TLS.
    StartTls,
    /// The client aborted, and the acknowledgement is queued. Close the connection.
    Abort,
}

/// The error reply to an option, and its message.
type Rejection = (u32, String);

impl Handshake {
    pub(crate) fn new(out: &mut ReplyQueue) -> Self {
        out.put(wire::put_greeting);
        Self {
            state: State::ClientFlags,
            no_zeroes: false,
            structured: false,
            allocation_for: None,
            options: 0,
            tls: Tls::Unavailable,
            shutting_down: false,
        }
    }

    pub(crate) fn offer_tls(&mut self) {
        self.tls = Tls::Offered;
    }

    pub(crate) fn wants_input(&self) -> bool {
        !matches!(self.state, State::Listing | State::Opening(_))
    }

    /// Whether the handshake is waiting for the caller to open an export.
    pub(crate) fn is_opening(&self) -> bool {
        matches!(self.state, State::Opening(_))
    }

    /// Processes one client message. Returns `Step::Starved` when it needs more bytes or an answer
    /// from the caller.
    pub(crate) fn step(
        &mut self,
        input: &mut Input,
        out: &mut ReplyQueue,
    ) -> Result<Step, SessionError> {
        match self.state {
            State::ClientFlags => {
                let Some(bytes) = input.take::<{ wire::CLIENT_FLAGS_BYTES }>() else {
                    return Ok(Step::Starved);
                };
                self.client_flags(u32::from_be_bytes(bytes))?;
            }
            State::Header => {
                let Some(bytes) = input.take::<{ wire::OPTION_HEADER_BYTES }>() else {
                    return Ok(Step::Starved);
                };
                self.header(&bytes)?;
            }
            State::Data(OptionHeader { option, length }) => {
                let Some(data) = input.take_slice(length as usize) else {
                    return Ok(Step::Starved);
                };
                self.state = State::Header;
                if option == option::EXPORT_NAME {
                    return self.export_name(data);
                }
                match self.option(option, data, out) {
                    Ok(step) => return Ok(step),
                    Err((reply, message)) => refuse(out, option, reply, &message),
                }
            }
            State::Skip { option, ref mut left } => {
                *left -= input.skip(*left);
                if *left > 0 {
                    return Ok(Step::Starved);
                }
                self.state = State::Header;
                let message = format!("option data is over {NBD_OPTION_BYTES_MAX} bytes");
                refuse(out, option, option_reply::ERR_TOO_BIG, &message);
            }
            State::Listing | State::Opening(_) => return Ok(Step::Starved),
        }
        Ok(Step::Taken)
    }

    fn client_flags(&mut self, flags: u32) -> Result<(), SessionError> {
        let known = u32::from(handshake_flag::FIXED_NEWSTYLE | handshake_flag::NO_ZEROES);
        if flags & !known != 0 {
            return Err(SessionError::UnknownClientFlags { flags });
        }
        self.no_zeroes = flags & u32::from(handshake_flag::NO_ZEROES) != 0;
        self.state = State::Header;
        Ok(())
    }

    fn header(&mut self, bytes: &[u8; wire::OPTION_HEADER_BYTES]) -> Result<(), SessionError> {
        let header =
            OptionHeader::decode(bytes).map_err(|found| SessionError::BadOptionMagic { found })?;
        self.options += 1;
        if self.options > NBD_OPTIONS_MAX {
            return Err(SessionError::TooManyOptions);
        }
        let OptionHeader { option, length } = header;
        let left = length as usize;
        let refusable = option != option::EXPORT_NAME && left <= NBD_OPTION_SKIP_BYTES_MAX;
        self.state = match left {
            _ if left <= NBD_OPTION_BYTES_MAX => State::Data(header),
            _ if refusable => State::Skip { option, left },
            _ => return Err(SessionError::OptionTooLarge { option, length }),
        };
        Ok(())
    }

    /// The one option that can't be refused, except by closing the connection.
    fn export_name(&mut self, data: &[u8]) -> Result<Step, SessionError> {
        if self.shutting_down {
            return Err(SessionError::ExportRefused(OpenExportError::ShuttingDown));
        }
        let name = ExportName::parse(data).map_err(SessionError::ExportNameInvalid)?;
        Ok(self.open(option::EXPORT_NAME, name, data, Vec::new()))
    }

    fn option(
        &mut self,
        option: u32,
        data: &[u8],
        out: &mut ReplyQueue,
    ) -> Result<Step, Rejection> {
        let unsupported = |message: &str| Err((option_reply::ERR_UNSUP, message.to_owned()));
        let step = match option {
            option::ABORT => Step::Abort,
            _ if self.shutting_down => {
                let error = OpenExportError::ShuttingDown;
                return Err((reply_of(&error), error.to_string()));
            }
            option::STARTTLS if self.tls == Tls::Unavailable => {
                return unsupported(
                    "this node has no certificate: add a [tls] table to its configuration file",
                );
            }
            option::STARTTLS if self.tls == Tls::Begun => {
                return Err(invalid("TLS is already active"));
            }
            option::STARTTLS | option::LIST | option::STRUCTURED_REPLY if !data.is_empty() => {
                return Err(invalid("option takes no data"));
            }
            option::STARTTLS => {
                // Anybody on the way may have negotiated these.
                (self.tls, self.structured, self.allocation_for) = (Tls::Begun, false, None);
                Step::StartTls
            }
            option::LIST => {
                self.state = State::Listing;
                return Ok(Step::List);
            }
            option::STRUCTURED_REPLY => {
                self.structured = true;
                Step::Taken
            }
            option::INFO | option::GO => {
                let (raw, infos) = decode_info(data).ok_or_else(|| {
                    invalid("option data is not a name and a list of information types")
                })?;
                return Ok(self.open(option, ExportName::parse(raw).map_err(invalid)?, raw, infos));
            }
            option::LIST_META_CONTEXT | option::SET_META_CONTEXT => {
                self.meta_context(option, data, out)?;
                Step::Taken
            }
            option::EXTENDED_HEADERS => {
                return unsupported("extended headers are not supported; use structured replies");
            }
            _ => return unsupported("unknown option"),
        };
        acknowledge(out, option);
        Ok(step)
    }

    fn open(&mut self, option: u32, name: ExportName, raw: &[u8], infos: Vec<u16>) -> Step {
        self.state = State::Opening(Opening { option, name: raw.to_vec(), infos });
        let purpose = if option == option::INFO { Purpose::Describe } else { Purpose::Attach };
        Step::Open(OpenExport { name, purpose })
    }

    /// All exports have the same single context, so the export name is stored but not looked up.
    fn meta_context(
        &mut self,
        option: u32,
        data: &[u8],
        out: &mut ReplyQueue,
    ) -> Result<(), Rejection> {
        let set = option == option::SET_META_CONTEXT;
        if set {
            self.allocation_for = None;
        }
        if !self.structured {
            return Err(invalid("metadata contexts need structured replies; negotiate them first"));
        }
        let (name, queries) = decode_queries(data)?;
        // An empty query list and the wildcard `base:` match only when listing contexts.
        let lists_all = !set && (queries.is_empty() || queries.contains(&"base:"));
        if lists_all || queries.contains(&ALLOCATION_CONTEXT) {
            let id = if set { ALLOCATION_CONTEXT_ID } else { 0 };
            let context = [&id.to_be_bytes(), ALLOCATION_CONTEXT.as_bytes()];
            answer(out, option, option_reply::META_CONTEXT, &context);
            if set {
                self.allocation_for = Some(name.to_vec());
            }
        }
        Ok(())
    }

    /// The caller's answer to [`Step::List`].
    pub(crate) fn listed(
        &mut self,
        exports: Result<Vec<String>, ListExportsError>,
        out: &mut ReplyQueue,
    ) {
        assert_matches!(self.state, State::Listing, "exports were listed unasked");
        self.state = State::Header;
        match exports {
            Ok(names) => {
                for name in names {
                    let length = u32::try_from(name.len()).expect("volume names are short");
                    let string = [&length.to_be_bytes(), name.as_bytes()];
                    answer(out, option::LIST, option_reply::SERVER, &string);
                }
                acknowledge(out, option::LIST);
            }
            Err(error) => {
                let reply = match &error {
                    ListExportsError::Denied(denied) => reply_of_denied(denied),
                    ListExportsError::ShuttingDown => option_reply::ERR_SHUTDOWN,
                };
                refuse(out, option::LIST, reply, &error.to_string());
            }
        }
    }

    /// Takes the caller's answer to [`Step::Open`]. Returns the negotiated settings if this
    /// ends the handshake.
    pub(crate) fn opened(
        &mut self,
        export: Result<ExportInfo, OpenExportError>,
        out: &mut ReplyQueue,
    ) -> Result<Option<Negotiated>, SessionError> {
        let State::Opening(opening) = std::mem::replace(&mut self.state, State::Header) else {
            panic!("an export was opened unasked");
        };
        let export = match export {
            Ok(export) => export,
            Err(error) if opening.option == option::EXPORT_NAME => {
                return Err(SessionError::ExportRefused(error));
            }
            Err(error) => {
                refuse(out, opening.option, reply_of(&error), &error.to_string());
                return Ok(None);
            }
        };
        let flags = transmission_flags(&export, self.structured);
        if opening.option == option::EXPORT_NAME {
            out.put(|out| {
                out.put_u64(export.size);
                out.put_u16(flags);
                let padding = if self.no_zeroes { 0 } else { wire::EXPORT_NAME_PADDING_BYTES };
                out.put_bytes(0, padding);
            });
        } else {
            put_info(out, &opening, &export, flags);
            acknowledge(out, opening.option);
        }
        let allocation = self.allocation_for.as_ref() == Some(&opening.name);
        Ok((opening.option != option::INFO).then_some(Negotiated {
            size: export.size,
            read_only: export.read_only,
            structured: self.structured,
            allocation,
        }))
    }
}

fn transmission_flags(export: &ExportInfo, structured: bool) -> u16 {
    use transmission_flag::*;
    let mut flags = HAS_FLAGS | SEND_FLUSH | SEND_FUA | SEND_CACHE;
    flags |=
        if export.read_only { READ_ONLY } else { SEND_TRIM | SEND_WRITE_ZEROES | SEND_FAST_ZERO };
    if structured {
        flags |= SEND_DF;
    }
    if export.multi_connection {
        flags |= CAN_MULTI_CONN;
    }
    flags
}

fn reply_of_denied(denied: &Denied) -> u32 {
    if denied.needs_tls { option_reply::ERR_TLS_REQD } else { option_reply::ERR_POLICY }
}

fn reply_of(error: &OpenExportError) -> u32 {
    match error {
        OpenExportError::Denied(denied) => reply_of_denied(denied),
        OpenExportError::Unknown
        | OpenExportError::NotTheOnlyVolume { .. }
        | OpenExportError::SnapshotUnknown(_)
        | OpenExportError::SnapshotForeign { .. } => option_reply::ERR_UNKNOWN,
        OpenExportError::AlreadyAttached { .. }
        | OpenExportError::LeasedElsewhere { .. }
        | OpenExportError::LeaseNotInForce(_)
        | OpenExportError::LeaseReadOnly(_)
        | OpenExportError::LeaseNeeded
        | OpenExportError::SnapshotNotReady(_)
        | OpenExportError::SnapshotNotLeased(_)
        | OpenExportError::RollingBack
        | OpenExportError::BeingCopied
        | OpenExportError::Standby
        | OpenExportError::NoQuorum { .. }
        | OpenExportError::NotServedHere { .. }
        | OpenExportError::TooManyConnections { .. } => option_reply::ERR_POLICY,
        OpenExportError::ShuttingDown => option_reply::ERR_SHUTDOWN,
    }
}

/// Always sends export and block sizes, for clients that understand them but don't request them.
fn put_info(out: &mut ReplyQueue, opening: &Opening, export: &ExportInfo, flags: u16) {
    let mut put = |kind: u16, data: &[u8]| {
        answer(out, opening.option, option_reply::INFO, &[&kind.to_be_bytes(), data]);
    };
    put(info::EXPORT, &[&export.size.to_be_bytes()[..], &flags.to_be_bytes()].concat());
    let sizes = [BLOCK_BYTES_MIN, BLOCK_SIZE as u32, TRANSFER_BYTES_MAX as u32];
    put(info::BLOCK_SIZE, sizes.map(u32::to_be_bytes).as_flattened());
    if opening.infos.contains(&info::NAME) {
        put(info::NAME, export.name.as_bytes());
    }
    if opening.infos.contains(&info::DESCRIPTION) {
        put(info::DESCRIPTION, clipped(&export.description).as_bytes());
    }
}

/// Queues a reply to `option` whose data consists of `parts`.
fn answer(out: &mut ReplyQueue, option: u32, reply: u32, parts: &[&[u8]]) {
    out.put(|out| {
        wire::put_option_reply(out, option, reply, parts.iter().map(|part| part.len()).sum());
        parts.iter().for_each(|part| out.put_slice(part));
    });
}

fn acknowledge(out: &mut ReplyQueue, option: u32) {
    answer(out, option, option_reply::ACK, &[]);
}

fn refuse(out: &mut ReplyQueue, option: u32, reply: u32, message: &str) {
    answer(out, option, reply, &[clipped(message).as_bytes()]);
}

fn invalid(message: impl ToString) -> Rejection {
    (option_reply::ERR_INVALID, message.to_string())
}

/// Decodes the export name and requested information types of `NBD_OPT_INFO` or `NBD_OPT_GO`.
fn decode_info(mut data: &[u8]) -> Option<(&[u8], Vec<u16>)> {
    let name = take_string(&mut data)?;
    let count = data.try_get_u16().ok()?;
    let infos = (0..count).map(|_| data.try_get_u16().ok()).collect::<Option<Vec<u16>>>()?;
    data.is_empty().then_some((name, infos))
}

/// Decodes the export name and the queries of the two options about metadata contexts.
fn decode_queries(mut data: &[u8]) -> Result<(&[u8], Vec<&str>), Rejection> {
    let malformed = || invalid("option data is not a name and a list of queries");
    let name = take_string(&mut data).ok_or_else(malformed)?;
    let count = data.try_get_u32().map_err(|_| malformed())? as usize;
    if count > NBD_META_QUERIES_MAX {
        let message = "too many metadata queries; send one at a time";
        return Err((option_reply::ERR_TOO_BIG, message.to_owned()));
    }
    let mut queries = Vec::new();
    for _ in 0..count {
        match str::from_utf8(take_string(&mut data).ok_or_else(malformed)?) {
            Ok(query) if query.contains(':') => queries.push(query),
            _ => return Err(invalid("metadata query is not \"namespace:\" or \"namespace:leaf\"")),
        }
    }
    if data.is_empty() { Ok((name, queries)) } else { Err(malformed()) }
}
