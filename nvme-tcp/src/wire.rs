//! Layouts and numbers of the TCP transport's PDUs and of NVMe commands. All are little-endian.
//!
//! Checks that a PDU's header is consistent. The session decides which command may come next.

use ballast_block::limits::TRANSFER_BYTES_MAX;
use bytes::BufMut;

use crate::error::SessionError;

pub(crate) mod pdu {
    pub const IC_REQ: u8 = 0x00;
    pub const IC_RESP: u8 = 0x01;
    pub const H2C_TERM: u8 = 0x02;
    pub const C2H_TERM: u8 = 0x03;
    pub const COMMAND: u8 = 0x04;
    pub const RESPONSE: u8 = 0x05;
    pub const H2C_DATA: u8 = 0x06;
    pub const C2H_DATA: u8 = 0x07;
    pub const R2T: u8 = 0x09;
}

pub(crate) mod flag {
    pub const HEADER_DIGEST: u8 = 0x01;
    pub const DATA_DIGEST: u8 = 0x02;
    pub const LAST: u8 = 0x04;
    pub const SUCCESS: u8 = 0x08;
}

/// Opcodes of an admin queue.
pub(crate) mod admin {
    pub const GET_LOG_PAGE: u8 = 0x02;
    pub const IDENTIFY: u8 = 0x06;
    pub const ABORT: u8 = 0x08;
    pub const SET_FEATURES: u8 = 0x09;
    pub const GET_FEATURES: u8 = 0x0a;
    pub const ASYNC_EVENT: u8 = 0x0c;
    pub const KEEP_ALIVE: u8 = 0x18;
}

/// Opcodes of an I/O queue.
pub(crate) mod io {
    pub const FLUSH: u8 = 0x00;
    pub const WRITE: u8 = 0x01;
    pub const READ: u8 = 0x02;
    pub const WRITE_ZEROES: u8 = 0x08;
    pub const DATASET_MANAGEMENT: u8 = 0x09;
}

/// The opcode of Fabrics commands, and their types.
pub(crate) mod fabrics {
    pub const OPCODE: u8 = 0x7f;
    pub const PROPERTY_SET: u8 = 0x00;
    pub const CONNECT: u8 = 0x01;
    pub const PROPERTY_GET: u8 = 0x04;
    pub const AUTHENTICATION_SEND: u8 = 0x05;
    pub const AUTHENTICATION_RECEIVE: u8 = 0x06;
}

/// Types of a command's data pointer.
pub(crate) mod sgl {
    pub const IN_CAPSULE: u8 = 0x01;
    pub const TRANSPORT: u8 = 0x5a;
}

/// Bytes of the part that all PDUs begin with.
pub const COMMON_BYTES: usize = 8;
/// Bytes of ICReq and ICResp.
pub const IC_BYTES: usize = 128;
pub(crate) const COMMAND_BYTES: usize = 64;
pub(crate) const COMMAND_HEADER_BYTES: usize = COMMON_BYTES + COMMAND_BYTES;
/// Bytes of the header of every other PDU.
pub(crate) const SHORT_HEADER_BYTES: usize = 24;
pub(crate) const DIGEST_BYTES: usize = 4;

/// The only namespace of a subsystem, and its ANA group.
pub(crate) const NAMESPACE: u32 = 1;
pub(crate) const ALL_NAMESPACES: u32 = u32::MAX;

pub(crate) fn u16_at(bytes: &[u8], at: usize) -> u16 {
    u16::from_le_bytes(*bytes[at..].first_chunk().expect("the layout has it"))
}

pub(crate) fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(*bytes[at..].first_chunk().expect("the layout has it"))
}

pub(crate) fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(*bytes[at..].first_chunk().expect("the layout has it"))
}

/// Copies `value` into a page or command.
pub(crate) fn set(bytes: &mut [u8], at: usize, value: &[u8]) {
    bytes[at..at + value.len()].copy_from_slice(value);
}

/// Fills a field of `width` bytes with `text` and spaces.
pub(crate) fn set_text(bytes: &mut [u8], at: usize, width: usize, text: &str) {
    bytes[at..at + width].fill(b' ');
    set(bytes, at, &text.as_bytes()[..text.len().min(width)]);
}

/// Which CRC-32C digests a connection has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Digests {
    /// One behind every header.
    pub header: bool,
    /// One behind all data.
    pub data: bool,
}

impl Digests {
    pub(crate) fn from_bits(bits: u8) -> Self {
        Self { header: bits & flag::HEADER_DIGEST != 0, data: bits & flag::DATA_DIGEST != 0 }
    }

    /// As ICReq has them, and the flags of a PDU with data.
    pub(crate) fn bits(self) -> u8 {
        u8::from(self.header) * flag::HEADER_DIGEST + u8::from(self.data) * flag::DATA_DIGEST
    }

    pub(crate) fn header_bytes(self) -> usize {
        usize::from(self.header) * DIGEST_BYTES
    }

    pub(crate) fn data_bytes(self) -> usize {
        usize::from(self.data) * DIGEST_BYTES
    }
}

/// How one side of a connection frames what it sends.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Framing {
    pub(crate) digests: Digests,
    /// The receiver wants data to begin at a multiple of this many bytes of its PDU.
    pub(crate) alignment: usize,
}

impl Framing {
    /// Without digests and padding, as before anything is negotiated.
    pub(crate) const PLAIN: Self =
        Self { digests: Digests { header: false, data: false }, alignment: 4 };

    /// Writes a PDU up to its `data` bytes. `specific` is the header behind the common part.
    pub(crate) fn put_header(
        self,
        out: &mut impl BufMut,
        kind: (u8, u8),
        specific: &[u8],
        data: usize,
    ) {
        let length = COMMON_BYTES + specific.len();
        let digested = length + self.digests.header_bytes();
        let (digests, offset, total) = if data == 0 {
            (Digests { data: false, ..self.digests }, 0, digested)
        } else {
            let offset = digested.next_multiple_of(self.alignment);
            (self.digests, offset, offset + data + self.digests.data_bytes())
        };
        let mut common = [kind.0, kind.1 | digests.bits(), length as u8, offset as u8, 0, 0, 0, 0];
        set(&mut common, 4, &u32::try_from(total).expect("one transfer").to_le_bytes());
        out.put_slice(&common);
        out.put_slice(specific);
        if digests.header {
            out.put_u32_le(crc32c::crc32c_append(crc32c::crc32c(&common), specific));
        }
        out.put_bytes(0, offset.saturating_sub(digested));
    }
}

/// Where the parts of a received PDU lie.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Layout {
    /// Bytes before the data: the header, its digest and padding.
    pub(crate) before: usize,
    pub(crate) data: usize,
    /// Bytes of the digest behind the data. A PDU without data has none.
    pub(crate) digest: usize,
}

impl Layout {
    /// Reads the header of `length` bytes that `bytes` begin with. `None` until all that comes
    /// before the data is there. No length is trusted before the digest is checked.
    pub(crate) fn of(
        bytes: &[u8],
        length: usize,
        digests: Digests,
    ) -> Result<Option<Self>, SessionError> {
        let field = |offset| Err(SessionError::HeaderField { offset });
        let (flags, offset, total) = (bytes[1], usize::from(bytes[3]), u32_at(bytes, 4) as usize);
        if usize::from(bytes[2]) != length {
            return field(2);
        }
        if (flags & flag::HEADER_DIGEST != 0) != digests.header {
            return field(1);
        }
        let digested = length + digests.header_bytes();
        if bytes.len() < digested {
            return Ok(None);
        }
        if digests.header && crc32c::crc32c(&bytes[..length]) != u32_at(bytes, length) {
            return Err(SessionError::HeaderDigest);
        }
        if total == digested {
            return Ok(Some(Self { before: digested, data: 0, digest: 0 }));
        }
        if (flags & flag::DATA_DIGEST != 0) != digests.data {
            return field(1);
        }
        if offset < digested {
            return field(3);
        }
        let (before, digest) = (offset, digests.data_bytes());
        match total.checked_sub(before + digest) {
            None | Some(0) => field(4),
            Some(data) if data > TRANSFER_BYTES_MAX => {
                Err(SessionError::TooMuchData { bytes: data })
            }
            Some(data) => Ok((bytes.len() >= before).then_some(Self { before, data, digest })),
        }
    }
}

/// The layout of the command or data PDU at the front of `bytes`, once its header is there. The
/// header stays in the input, so that a termination request can quote it.
pub(crate) fn next_header(bytes: &[u8], digests: Digests) -> Result<Option<Layout>, SessionError> {
    if bytes.len() < COMMON_BYTES {
        return Ok(None);
    }
    match bytes[0] {
        pdu::COMMAND => Layout::of(bytes, COMMAND_HEADER_BYTES, digests),
        pdu::H2C_DATA => Layout::of(bytes, SHORT_HEADER_BYTES, digests),
        pdu::H2C_TERM if bytes.len() < SHORT_HEADER_BYTES => Ok(None),
        pdu::H2C_TERM => Err(SessionError::Terminated(u16_at(bytes, 8))),
        pdu::IC_REQ => Err(SessionError::Sequence("a second connection request")),
        _ => Err(SessionError::HeaderField { offset: 0 }),
    }
}

/// Checks `data` against the `digest` behind it, which is empty if the connection has none.
pub(crate) fn check_digest(data: &[u8], digest: &[u8]) -> Result<(), SessionError> {
    let is_right = digest.is_empty() || digest == crc32c::crc32c(data).to_le_bytes();
    is_right.ok_or(SessionError::DataDigest)
}

/// A submission queue entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Command(pub [u8; COMMAND_BYTES]);

impl Command {
    /// The one in a command PDU whose header [`next_header`] has checked.
    pub(crate) fn in_header(header: &[u8]) -> Self {
        Self(*header[COMMON_BYTES..].first_chunk().expect("its length is checked"))
    }

    pub(crate) fn opcode(&self) -> u8 {
        self.0[0]
    }

    pub(crate) fn is_fused(&self) -> bool {
        self.0[1] & 3 != 0
    }

    /// The host's number for it.
    pub fn id(&self) -> u16 {
        u16_at(&self.0, 2)
    }

    /// Of Get Log Page, the first byte that it asks for.
    pub fn log_offset(&self) -> u64 {
        self.qword(12)
    }

    pub(crate) fn namespace(&self) -> u32 {
        u32_at(&self.0, 4)
    }

    pub(crate) fn fabrics_type(&self) -> Option<u8> {
        (self.opcode() == fabrics::OPCODE).then_some(self.0[4])
    }

    /// Bytes that its data pointer covers.
    pub(crate) fn data_length(&self) -> usize {
        u32_at(&self.0, 32) as usize
    }

    pub(crate) fn sgl_type(&self) -> u8 {
        self.0[39]
    }

    /// Whether its data pointer covers just the `bytes` of its capsule.
    pub(crate) fn has_in_capsule(&self, bytes: usize) -> bool {
        (self.sgl_type(), u64_at(&self.0, 24), self.data_length()) == (sgl::IN_CAPSULE, 0, bytes)
    }

    /// The command dword with this number, as the specification counts them.
    pub(crate) fn dword(&self, number: usize) -> u32 {
        u32_at(&self.0, 4 * number)
    }

    /// That dword and the next.
    pub(crate) fn qword(&self, number: usize) -> u64 {
        u64_at(&self.0, 4 * number)
    }
}
