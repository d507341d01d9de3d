//! One finished request, without heap memory, and its JSON form.

use std::time::Duration;

use arrayvec::ArrayString;
use nilas_base::UnixMillis;
use nilas_net::date::iso_date;
use nilas_shards::Peer;
use serde::{Serialize, Serializer};

use super::trace_context::TraceContext;
use crate::metrics::Tier;

/// Everything that telemetry knows of a request. Text longer than its field is truncated.
#[derive(Clone, Copy)]
pub struct Record {
    pub(crate) ended: UnixMillis,
    pub(crate) duration: Duration,
    pub(crate) first_byte: Option<Duration>,
    pub(crate) id: RequestId,
    pub(crate) peer: Option<Peer>,
    /// Set only if verified, because a rejected access key may be a secret key in the wrong field.
    pub(crate) access_key: ArrayString<128>,
    pub(crate) operation: &'static str,
    pub(crate) method: ArrayString<8>,
    pub(crate) is_tls: bool,
    pub(crate) bucket: ArrayString<64>,
    pub(crate) key: ArrayString<1024>,
    pub(crate) range: ArrayString<48>,
    /// Zero if the connection ended before a response.
    pub(crate) status: u16,
    pub(crate) code: &'static str,
    pub(crate) tier: Tier,
    /// Response headers included.
    pub(crate) sent_bytes: u64,
    pub(crate) trace: Option<TraceContext>,
    /// How many requests this sample stands for.
    pub(crate) weight: f64,
}

/// As many whole characters as fit.
pub(crate) fn truncated<const BYTES: usize>(text: &str) -> ArrayString<BYTES> {
    ArrayString::from(&text[..text.floor_char_boundary(BYTES)]).expect("it was cut to fit")
}

#[derive(Serialize)]
struct Line<'a> {
    time: &'a str,
    request_id: String,
    client: Option<String>,
    access_key: &'a str,
    operation: &'a str,
    method: &'a str,
    bucket: &'a str,
    key: &'a str,
    range: &'a str,
    status: u16,
    code: &'a str,
    tier: &'a str,
    sent_bytes: u64,
    duration_seconds: f64,
    first_byte_seconds: Option<f64>,
    trace_id: Option<String>,
    weight: f64,
}

impl Serialize for Record {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let time = iso_date(self.ended);
        let line = Line {
            time: &String::from_utf8_lossy(&time),
            request_id: self.id.text(),
            client: self.peer.map(|peer| peer.to_string()),
            access_key: &self.access_key,
            operation: self.operation,
            method: &self.method,
            bucket: &self.bucket,
            key: &self.key,
            range: &self.range,
            status: self.status,
            code: self.code,
            tier: self.tier.label(),
            sent_bytes: self.sent_bytes,
            duration_seconds: self.duration.as_secs_f64(),
            first_byte_seconds: self.first_byte.map(|it| it.as_secs_f64()),
            trace_id: self.trace.map(|it| it.trace_id_text()),
            weight: self.weight,
        };
        line.serialize(serializer)
    }
}

/// An ID that is unique among this node's requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestId(pub u64);

impl RequestId {
    /// The wire format: sixteen hexadecimal digits.
    pub(crate) fn digits(self) -> [u8; 16] {
        let mut digits = [0; 16];
        for (place, digit) in digits.iter_mut().rev().enumerate() {
            *digit = b"0123456789ABCDEF"[(self.0 >> (4 * place)) as usize & 15];
        }
        digits
    }

    /// The digits as a string.
    pub fn text(self) -> String {
        String::from_utf8_lossy(&self.digits()).into_owned()
    }
}
