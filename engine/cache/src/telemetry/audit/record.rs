//! One line of the audit file. Only these fields are logged: no header, query string, body or signature. Text that a
//! client controls is truncated and JSON-escaped.

use nilas_base::UnixMillis;
use nilas_net::date::iso_date;
use serde::Serialize;

/// The limit for a bucket name, a method or an origin's request ID.
const NAME_BYTES_MAX: usize = 255;
/// S3's maximum key length.
const KEY_BYTES_MAX: usize = 1024;
/// No valid access key is longer.
const ACCESS_KEY_BYTES_MAX: usize = 128;

/// The outcome of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// The request was denied.
    Refused,
    /// The request succeeded.
    Done,
    /// The request was allowed, but failed.
    Failed,
    /// No response shows whether the request took effect.
    Unknown,
}

impl Outcome {
    /// The outcome that a status implies. Zero stands for no response.
    pub fn of(status: u16) -> Outcome {
        match status {
            401 | 403 => Outcome::Refused,
            200..=399 => Outcome::Done,
            400..=499 | 501 => Outcome::Failed,
            _ => Outcome::Unknown,
        }
    }
}

/// An audit record. Unknown fields are left empty.
#[derive(Clone, Debug, Serialize)]
pub struct Record {
    time: String,
    request_id: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    origin_request_id: String,
    client: String,
    access_key: String,
    operation: &'static str,
    method: String,
    bucket: String,
    key: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    prefix: Option<String>,
    status: u16,
    code: &'static str,
    outcome: Outcome,
}

impl Record {
    pub fn new(operation: &'static str, method: &str, outcome: Outcome) -> Record {
        Record {
            time: String::new(),
            request_id: String::new(),
            origin_request_id: String::new(),
            client: String::new(),
            access_key: String::new(),
            operation,
            method: truncate(method, NAME_BYTES_MAX),
            bucket: String::new(),
            key: String::new(),
            prefix: None,
            status: 0,
            code: "",
            outcome,
        }
    }

    /// Sets the request IDs of the node and of the origin.
    #[must_use]
    pub fn ids(mut self, own: &str, of_origin: &str) -> Record {
        own.clone_into(&mut self.request_id);
        self.origin_request_id = truncate(of_origin, NAME_BYTES_MAX);
        self
    }

    /// Sets the client's address and access key.
    #[must_use]
    pub fn from(mut self, client: String, access_key: &str) -> Record {
        self.client = client;
        self.access_key = truncate(access_key, ACCESS_KEY_BYTES_MAX);
        self
    }

    /// Sets the bucket and the key.
    #[must_use]
    pub fn about(mut self, bucket: Option<&str>, key: Option<&str>) -> Record {
        self.bucket = truncate(bucket.unwrap_or_default(), NAME_BYTES_MAX);
        self.key = truncate(key.unwrap_or_default(), KEY_BYTES_MAX);
        self
    }

    /// Sets the key prefix.
    #[must_use]
    pub fn under(mut self, prefix: Option<&str>) -> Record {
        self.prefix = prefix.map(|prefix| truncate(prefix, KEY_BYTES_MAX));
        self
    }

    /// Sets the response's status and error code.
    #[must_use]
    pub fn answered(mut self, status: u16, code: &'static str) -> Record {
        (self.status, self.code) = (status, code);
        self
    }

    pub(super) fn at(mut self, time: UnixMillis) -> Record {
        self.time = String::from_utf8_lossy(&iso_date(time)).into_owned();
        self
    }

    /// Appends the record as a line of JSON.
    pub(super) fn write_line(&self, lines: &mut Vec<u8>) {
        serde_json::to_writer(&mut *lines, self).expect("texts and numbers are JSON");
        lines.push(b'\n');
    }
}

/// The first `bytes_max` bytes at most, in whole characters.
fn truncate(text: &str, bytes_max: usize) -> String {
    text[..text.floor_char_boundary(bytes_max)].to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_is_one_line_of_json_however_odd_the_key() {
        let key = format!("a\nb\"c\u{1b}[31m{}", "é".repeat(2000));
        let record = Record::new("CreateBucket", "PUT", Outcome::of(200))
            .ids("000000000000000A", "")
            .from("127.0.0.1:1".to_owned(), &"K".repeat(500))
            .about(Some("lake"), Some(&key))
            .answered(200, "")
            .at(UnixMillis(1_700_000_000_123));
        let mut lines = Vec::new();
        record.write_line(&mut lines);
        let text = String::from_utf8(lines).expect("JSON is UTF-8");
        assert_eq!(text.matches('\n').count(), 1, "{text}");
        assert!(!text.contains('\u{1b}'), "{text}");
        let logged: serde_json::Value = serde_json::from_str(&text).expect("JSON");
        assert_eq!(logged["time"], "2023-11-14T22:13:20.123Z");
        assert_eq!(logged["outcome"], "done");
        assert_eq!(logged["access_key"].as_str().map(str::len), Some(ACCESS_KEY_BYTES_MAX));
        assert!(logged["key"].as_str().is_some_and(|logged| key.starts_with(logged)));
        assert!(logged.get("origin_request_id").is_none() && logged.get("prefix").is_none());
    }

    #[test]
    fn the_status_determines_the_outcome() {
        let of = [200, 204, 304, 403, 401, 404, 409, 501, 500, 503, 0].map(Outcome::of);
        use Outcome::{Done, Failed, Refused, Unknown};
        assert_eq!(of[..3], [Done; 3]);
        assert_eq!(of[3..5], [Refused; 2]);
        assert_eq!(of[5..8], [Failed; 3]);
        assert_eq!(of[8..], [Unknown; 3]);
    }
}
