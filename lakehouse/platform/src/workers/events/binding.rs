//! The HTTP binding of CloudEvents 1.0, with its structured, binary and batch modes.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::HeaderMap;
use http::header::CONTENT_TYPE;
use percent_encoding::percent_decode;
use serde_json::Map;
use serde_json::value::{RawValue, to_raw_value};

use crate::shared::cloud_event::CloudEvent;
use crate::shared::error::{ErrorKind, Result};
use crate::shared::request::{self, BODY_BYTES_MAX};

const STRUCTURED: &str = "application/cloudevents+json";
const BATCH: &str = "application/cloudevents-batch+json";
const BATCH_EVENTS_MAX: usize = 1000;
const BATCH_BYTES_MAX: usize = 16 << 20;

fn content_type(headers: &HeaderMap) -> Option<&str> {
    headers.get(CONTENT_TYPE)?.to_str().ok()
}

/// In lower case and without parameters; empty if there is none.
fn media_type(headers: &HeaderMap) -> String {
    let first = content_type(headers).and_then(|value| value.split(';').next());
    first.unwrap_or_default().trim().to_ascii_lowercase()
}

pub(super) fn body_bytes_max(headers: &HeaderMap) -> usize {
    if media_type(headers) == BATCH { BATCH_BYTES_MAX } else { BODY_BYTES_MAX }
}

pub(super) fn decode(headers: &HeaderMap, body: &[u8]) -> Result<Vec<CloudEvent>> {
    let has_attributes = headers.keys().any(|name| name.as_str().starts_with("ce-"));
    match media_type(headers).as_str() {
        BATCH => batch(body),
        other if other != STRUCTURED && has_attributes => Ok(vec![binary(headers, other, body)?]),
        // Any other type is taken as structured too, so that `curl --data` works.
        _ => Ok(vec![request::parse(body)?]),
    }
}

fn batch(body: &[u8]) -> Result<Vec<CloudEvent>> {
    let too_large = || {
        ErrorKind::TooLarge.error(format!("a batch has at most {BATCH_EVENTS_MAX} events of 1 MiB each; send fewer or smaller ones"))
    };
    // Counting first allocates nothing.
    if request::parse::<Vec<serde::de::IgnoredAny>>(body)?.len() > BATCH_EVENTS_MAX {
        return Err(too_large());
    }
    let mut events = Vec::new();
    for (number, text) in (1..).zip(request::parse::<Vec<Box<RawValue>>>(body)?) {
        if text.get().len() > BODY_BYTES_MAX {
            return Err(too_large());
        }
        events.push(serde_json::from_str(text.get()).map_err(|error| {
            ErrorKind::InvalidInput
                .error(format!("event {number} of the batch is invalid: {error}"))
        })?);
    }
    Ok(events)
}

fn binary(headers: &HeaderMap, media_type: &str, body: &[u8]) -> Result<CloudEvent> {
    let mut attributes = Map::new();
    for (header, value) in headers {
        let Some(name) = header.as_str().strip_prefix("ce-").filter(|it| *it != "data") else {
            continue;
        };
        let unquoted = unquote(value.as_bytes());
        let value = percent_decode(unquoted.as_deref().unwrap_or(value.as_bytes()))
            .decode_utf8()
            .map_err(|_| {
            ErrorKind::InvalidInput
                .error(format!("send the header {header} as percent-encoded UTF-8"))
        })?;
        attributes.insert(name.to_owned(), value.into());
    }
    if let Some(content_type) = content_type(headers) {
        attributes.insert("datacontenttype".to_owned(), content_type.into());
    }
    let data = match media_type {
        _ if body.is_empty() => None,
        "" => json_or_text(body),
        json if json.ends_with("/json") || json.ends_with("+json") => Some(request::parse(body)?),
        other if other.starts_with("text/") || other.ends_with("xml") => text(body),
        _ => None,
    };
    if data.is_none() && !body.is_empty() {
        attributes.insert("data_base64".to_owned(), STANDARD.encode(body).into());
    }
    CloudEvent::checked(attributes, data).map_err(|message| ErrorKind::InvalidInput.error(message))
}

/// The content of a quoted string of RFC 7230, section 3.2.6. `None` for any other value, which is taken as it is.
fn unquote(value: &[u8]) -> Option<Vec<u8>> {
    let mut bytes = value.strip_prefix(b"\"")?.strip_suffix(b"\"")?.iter();
    let mut content = Vec::new();
    while let Some(&byte) = bytes.next() {
        match byte {
            b'"' => return None,
            b'\\' => content.push(*bytes.next()?),
            _ => content.push(byte),
        }
    }
    Some(content)
}

/// A body of unknown type as a JSON value, unless it is binary.
pub(super) fn json_or_text(body: &[u8]) -> Option<Box<RawValue>> {
    request::parse(body).ok().or_else(|| text(body))
}

fn text(body: &[u8]) -> Option<Box<RawValue>> {
    to_raw_value(str::from_utf8(body).ok()?).ok()
}
