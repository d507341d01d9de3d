//! The first message of a Postgres client, and the error that can end its connection.
//! The layouts are those of "Message Formats" in the PostgreSQL manual.

use std::ops::RangeInclusive;

use crate::shared::error::{ApiError, ErrorKind};

/// With the length field. Postgres has the same limit.
const MESSAGE_BYTES: RangeInclusive<usize> = 8..=10_000;
/// A process ID and a key, which has 4 bytes in protocol 3.0 and up to 256 in 3.2.
const CANCEL_BYTES: RangeInclusive<usize> = 8..=260;
/// Requests have this in place of a major version.
const REQUEST: u16 = 1234;

/// SQLSTATE codes.
pub(crate) mod code {
    pub(crate) const PROTOCOL_VIOLATION: &str = "08P01";
    pub(crate) const FEATURE_NOT_SUPPORTED: &str = "0A000";
    pub(crate) const INVALID_AUTHORIZATION: &str = "28000";
    pub(crate) const UNKNOWN_DATABASE: &str = "3D000";
    pub(crate) const INSUFFICIENT_RESOURCES: &str = "53000";
    pub(crate) const CANNOT_CONNECT_NOW: &str = "57P03";
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Message {
    TlsRequest,
    GssRequest,
    Cancel,
    Startup { user: String, database: String },
}

/// Why a connection ends before its session begins.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Refusal {
    code: &'static str,
    message: String,
}

impl Refusal {
    pub(crate) fn new(code: &'static str, message: impl Into<String>) -> Refusal {
        Refusal { code, message: message.into() }
    }

    pub(crate) fn malformed() -> Refusal {
        let message = "the startup message is malformed; connect with a Postgres client";
        Refusal::new(code::PROTOCOL_VIOLATION, message)
    }

    /// An `ErrorResponse`.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let message = self.message.replace('\0', " ");
        let fields = format!("SFATAL\0VFATAL\0C{}\0M{message}\0\0", self.code);
        let length = (fields.len() as u32 + 4).to_be_bytes();
        [b"E".as_slice(), &length, fields.as_bytes()].concat()
    }
}

impl From<ApiError> for Refusal {
    fn from(error: ApiError) -> Refusal {
        let code = match error.kind {
            ErrorKind::QueueFull => code::INSUFFICIENT_RESOURCES,
            _ => code::CANNOT_CONNECT_NOW,
        };
        Refusal::new(code, error.message)
    }
}

/// The length of the whole message that begins with `header`.
pub(crate) fn length(header: [u8; 4]) -> Result<usize, Refusal> {
    let length = u32::from_be_bytes(header) as usize;
    if MESSAGE_BYTES.contains(&length) {
        return Ok(length);
    }
    let (min, max) = MESSAGE_BYTES.into_inner();
    let message = format!(
        "a startup message has {min} to {max} bytes, not {length}; connect with a Postgres \
         client, or shorten its options"
    );
    Err(Refusal::new(code::PROTOCOL_VIOLATION, message))
}

/// Parses what follows the length. The server itself negotiates the minor version.
pub(crate) fn parse(body: &[u8]) -> Result<Message, Refusal> {
    let (version, rest) = body.split_first_chunk().ok_or_else(Refusal::malformed)?;
    let version = u32::from_be_bytes(*version);
    match ((version >> 16) as u16, version as u16) {
        (3, _) => parameters(rest).ok_or_else(Refusal::malformed),
        (REQUEST, 5678) if CANCEL_BYTES.contains(&rest.len()) => Ok(Message::Cancel),
        (REQUEST, 5679) if rest.is_empty() => Ok(Message::TlsRequest),
        (REQUEST, 5680) if rest.is_empty() => Ok(Message::GssRequest),
        (REQUEST, _) => Err(Refusal::malformed()),
        (major, minor) => Err(Refusal::new(
            code::FEATURE_NOT_SUPPORTED,
            format!("protocol {major}.{minor} is not supported; use a client with protocol 3"),
        )),
    }
}

/// The server gets the same bytes, so this must read them as Postgres does: the last of a repeated parameter counts,
/// and the database defaults to the user.
fn parameters(bytes: &[u8]) -> Option<Message> {
    let mut texts = bytes.strip_suffix(b"\0")?.split(|byte| *byte == 0);
    let (mut user, mut database) = (String::new(), String::new());
    loop {
        match (texts.next()?, texts.next()) {
            (b"", None) => break,
            (b"", Some(_)) | (_, None) => return None,
            (b"user", Some(value)) => user = String::from_utf8_lossy(value).into_owned(),
            (b"database", Some(value)) => database = String::from_utf8_lossy(value).into_owned(),
            _ => {}
        }
    }
    if database.is_empty() {
        database.clone_from(&user);
    }
    Some(Message::Startup { user, database })
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use postgres_protocol::message::{backend, frontend};
    use proptest::collection::vec;
    use proptest::prelude::*;
    use tokio_postgres::fallible_iterator::FallibleIterator;

    use super::*;

    proptest! {
        #[test]
        fn a_message_of_a_client_library_is_read_only_when_it_is_whole(
            pairs in vec(("user|database|[a-z_.]{1,9}", "[^\0]{0,6}"), 0..6),
            extra in vec(any::<u8>(), 1..4),
        ) {
            let mut bytes = BytesMut::new();
            frontend::startup_message(pairs.iter().map(|it| (&*it.0, &*it.1)), &mut bytes).unwrap();
            let (header, body) = bytes.split_first_chunk().unwrap();
            prop_assert_eq!(length(*header), Ok(bytes.len()));
            let last = |name: &str| pairs.iter().rfind(|it| it.0 == name).map(|it| it.1.clone());
            let user = last("user").unwrap_or_default();
            let database = last("database").filter(|it| !it.is_empty()).unwrap_or(user.clone());
            prop_assert_eq!(parse(body), Ok(Message::Startup { user, database }));
            prop_assert!((0..body.len()).all(|end| parse(&body[..end]).is_err()));
            prop_assert!(parse(&[body, &extra].concat()).is_err());
        }

        #[test]
        fn requests_are_recognised_only_with_their_length(
            code in 80_877_101_u32..80_877_106,
            rest in prop_oneof![vec(any::<u8>(), 0..10), vec(any::<u8>(), 258..263)],
        ) {
            let expected = match (code, rest.len()) {
                (80_877_102, 8..=260) => Some(Message::Cancel),
                (80_877_103, 0) => Some(Message::TlsRequest),
                (80_877_104, 0) => Some(Message::GssRequest),
                _ => None,
            };
            prop_assert_eq!(parse(&[&code.to_be_bytes()[..], &rest].concat()).ok(), expected);
        }

        #[test]
        fn any_text_stays_in_the_message_field_of_an_error(text in "(.|\0){0,20}") {
            let encoded = Refusal::new(code::UNKNOWN_DATABASE, &text).encode();
            let parsed = backend::Message::parse(&mut BytesMut::from(&encoded[..])).unwrap();
            let Some(backend::Message::ErrorResponse(error)) = parsed else { panic!() };
            let kinds: Vec<u8> = error.fields().map(|it| Ok(it.type_())).collect().unwrap();
            prop_assert_eq!(kinds, b"SVCM");
        }
    }
}
