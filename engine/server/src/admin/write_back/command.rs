//! The write-back commands: their routes and their JSON bodies.
//! Unknown fields are refused, so that a misspelled scope never means all policies.

use axum::extract::Request;
use axum::http::StatusCode;
use nilas_ec::Geometry;
use serde::Deserialize;

use crate::admin::order::{self, Refusal};
use crate::admin::record::Subject;

/// Nodes that may be lost, if the request does not say.
const TOLERATE_DEFAULT: u8 = 1;
const SCOPE_BODY: &str = r#"{"bucket": "B", "prefix": "P/"}, or {} for all policies"#;

/// A command that has been read.
#[derive(Debug, PartialEq)]
pub(super) enum Command {
    Enable { bucket: String, prefix: String, tolerate: u8, geometry: Option<Geometry> },
    Flush(Option<(String, String)>),
    Drain(Option<(String, String)>),
    Discard { bucket: String, key: String },
    AcceptLoss(u64),
}

/// The route of one command.
pub(super) struct Route {
    pub(super) path: &'static str,
    /// Its name in the audit log.
    pub(super) operation: &'static str,
    body: &'static str,
    parse: fn(&[u8]) -> Result<Command, String>,
}

impl Route {
    pub(super) const ALL: &[Route] = &[
        Route {
            path: "/admin/write-back/enable",
            operation: "EnableWriteBack",
            body: r#"{"bucket": "B", "prefix": "P/"}, optionally with "tolerate": N and "geometry": "K,M,W""#,
            parse: enable,
        },
        Route {
            path: "/admin/write-back/flush",
            operation: "FlushWriteBack",
            body: SCOPE_BODY,
            parse: |body| scope(body).map(Command::Flush),
        },
        Route {
            path: "/admin/write-back/drain",
            operation: "DrainWriteBack",
            body: SCOPE_BODY,
            parse: |body| scope(body).map(Command::Drain),
        },
        Route {
            path: "/admin/write-back/discard",
            operation: "DiscardWrite",
            body: r#"{"bucket": "B", "key": "K"}"#,
            parse: discard,
        },
        Route {
            path: "/admin/write-back/accept-loss",
            operation: "AcceptLoss",
            body: r#"{"partition": N}"#,
            parse: |body| Ok(Command::AcceptLoss(json::<LossBody>(body)?.partition)),
        },
    ];

    /// What to send.
    pub(super) fn example(&self) -> String {
        format!("Content-Type: application/json and {}", self.body)
    }

    pub(super) async fn read(&self, request: Request) -> Result<Command, Refusal> {
        let example = self.example();
        let body = order::read_bytes(request, &example).await?;
        (self.parse)(&body)
            .map_err(|cause| (StatusCode::BAD_REQUEST, format!("{cause}; send {example}")))
    }
}

impl Command {
    /// What its audit record names. A partition's number stands in place of the key.
    pub(super) fn subject(&self) -> Subject {
        let (bucket, key, prefix) = match self {
            Command::Enable { bucket, prefix, .. }
            | Command::Flush(Some((bucket, prefix)))
            | Command::Drain(Some((bucket, prefix))) => (Some(bucket), None, Some(prefix)),
            Command::Flush(None) | Command::Drain(None) => (None, None, None),
            Command::Discard { bucket, key } => (Some(bucket), Some(key.clone()), None),
            Command::AcceptLoss(partition) => (None, Some(partition.to_string()), None),
        };
        Subject { bucket: bucket.cloned(), key, prefix: prefix.cloned() }
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct EnableBody {
    bucket: String,
    prefix: String,
    tolerate: Option<u8>,
    geometry: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ScopeBody {
    bucket: Option<String>,
    prefix: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct DiscardBody {
    bucket: String,
    key: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct LossBody {
    partition: u64,
}

fn enable(body: &[u8]) -> Result<Command, String> {
    let EnableBody { bucket, prefix, tolerate, geometry } = json(body)?;
    Ok(Command::Enable {
        bucket: bucket_name(bucket)?,
        prefix,
        tolerate: tolerate.unwrap_or(TOLERATE_DEFAULT),
        geometry: geometry.map(|text| text.parse::<Geometry>()).transpose()?,
    })
}

fn scope(body: &[u8]) -> Result<Option<(String, String)>, String> {
    match json::<ScopeBody>(body)? {
        ScopeBody { bucket: None, prefix: None } => Ok(None),
        ScopeBody { bucket: None, .. } => Err(r#""prefix" needs a "bucket""#.to_owned()),
        ScopeBody { bucket: Some(bucket), prefix } => {
            Ok(Some((bucket_name(bucket)?, prefix.unwrap_or_default())))
        }
    }
}

fn discard(body: &[u8]) -> Result<Command, String> {
    let DiscardBody { bucket, key } = json(body)?;
    if key.is_empty() {
        return Err("the key is empty".to_owned());
    }
    Ok(Command::Discard { bucket: bucket_name(bucket)?, key })
}

fn json<'a, T: Deserialize<'a>>(body: &'a [u8]) -> Result<T, String> {
    serde_json::from_slice(body).map_err(|error| format!("invalid request body ({error})"))
}

fn bucket_name(bucket: String) -> Result<String, String> {
    match bucket.is_empty() || bucket.contains('/') {
        true => Err(format!("{bucket:?} is not a bucket name")),
        false => Ok(bucket),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(name: &str, body: &str) -> Result<Command, String> {
        let route = Route::ALL.iter().find(|route| route.path.ends_with(name)).unwrap();
        (route.parse)(body.as_bytes())
    }

    #[test]
    fn omitted_fields_take_their_defaults() {
        let (bucket, prefix) = ("b".to_owned(), String::new());
        assert_eq!(parse("flush", "{}"), Ok(Command::Flush(None)));
        let whole_bucket = Command::Drain(Some((bucket.clone(), prefix.clone())));
        assert_eq!(parse("drain", r#"{"bucket":"b"}"#), Ok(whole_bucket));
        let enable = Command::Enable { bucket, prefix, tolerate: 1, geometry: None };
        assert_eq!(parse("enable", r#"{"bucket":"b","prefix":""}"#), Ok(enable));
    }

    #[test]
    fn a_malformed_body_is_refused_with_its_cause() {
        for (name, body, cause) in [
            ("drain", "", "invalid request body"),
            ("drain", r#"{"buckets":"b"}"#, "unknown field `buckets`"),
            ("drain", r#"{"prefix":"p/"}"#, "needs a \"bucket\""),
            ("flush", r#"{"bucket":""}"#, "not a bucket name"),
            ("enable", r#"{"bucket":"b"}"#, "missing field `prefix`"),
            ("enable", r#"{"bucket":"b/p","prefix":""}"#, "not a bucket name"),
            ("enable", r#"{"bucket":"b","prefix":"","tolerate":-1}"#, "invalid value"),
            ("enable", r#"{"bucket":"b","prefix":"","geometry":"4+2"}"#, "K,M,W"),
            ("discard", r#"{"bucket":"b","key":""}"#, "the key is empty"),
            ("accept-loss", "{}", "missing field `partition`"),
        ] {
            let error = parse(name, body).unwrap_err();
            assert!(error.contains(cause), "{name} {body}: {error}");
        }
    }
}
