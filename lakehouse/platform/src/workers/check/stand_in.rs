//! The platform's routes as a worker sees them during a check. Its state starts empty and lasts for one step, and its
//! messages and events reach nobody. As on the platform, a key cannot be used again for other content.

use std::collections::BTreeMap;

use axum::Json;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use http::header::{CONTENT_TYPE, ETAG, IF_MATCH, IF_NONE_MATCH};
use http::request::Parts;
use http::{Method, StatusCode};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use crate::shared::error::{ErrorKind, Result};
use crate::shared::record::Record;
use crate::shared::request::{self, BODY_BYTES_MAX};
use crate::workers::events::repeats::is_positional;

/// All keys and values that one step writes.
const STATE_BYTES_MAX: usize = 64 << 20;

#[derive(Default)]
pub(super) struct StandIn {
    granted_queues: Vec<String>,
    /// The ETag and the value of each key.
    state: BTreeMap<String, (String, Bytes)>,
    /// The digest of each event and each send to a queue, by its key.
    sent: BTreeMap<String, [u8; 32]>,
    writes: usize,
    written_bytes: usize,
}

/// The key of a request that sends messages, or emits an event without an ID of its own.
pub(super) fn key_of_send(request: &Parts, body: &[u8]) -> Option<String> {
    let path = request.uri.path();
    if path == "/v1/events" {
        let event: Value = request::parse(body).ok()?;
        return event["id"].as_str().filter(|id| is_positional(id)).map(str::to_owned);
    }
    Some(format!("{path} {}", request.headers.get("idempotency-key")?.to_str().ok()?))
}

impl StandIn {
    pub(super) fn new(record: &Record) -> Self {
        Self { granted_queues: record.grants.queues.clone(), ..Self::default() }
    }

    pub(super) fn respond(
        &mut self,
        request: &Parts,
        segments: &[&str],
        body: Bytes,
    ) -> Result<Response> {
        let accepted = |result: Value| Ok((StatusCode::ACCEPTED, Json(result)).into_response());
        if let Some(key) = key_of_send(request, &body) {
            let digest: [u8; 32] = Sha256::digest(&body).into();
            if *self.sent.entry(key).or_insert(digest) != digest {
                return Err(ErrorKind::Conflict.error(
                    "an earlier attempt sent another event or other messages with this key; send \
                     the same ones in the same order in each attempt, or name each with `id` or `key`",
                ));
            }
        }
        match segments {
            ["v1", "state", key @ ..] => self.state(request, key.join("/"), body),
            ["v1", "events"] => accepted(json!({"runs": []})),
            ["v1", "queues", name, _] if !self.granted_queues.iter().any(|it| it == name) => {
                Err(ErrorKind::Forbidden.error(format!("add the queue {name} to grants.queues")))
            }
            ["v1", "queues", _, "messages"] => {
                let count = request::parse::<Value>(&body)?["messages"].as_array().map(Vec::len);
                accepted(json!({"first_offset": 1, "last_offset": count, "replayed": false}))
            }
            _ => {
                let message = format!("{} is not available during a check", request.uri.path());
                Err(ErrorKind::Forbidden.error(message))
            }
        }
    }

    fn state(&mut self, request: &Parts, key: String, body: Bytes) -> Result<Response> {
        let current = self.state.get(&key);
        if request.method == Method::GET {
            let (tag, value) =
                current.ok_or_else(|| ErrorKind::NotFound.error("the key has no value"))?;
            return Ok(([(ETAG, &**tag), (CONTENT_TYPE, "application/json")], value.clone())
                .into_response());
        }
        let matches = |header| {
            let wanted = request.headers.get(header)?;
            Some(current.is_some_and(|(tag, _)| wanted == "*" || wanted == tag))
        };
        if matches(IF_MATCH) == Some(false) || matches(IF_NONE_MATCH) == Some(true) {
            return Err(ErrorKind::PreconditionFailed.error("the value has changed; read it again"));
        }
        if request.method == Method::DELETE {
            self.state.remove(&key);
            return Ok(StatusCode::NO_CONTENT.into_response());
        }
        self.written_bytes += key.len() + body.len();
        if body.len() > BODY_BYTES_MAX || self.written_bytes > STATE_BYTES_MAX {
            return Err(
                ErrorKind::TooLarge.error("the state is too large; keep the data in a table")
            );
        }
        self.writes += 1;
        let tag = format!("\"{}\"", self.writes);
        self.state.insert(key, (tag.clone(), body));
        Ok((StatusCode::NO_CONTENT, [(ETAG, tag)]).into_response())
    }
}
