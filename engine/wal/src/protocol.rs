//! The messages of physical replication, without I/O. `postgres-protocol` parses the general ones.
//! The formats are in the PostgreSQL manual, under "Streaming Replication Protocol".

use std::io;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use fallible_iterator::FallibleIterator;
use nilas_base::UnixMillis;
use postgres_protocol::message::backend::{ErrorResponseBody, Header, Message};

use crate::name::Lsn;

/// The longest message. Postgres sends WAL in pieces of 128 KiB, and a history file in one.
pub const MESSAGE_BYTES_MAX: usize = 2 << 20;
/// Postgres counts time from the year 2000.
const POSTGRES_EPOCH_MS: i64 = 946_684_800_000;
const COPY_BOTH_RESPONSE_TAG: u8 = b'W';

/// A message from the server.
pub enum Reply {
    /// Bytes of the WAL.
    Wal {
        /// The position of the first.
        start: Lsn,
        /// The end of the server's WAL.
        server_end: Lsn,
        /// The bytes.
        bytes: Bytes,
    },
    /// A sign of life.
    Keepalive {
        /// Whether the server wants a status update at once.
        wants_report: bool,
    },
    /// Replication has started.
    CopyBoth,
    /// The columns of a row; a null is empty.
    Row(Vec<Bytes>),
    /// The command or the session has failed.
    Error(ServerError),
    /// Any other message.
    Other(Message),
}

/// An error as Postgres reports it.
#[derive(Clone, Debug, Default)]
pub struct ServerError {
    /// The SQLSTATE.
    pub code: String,
    /// The message, without control characters.
    pub message: String,
}

/// Takes the next message from `input`, if all of it has arrived. After an error the connection must be closed.
pub fn parse(input: &mut BytesMut) -> io::Result<Option<Reply>> {
    let Some(header) = Header::parse(input)? else { return Ok(None) };
    let length = header.len() as usize + 1;
    if length > MESSAGE_BYTES_MAX {
        return Err(invalid("a message is too long; check that the port is that of Postgres"));
    }
    if input.len() < length {
        return Ok(None);
    }
    if header.tag() == COPY_BOTH_RESPONSE_TAG {
        input.advance(length);
        return Ok(Some(Reply::CopyBoth));
    }
    let Some(message) = Message::parse(input)? else { return Ok(None) };
    Ok(Some(match message {
        Message::CopyData(body) => parse_copy_data(body.into_bytes())?,
        Message::ErrorResponse(body) => Reply::Error(parse_error(&body)?),
        Message::DataRow(body) => {
            let column = |range: Option<_>| Ok(body.buffer_bytes().slice(range.unwrap_or(0..0)));
            Reply::Row(body.ranges().map(column).collect()?)
        }
        other => Reply::Other(other),
    }))
}

fn parse_copy_data(mut bytes: Bytes) -> io::Result<Reply> {
    match (bytes.try_get_u8(), bytes.len()) {
        (Ok(b'w'), 24..) => {
            let (start, server_end, _sent_at) = (bytes.get_u64(), bytes.get_u64(), bytes.get_u64());
            Ok(Reply::Wal { start: Lsn(start), server_end: Lsn(server_end), bytes })
        }
        (Ok(b'k'), 17..) => Ok(Reply::Keepalive { wants_report: bytes[16] != 0 }),
        _ => Err(invalid("a replication message is malformed")),
    }
}

fn parse_error(body: &ErrorResponseBody) -> io::Result<ServerError> {
    let (mut error, mut fields) = (ServerError::default(), body.fields());
    while let Some(field) = fields.next()? {
        let text = String::from_utf8_lossy(field.value_bytes()).replace(char::is_control, " ");
        match field.type_() {
            b'C' => error.code = text,
            b'M' => error.message = text,
            _ => {}
        }
    }
    Ok(error)
}

/// A standby status update. Postgres acknowledges the commits up to `flushed`, and ignores a position of zero.
pub(crate) fn report(flushed: Lsn, now: UnixMillis, wants_reply: bool) -> BytesMut {
    let mut message = BytesMut::with_capacity(39);
    message.put_u8(b'd');
    message.put_u32(38);
    message.put_u8(b'r');
    // Written, flushed and applied. Nothing is ever applied.
    [flushed.0, flushed.0, 0].into_iter().for_each(|it| message.put_u64(it));
    message.put_i64((now.0 as i64 - POSTGRES_EPOCH_MS) * 1000);
    message.put_u8(wants_reply.into());
    message
}

pub(crate) fn invalid(problem: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, problem)
}
