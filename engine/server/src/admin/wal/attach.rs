//! `PUT` and `DELETE /admin/wal/streams/NAME`. The body has the keys of a `[[wal]]` entry, except for those that use the
//! node's files or its identity, which a client of the admin port must not borrow. No message quotes the body.

use std::sync::Arc;

use axum::extract::{Path, Query, Request, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Json, Response};
use nilas_base::Secret;
use nilas_ec::Durability;
use nilas_net::postgres::{ConnectionString, Invalid, Roots};
use nilas_wal::archive::Location;
use nilas_wal::{Connector, StreamSettings, Wal};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::runtime::Handle;

use super::{invalid, refusal, started};
use crate::admin::AdminState;
use crate::admin::order::{self, Refusal};
use crate::admin::record::{self, Subject};

const EXAMPLE: &str = "Content-Type: application/json and {\"location\": \"s3://BUCKET/PREFIX\", \
    \"connection\": \"host=HOST user=USER\"}, optionally with the strings password, slot and \
    durability (local or quorum)";
/// The longest identifier in Postgres.
const NAME_BYTES_MAX: usize = 63;
/// Leaves room in a key for the names of the archive's objects.
const PREFIX_BYTES_MAX: usize = 800;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Body {
    location: String,
    connection: String,
    password: Option<String>,
    slot: Option<String>,
    durability: Option<Durability>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Parameters {
    location: Option<String>,
}

pub(super) async fn put(
    State(state): State<Arc<AdminState>>,
    Path(name): Path<String>,
    request: Request,
) -> Response {
    let peer = record::peer_text(request.extensions());
    let attaching = async {
        let body = order::read_bytes(request, EXAMPLE).await?;
        let settings = read_settings(&state, name, &body)?;
        let (wal, location) = (streams(&state)?, settings.location.clone());
        let work = async move { Ok(json!(wal.attach(settings).await.map_err(refusal)?)) };
        Ok(audited(&state, peer, ("AttachWal", "PUT"), location, work).await)
    };
    attaching.await.unwrap_or_else(order::refuse)
}

pub(super) async fn delete(
    State(state): State<Arc<AdminState>>,
    Path(name): Path<String>,
    request: Request,
) -> Response {
    let peer = record::peer_text(request.extensions());
    let parameters = Query::<Parameters>::try_from_uri(request.uri());
    let detaching = async {
        check_name("name", &name)?;
        let Query(parameters) =
            parameters.map_err(|_| invalid("the only parameter is location"))?;
        let wal = streams(&state)?;
        let location = match parameters.location {
            Some(text) => text.parse().map_err(invalid)?,
            None => wal.location_of(&name).ok_or_else(|| unknown(&name))?,
        };
        let subject = location.clone();
        let work =
            async move { wal.detach(&name, &location).await.map(|()| json!({})).map_err(refusal) };
        Ok(audited(&state, peer, ("DetachWal", "DELETE"), subject, work).await)
    };
    detaching.await.unwrap_or_else(order::refuse)
}

/// Runs `work` in a task of its own, so that the audit record follows even if the client disconnects.
async fn audited(
    state: &Arc<AdminState>,
    peer: String,
    operation: (&'static str, &'static str),
    Location { bucket, prefix }: Location,
    work: impl Future<Output = Result<Value, Refusal>> + Send + 'static,
) -> Response {
    let state = Arc::clone(state);
    let task = tokio::spawn(async move {
        let response = work.await.map_or_else(order::refuse, |body| Json(body).into_response());
        let subject = Subject { bucket: Some(bucket), key: None, prefix: Some(prefix) };
        record::note_request(&state, peer, operation, &subject, response.status());
        response
    });
    task.await.unwrap_or_else(|_| StatusCode::INTERNAL_SERVER_ERROR.into_response())
}

fn read_settings(state: &AdminState, name: String, body: &[u8]) -> Result<StreamSettings, Refusal> {
    let body = body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(body);
    let body: Body = serde_json::from_slice(body).map_err(|error| {
        let (line, column) = (error.line(), error.column());
        invalid(&format!("invalid request body at line {line}, column {column}; send {EXAMPLE}"))
    })?;
    let slot = body.slot.unwrap_or_else(|| name.clone());
    check_name("name", &name)?;
    check_name("slot", &slot)?;
    let location: Location = body.location.parse().map_err(invalid)?;
    if location.prefix.len() > PREFIX_BYTES_MAX {
        return Err(invalid(&format!("use a prefix of at most {PREFIX_BYTES_MAX} bytes")));
    }
    if state.block_location.as_ref().is_some_and(|it| format!("{location}/").starts_with(it)) {
        return Err(invalid("the location is under block.location; use a prefix of its own"));
    }
    let string = read_connection(&body.connection, body.password)?;
    let connector = Connector::new(string, Some(Handle::current()));
    Ok(StreamSettings { name, connector, slot, location, durability: body.durability })
}

fn read_connection(text: &str, password: Option<String>) -> Result<ConnectionString, Refusal> {
    let mut string: ConnectionString =
        text.parse().map_err(|Invalid { problem, cure, .. }| {
            invalid(&format!("the connection has {problem}; {cure}"))
        })?;
    let uses_files = string.passfile.is_some()
        || string.ssl.identity.is_some()
        || string.ssl.crl.is_some()
        || matches!(string.ssl.roots, Some(Roots::File(_)))
        || string.hosts.iter().any(|host| host.socket_path().is_some());
    if uses_files {
        return Err(invalid(
            "the connection names a file or a Unix socket, which only a [[wal]] entry may; use TCP, \
             a password and sslrootcert=system",
        ));
    }
    if password.is_some() && string.password.is_some() {
        return Err(invalid("the connection has a password too; give only one"));
    }
    string.password = password.map(Secret::new).or(string.password);
    Ok(string)
}

fn check_name(what: &str, text: &str) -> Result<(), Refusal> {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'_';
    if text.is_empty() || text.len() > NAME_BYTES_MAX || !text.bytes().all(is_allowed) {
        return Err(invalid(&format!(
            "invalid {what}; use up to {NAME_BYTES_MAX} lower-case letters, digits and underscores"
        )));
    }
    Ok(())
}

fn streams(state: &AdminState) -> Result<Wal, Refusal> {
    let problem = "this node has no store for a stream's log; give it [write_back], and restart it";
    started(state)?.wal.clone().ok_or_else(|| (StatusCode::CONFLICT, problem.to_owned()))
}

fn unknown(name: &str) -> Refusal {
    let problem = format!(
        "this node has no stream {name}; if it was attached before a restart or on another node, \
         add ?location=s3://BUCKET/PREFIX"
    );
    (StatusCode::NOT_FOUND, problem)
}
