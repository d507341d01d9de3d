//! The transmission phase: requests, the checks that need only the export's size and mode, and the headers of
//! replies. A structured reply always consists of one chunk.

use bytes::{Buf, BufMut};

use super::negotiation::shortened;
use super::{Export, Violation};

/// The length of a request, without the payload of a write.
pub(crate) const REQUEST_BYTES: usize = 28;
/// The longest read or write.
pub const PAYLOAD_BYTES_MAX: u32 = 32 << 20;

pub(super) const REQUEST_MAGIC: u32 = 0x2560_9513;
pub(super) const SIMPLE_MAGIC: u32 = 0x6744_6698;
const STRUCTURED_MAGIC: u32 = 0x668e_33ef;
/// The ID of the context `base:allocation`.
pub(super) const ALLOCATION_ID: u32 = 1;

pub(super) const FUA: u16 = 1;
const NO_HOLE: u16 = 1 << 1;
const REQ_ONE: u16 = 1 << 3;

const CHUNK_DONE: u16 = 1;
const CHUNK_DATA: u16 = 1;
const CHUNK_BLOCK_STATUS: u16 = 5;
const CHUNK_ERROR: u16 = 0x8001;
/// `STATE_HOLE` and `STATE_ZERO`.
const HOLE_OF_ZEROS: u32 = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u16)]
pub enum Command {
    Read = 0,
    /// Write the payload that follows.
    Write = 1,
    /// Finish the outstanding requests and close the connection. It has no reply.
    Disconnect = 2,
    /// Make all acknowledged writes durable.
    Flush = 3,
    /// Discard a range.
    Trim = 4,
    /// Fill a range with zeros.
    WriteZeroes = 6,
    /// Report which parts of a range are allocated.
    BlockStatus = 7,
    /// Any other command.
    Unknown = u16::MAX,
}

/// The error numbers of replies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Errno {
    /// `EPERM`.
    NotPermitted = 1,
    /// `EIO`.
    Io = 5,
    /// `EINVAL`.
    Invalid = 22,
    /// `ENOSPC`.
    NoSpace = 28,
}

/// Why a request failed. The connection stays usable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// Sent to every client.
    pub errno: Errno,
    /// Sent only to clients that use structured replies.
    pub message: String,
}

/// A run of bytes in the reply to `BLOCK_STATUS`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Extent {
    /// Not zero.
    pub length: u32,
    /// Whether it is unallocated, and reads as zeros.
    pub is_hole: bool,
}

/// A request, without the payload of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Request {
    pub command: Command,
    pub flags: u16,
    /// Chosen by the client, and repeated in the reply.
    pub cookie: u64,
    /// The start of the range, in bytes.
    pub offset: u64,
    /// The length of the range, in bytes.
    pub length: u32,
}

impl Request {
    /// Consumes a request from the front of `input`. `None` if it is incomplete.
    pub fn parse(input: &mut &[u8]) -> Result<Option<Request>, Violation> {
        use Command::{BlockStatus, Disconnect, Flush, Read, Trim, Unknown, Write, WriteZeroes};
        let Some(mut bytes) = input.split_off(..REQUEST_BYTES) else { return Ok(None) };
        if bytes.get_u32() != REQUEST_MAGIC {
            return Err(Violation::Magic);
        }
        let (flags, number) = (bytes.get_u16(), bytes.get_u16());
        let known = [Read, Write, Disconnect, Flush, Trim, WriteZeroes, BlockStatus];
        let command = known.into_iter().find(|it| *it as u16 == number).unwrap_or(Unknown);
        let (cookie, offset, length) = (bytes.get_u64(), bytes.get_u64(), bytes.get_u32());
        if matches!(command, Read | Write) && length > PAYLOAD_BYTES_MAX {
            return Err(Violation::RequestTooLarge(length));
        }
        Ok(Some(Request { command, flags, cookie, offset, length }))
    }

    /// The length of the payload, which follows even if the request is refused.
    pub fn payload_bytes(&self) -> usize {
        if self.command == Command::Write { self.length as usize } else { 0 }
    }

    /// Whether the request changes the export.
    pub fn is_write(&self) -> bool {
        matches!(self.command, Command::Write | Command::Trim | Command::WriteZeroes)
    }

    /// Whether the reply must wait for a flush: true for `FLUSH` and for writes with FUA.
    pub fn needs_flush(&self) -> bool {
        self.command == Command::Flush || self.is_write() && self.flags & FUA != 0
    }

    /// Whether the reply to `BLOCK_STATUS` may have only one extent.
    pub fn wants_one_extent(&self) -> bool {
        self.flags & REQ_ONE != 0
    }
}

/// The result of a negotiation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Terms {
    /// The export, as the client knows it.
    pub export: Export,
    pub(super) is_structured: bool,
    pub(super) has_allocation: bool,
}

impl Terms {
    /// Whether a request may be executed. If so, any range that it uses is within the export and not empty.
    pub fn check(&self, request: &Request) -> Result<(), Failure> {
        let fail = |errno, message: &str| Err(Failure { errno, message: message.to_owned() });
        let known_flags = match request.command {
            Command::WriteZeroes => FUA | NO_HOLE,
            Command::BlockStatus => FUA | REQ_ONE,
            _ => FUA,
        };
        let end = request.offset.checked_add(request.length.into());
        let is_inside = end.is_some_and(|end| end <= self.export.size_bytes);
        match request.command {
            Command::Unknown => fail(Errno::Invalid, "this command is not supported"),
            _ if request.flags & !known_flags != 0 => {
                fail(Errno::Invalid, "this command flag is not supported")
            }
            Command::Flush | Command::Disconnect => Ok(()),
            _ if request.is_write() && self.export.is_read_only => {
                fail(Errno::NotPermitted, "the export is read-only")
            }
            Command::BlockStatus if !self.has_allocation => {
                fail(Errno::Invalid, "negotiate base:allocation first")
            }
            Command::Write | Command::WriteZeroes if !is_inside => {
                fail(Errno::NoSpace, "the write goes past the end of the export")
            }
            _ if !is_inside => fail(Errno::Invalid, "the range goes past the end of the export"),
            _ if request.length == 0 => fail(Errno::Invalid, "the range is empty"),
            _ => Ok(()),
        }
    }

    /// Appends the reply to a request that succeeded. For a read, the caller sends all its data next.
    pub fn put_success(&self, request: &Request, output: &mut impl BufMut) {
        if self.is_structured && request.command == Command::Read {
            put_chunk_header(CHUNK_DATA, request, 8 + request.length as usize, output);
            output.put_u64(request.offset);
        } else {
            put_simple(0, request, output);
        }
    }

    /// Appends the reply to `BLOCK_STATUS`. There must be at least one extent.
    pub fn put_extents(&self, request: &Request, extents: &[Extent], output: &mut impl BufMut) {
        put_chunk_header(CHUNK_BLOCK_STATUS, request, 4 + 8 * extents.len(), output);
        output.put_u32(ALLOCATION_ID);
        for extent in extents {
            output.put_u32(extent.length);
            output.put_u32(if extent.is_hole { HOLE_OF_ZEROS } else { 0 });
        }
    }

    /// Appends the reply to a request that failed.
    pub fn put_failure(&self, request: &Request, failure: &Failure, output: &mut impl BufMut) {
        if !self.is_structured {
            return put_simple(failure.errno as u32, request, output);
        }
        let message = shortened(&failure.message);
        put_chunk_header(CHUNK_ERROR, request, 6 + message.len(), output);
        output.put_u32(failure.errno as u32);
        output.put_u16(message.len() as u16);
        output.put_slice(message);
    }
}

fn put_simple(errno: u32, request: &Request, output: &mut impl BufMut) {
    output.put_u32(SIMPLE_MAGIC);
    output.put_u32(errno);
    output.put_u64(request.cookie);
}

fn put_chunk_header(kind: u16, request: &Request, length: usize, output: &mut impl BufMut) {
    output.put_u32(STRUCTURED_MAGIC);
    output.put_u16(CHUNK_DONE);
    output.put_u16(kind);
    output.put_u64(request.cookie);
    output.put_u32(length as u32);
}
