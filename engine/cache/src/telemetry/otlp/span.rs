//! Records as an `ExportTraceServiceRequest` in OTLP's JSON encoding: ids in hex, 64-bit integers as strings,
//! enums as numbers. Attribute names follow the HTTP and S3 semantic conventions.

use nilas_base::Rng;
use nilas_shards::Peer;
use serde_json::{Value, json};

use crate::telemetry::record::Record;

const SPAN_KIND_SERVER: u8 = 2;
const STATUS_CODE_ERROR: u8 = 2;

/// Turns records into request bodies.
pub(super) struct Encoder {
    resource: Value,
    rng: Rng,
}

impl Encoder {
    pub(super) fn new(service_name: &str, mut rng: Rng) -> Encoder {
        let host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
        let attributes = strings(&[
            ("service.name", service_name),
            ("service.version", env!("CARGO_PKG_VERSION")),
            ("service.instance.id", &id_text(rng.next_u64())),
            ("host.name", host.trim()),
        ]);
        Encoder { resource: json!({"attributes": attributes}), rng }
    }

    pub(super) fn encode(&mut self, records: &[Record]) -> String {
        let mut body = json!({"resourceSpans": [{
            "resource": self.resource,
            "scopeSpans": [{"scope": {"name": "nilas"}}],
        }]});
        let spans = records.iter().map(|record| span(record, self.rng.next_u64().max(1)));
        body["resourceSpans"][0]["scopeSpans"][0]["spans"] = spans.collect();
        body.to_string()
    }
}

fn span(record: &Record, id: u64) -> Value {
    let trace = record.trace.expect("a traced request has a context");
    let end_ns = u128::from(record.ended.0) * 1_000_000;
    let start_ns = end_ns.saturating_sub(record.duration.as_nanos());
    let mut span = json!({
        "traceId": trace.trace_id_text(),
        "spanId": id_text(id),
        "parentSpanId": trace.parent_id.map(id_text).unwrap_or_default(),
        "name": format!("S3.{}", record.operation),
        "kind": SPAN_KIND_SERVER,
        "startTimeUnixNano": start_ns.to_string(),
        "endTimeUnixNano": end_ns.to_string(),
    });
    span["attributes"] = attributes(record).into();
    if let Some(first_byte) = record.first_byte {
        let time = (start_ns + first_byte.as_nanos()).to_string();
        span["events"] = json!([{"name": "first_byte", "timeUnixNano": time}]);
    }
    if error_type(record).is_some() {
        span["status"] = json!({"code": STATUS_CODE_ERROR});
    }
    span
}

/// A 4xx is the client's error, not the server span's.
fn error_type(record: &Record) -> Option<String> {
    match record.status {
        0 => Some("connection_closed".to_owned()),
        status => (status >= 500).then(|| status.to_string()),
    }
}

fn attributes(record: &Record) -> Vec<Value> {
    let client = record.peer.map(|peer| match peer {
        Peer::Address(address) => address.ip().to_string(),
        Peer::Process { .. } => peer.to_string(),
    });
    let mut attributes = strings(&[
        ("http.request.method", &record.method),
        ("url.scheme", if record.is_tls { "https" } else { "http" }),
        ("client.address", &client.unwrap_or_default()),
        ("error.type", &error_type(record).unwrap_or_default()),
        ("aws.request_id", &record.id.text()),
        ("aws.s3.bucket", &record.bucket),
        ("aws.s3.key", &record.key),
        ("nilas.range", &record.range),
        ("nilas.tier", record.tier.label()),
        ("nilas.error_code", record.code),
    ]);
    let integer = |key, value: u64| json!({"key": key, "value": {"intValue": value.to_string()}});
    if record.status != 0 {
        attributes.push(integer("http.response.status_code", record.status.into()));
        attributes.push(integer("http.response.size", record.sent_bytes));
    }
    attributes
}

/// Attributes of the values that are not empty.
fn strings(pairs: &[(&str, &str)]) -> Vec<Value> {
    let known = pairs.iter().filter(|(_, value)| !value.is_empty());
    known.map(|(key, value)| json!({"key": key, "value": {"stringValue": value}})).collect()
}

fn id_text(id: u64) -> String {
    format!("{id:016x}")
}
