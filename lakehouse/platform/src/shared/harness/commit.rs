//! Commits the files that a program left in its output directory, with one request to `/v1/transaction`.
//! Every attempt of a job sends the same idempotency keys, so the tables take the rows of only one.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;
use std::time::Duration;

use axum::body::Body;
use futures::{Stream, StreamExt, TryStreamExt, stream};
use http::header::{AUTHORIZATION, CONTENT_LENGTH};
use http::{Request, StatusCode};
use nilas_base::doubled;
use nilas_origin::{Connector, Endpoint};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::files::{self, Left, OutputFile};
use super::output::Reporter;
use super::{Assignment, Failure, Position, WriteOptions, keys};
use crate::shared::logs::Kind;

/// They span six seconds, so that a restart of `nilas-query` does not cost a whole attempt.
const UPLOADS_MAX: u32 = 6;
const FIRST_DELAY: Duration = Duration::from_millis(200);
const CHUNK_BYTES: u64 = 256 << 10;
const RESPONSE_BYTES_MAX: usize = 16 << 20;

/// The outputs for one table, as the request lists them.
#[derive(Serialize)]
struct Write<'a> {
    #[serde(skip)]
    outputs: Vec<&'a str>,
    #[serde(skip)]
    shown_table: &'a str,
    #[serde(flatten)]
    options: WriteOptions,
    files: Vec<OutputFile>,
    idempotency_keys: Vec<&'a str>,
    position: Option<&'a Position>,
}

/// The result or the error of the request.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Reply {
    writes: Vec<Written>,
    kind: String,
    message: String,
    /// An incomplete attempt has committed other rows in this snapshot.
    snapshot_id: Option<String>,
}

#[derive(Deserialize)]
struct Written {
    rows: u64,
    snapshot_id: Option<String>,
    replayed: bool,
    discarded: bool,
}

/// Commits the outputs. A catalog without transactions gets them in the order of their names.
pub(super) async fn all(
    assignment: &Assignment,
    directory: &Path,
    reporter: &mut Reporter,
) -> Result<(), Failure> {
    let left = files::find(assignment, directory)?;
    let writes = by_table(assignment, &left);
    // Of several outputs, an earlier attempt may have committed only some.
    let is_empty = assignment.outputs.len() <= 1 && writes.iter().all(Write::changes_nothing);
    let results = if is_empty { Vec::new() } else { send(assignment, &writes).await? };
    for (write, written) in writes.iter().zip(&results) {
        write.report(written, reporter);
    }
    // The keys of another attempt's rows are unknown.
    if results.iter().any(|it| it.discarded) {
        return Ok(());
    }
    for (name, destination) in assignment.outputs.iter().filter(|it| it.1.reports_keys) {
        if let Some(hashes) = keys::hashes(&left[name], &destination.options.merge_key) {
            reporter.keys(name, &hashes);
        }
    }
    Ok(())
}

async fn send(assignment: &Assignment, writes: &[Write<'_>]) -> Result<Vec<Written>, Failure> {
    let (status, reply) = upload_with_retries(assignment, writes).await;
    if status.is_success() {
        return Ok(reply.writes);
    }
    let message = format!("the outputs could not be committed: {}", reply.message);
    Err(if reply.kind == "invalid_input" || reply.snapshot_id.is_some() {
        Failure { is_before_commit: true, ..Failure::fatal(message) }
    } else if matches!(status.as_u16(), 429 | 502 | 503) {
        Failure::outage(message)
    } else {
        Failure::retryable(message)
    })
}

/// Outputs that share a table have the same options.
fn by_table<'a>(assignment: &'a Assignment, left: &BTreeMap<String, Left>) -> Vec<Write<'a>> {
    let mut writes: Vec<Write<'a>> = Vec::new();
    for (name, destination) in &assignment.outputs {
        let index = writes.iter().position(|write| write.shown_table == destination.table);
        let index = index.unwrap_or(writes.len());
        if index == writes.len() {
            writes.push(Write {
                outputs: Vec::new(),
                shown_table: &destination.table,
                options: destination.options.clone(),
                files: Vec::new(),
                idempotency_keys: Vec::new(),
                position: destination.position.as_ref(),
            });
        }
        let write = &mut writes[index];
        write.outputs.push(name);
        write.files.extend(left[name].parts.values().cloned());
        write.idempotency_keys.extend(destination.idempotency_key.as_deref());
        if left[name].clears {
            (write.options.replace, write.options.interval) = (true, None);
        }
    }
    writes
}

impl Write<'_> {
    fn changes_nothing(&self) -> bool {
        self.files.is_empty() && !self.options.replace && self.options.interval.is_none()
    }

    fn report(&self, written: &Written, reporter: &mut Reporter) {
        let (name, table) = (self.outputs.join(", "), self.shown_table);
        if written.discarded {
            let message = format!(
                "output {name}: an earlier attempt committed all outputs, with other rows for \
                 {table}; that commit stays, and these rows are discarded"
            );
            reporter.entry(Kind::Warning, &message);
        } else if let Some(snapshot) = &written.snapshot_id {
            let when = if written.replayed { ", by an earlier attempt" } else { "" };
            let rows =
                if written.rows == 1 { "1 row".into() } else { format!("{} rows", written.rows) };
            let message = format!("output {name}: {rows} to {table} in snapshot {snapshot}{when}");
            reporter.entry(Kind::Commit, &message);
        }
    }
}

async fn upload_with_retries(assignment: &Assignment, writes: &[Write<'_>]) -> (StatusCode, Reply) {
    let mut uploads = 0;
    loop {
        let (status, reply) = upload(assignment, writes).await.unwrap_or_else(|error| {
            let message = format!("nilas-query did not respond ({error}); check platform.query");
            (StatusCode::SERVICE_UNAVAILABLE, Reply { message, ..Reply::default() })
        });
        uploads += 1;
        let is_transient = status.is_server_error()
            || status == StatusCode::TOO_MANY_REQUESTS
            || (status == StatusCode::CONFLICT && reply.snapshot_id.is_none());
        if !is_transient || uploads == UPLOADS_MAX {
            return (status, reply);
        }
        tokio::time::sleep(doubled(FIRST_DELAY, uploads - 1, Duration::MAX)).await;
    }
}

/// Streams the files, which may be larger than the sandbox's memory.
async fn upload(
    assignment: &Assignment,
    writes: &[Write<'_>],
) -> Result<(StatusCode, Reply), axum::BoxError> {
    let line = format!("{}\n", json!({ "writes": writes })).into_bytes();
    let files: Vec<OutputFile> = writes.iter().flat_map(|write| write.files.clone()).collect();
    let bytes = line.len() as u64 + files.iter().map(|file| file.bytes).sum::<u64>();
    let mut request = Request::post(&assignment.transaction_url)
        .header(AUTHORIZATION, format!("Bearer {}", assignment.token))
        .header(CONTENT_LENGTH, bytes);
    if let Some(key) = &assignment.transaction_key {
        request = request.header("idempotency-key", key);
    }
    let contents = stream::iter(files).map(|file| chunks(&file)).try_flatten();
    let request = request.body(Body::from_stream(stream::iter([Ok(line)]).chain(contents)))?;
    let (mut parts, body) = request.into_parts();
    let endpoint = Endpoint::take_from(&mut parts)?;
    let connector = Connector::new(None)?.without_proxy();
    let request = Request::from_parts(parts, body);
    let response = connector.fetch(&endpoint, request, RESPONSE_BYTES_MAX, None).await?;
    Ok((response.status(), serde_json::from_slice(response.body())?))
}

fn chunks(file: &OutputFile) -> io::Result<impl Stream<Item = io::Result<Vec<u8>>> + use<>> {
    let mut source = File::open(&file.path)?.take(file.bytes);
    Ok(stream::iter(std::iter::from_fn(move || {
        let mut chunk = Vec::new();
        let length = source.by_ref().take(CHUNK_BYTES).read_to_end(&mut chunk);
        length.map(|length| (length > 0).then_some(chunk)).transpose()
    })))
}
