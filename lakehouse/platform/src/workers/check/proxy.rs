//! The server that a worker reaches during one step of a check, in place of `nilas-query` and the platform.
//! It sees every commit, whether the harness or the program makes it, and kills the run at the chosen one.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use axum::Router;
use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use http::Method;
use http::header::{CONTENT_LENGTH, EXPECT, TRANSFER_ENCODING};
use http::request::Parts;
use percent_encoding::percent_decode_str;
use serde_json::Value;
use serde_json::value::{RawValue, to_raw_value};
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::patterns::{self, Patterns};
use super::scratch::Scratch;
use super::stand_in::{StandIn, key_of_send};
use super::{Check, Effects, redirect};
use crate::shared::error::{ErrorKind, Result};
use crate::shared::request;
use crate::shared::tables::TableName;
use crate::workers::Workers;

/// Requests are held in memory.
const REQUEST_BYTES_MAX: usize = 64 << 20;

/// The columns that the files for each table had.
pub(super) type Columns = BTreeMap<TableName, BTreeSet<String>>;

/// When to kill the run. Commits are counted from 1.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kill {
    Before(usize),
    After(usize),
    /// Before the second event of one type, or the second send to one queue.
    BetweenSends,
}

pub(super) struct Proxy {
    pub(super) url: String,
    /// The subject of the only credentials that it accepts.
    pub(super) subject: String,
    /// Stops the first attempt.
    pub(super) killed: CancellationToken,
    kill: Option<Kill>,
    inverts_changes: bool,
    workers: Arc<Workers>,
    scratch: Arc<Scratch>,
    seen: Mutex<Seen>,
}

#[derive(Default)]
struct Seen {
    commits: usize,
    columns: Columns,
    stand_in: StandIn,
    patterns: Patterns,
    sends_twice: bool,
}

impl Proxy {
    /// It serves until the returned set is dropped.
    pub(super) async fn start(
        check: &Check,
        kill: Option<Kill>,
    ) -> Result<(Arc<Proxy>, JoinSet<std::io::Result<()>>)> {
        let failed =
            |error| ErrorKind::Internal.error(format!("cannot listen on loopback: {error}"));
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.map_err(failed)?;
        let stand_in = StandIn::new(&check.deployed.record);
        let proxy = Arc::new(Proxy {
            url: format!("http://{}", listener.local_addr().map_err(failed)?),
            subject: format!("check:{}", uuid::Uuid::new_v4()),
            killed: check.stop.child_token(),
            kill,
            inverts_changes: check.inverts_changes,
            workers: Arc::clone(&check.workers),
            scratch: Arc::clone(&check.scratch),
            seen: Mutex::new(Seen { stand_in, ..Seen::default() }),
        });
        let routes = Router::new().fallback(handle).with_state(Arc::clone(&proxy));
        let mut server = JoinSet::new();
        server.spawn(axum::serve(listener, routes).into_future());
        Ok((proxy, server))
    }

    /// Collects the step's effects.
    pub(super) async fn effects(&self) -> Result<Effects> {
        let contents = self.scratch.contents().await?;
        let seen = self.seen();
        let (columns, patterns) = (seen.columns.clone(), seen.patterns.clone());
        Ok(Effects {
            commits: seen.commits,
            sends_twice: seen.sends_twice,
            columns,
            patterns,
            contents,
        })
    }

    fn seen(&self) -> MutexGuard<'_, Seen> {
        self.seen.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// `/v1/query`. The other fields stay as they are written, because parameters are exact numbers.
    async fn statement(&self, request: Parts, body: &[u8]) -> Result<http::Response<Bytes>> {
        let mut fields: BTreeMap<String, Box<RawValue>> = request::parse(body)?;
        let sql: String =
            request::parse(fields.get("sql").map_or("null", |it| it.get()).as_bytes())?;
        let sql = self.redirected(&sql);
        fields.insert("sql".into(), to_raw_value(&sql).expect("a string is JSON"));
        let body = serde_json::to_vec(&fields).expect("the fields are JSON");
        self.forward(request, "/v1/query", body.into(), redirect::is_write(&sql)).await
    }

    /// Also notes what the statement does to the first written table that it names.
    fn redirected(&self, sql: &str) -> String {
        let target = OnceCell::new();
        let sql = redirect::redirect(sql, |name| {
            let catalog = name.catalog.clone();
            let (real, scratch) = self.scratch.find(name)?;
            target.get_or_init(|| real);
            Some(TableName { catalog, ..scratch.clone() }.sql())
        });
        match (target.into_inner(), redirect::verb(&sql).as_str()) {
            (Some(table), "delete" | "truncate") => self.seen().patterns.note_delete(table),
            (Some(table), "insert") => self.seen().patterns.note_insert(table),
            _ => {}
        }
        sql
    }

    /// `/v1/transaction`, in which the harness names the scratch tables itself.
    async fn transaction(&self, request: Parts, body: Bytes) -> Result<http::Response<Bytes>> {
        let line = body.split(|byte| *byte == b'\n').next().unwrap_or_default();
        let asked: Value = request::parse(line)?;
        let response = self.forward(request, "/v1/transaction", body, true).await?;
        let result: Value = serde_json::from_slice(response.body()).unwrap_or_default();
        for (index, write) in asked["writes"].as_array().into_iter().flatten().enumerate() {
            let table =
                write["table"].as_str().and_then(|name| self.scratch.find(name.parse().ok()?));
            let columns = result["writes"][index]["columns"].as_array().filter(|it| !it.is_empty());
            let (Some((real, _)), Some(columns)) = (table, columns) else { continue };
            let mut seen = self.seen();
            let names = columns.iter().filter_map(|it| it.as_str().map(str::to_owned));
            seen.columns.entry(real.clone()).or_default().extend(names);
            seen.patterns.note_insert(real);
            if write["replace"] != true
                && write["interval"].is_null()
                && write["merge_key"][0].is_null()
            {
                seen.patterns.appended.insert(real.clone());
            }
        }
        Ok(response)
    }

    /// `/v1/tables/{name}/delta`.
    async fn changes(&self, request: Parts, name: &str) -> Result<http::Response<Bytes>> {
        let mut response = self.table_route(request, name, Bytes::new()).await?;
        if let Some(inverted) = patterns::inverted(response.body()) {
            let table = percent_decode_str(name).decode_utf8_lossy().parse::<TableName>();
            self.seen().patterns.followed.extend(table);
            if self.inverts_changes {
                response.headers_mut().remove(CONTENT_LENGTH);
                *response.body_mut() = inverted;
            }
        }
        Ok(response)
    }

    /// Any route of the platform.
    async fn platform_route(
        &self,
        request: &Parts,
        segments: &[&str],
        body: Bytes,
    ) -> Result<Response> {
        if key_of_send(request, &body).is_some_and(|key| key.ends_with("/2")) {
            self.seen().sends_twice = true;
            if !self.killed.is_cancelled() {
                self.kill_at(Some(Kill::BetweenSends)).await;
            }
        }
        self.seen().stand_in.respond(request, segments, body)
    }

    /// `/v1/ingest/{name}` and `/v1/tables/{name}/...`.
    async fn table_route(
        &self,
        request: Parts,
        name: &str,
        body: Bytes,
    ) -> Result<http::Response<Bytes>> {
        let mut path = request.uri.path().to_owned();
        let table = percent_decode_str(name).decode_utf8_lossy().parse().ok();
        let Some((real, scratch)) = table.and_then(|table| self.scratch.find(table)) else {
            return self.forward(request, &path, body, false).await;
        };
        path = path.replacen(name, &self.workers.tables.path_segment(scratch), 1);
        let is_commit = request.method == Method::POST;
        self.forward(request, &path, body, is_commit).await.inspect(|response| {
            let result: Value = serde_json::from_slice(response.body()).unwrap_or_default();
            if let Some(columns) = result["columns"].as_array().filter(|_| is_commit) {
                let names = columns.iter().filter_map(|it| it["name"].as_str().map(str::to_owned));
                self.seen().columns.entry(real.clone()).or_default().extend(names);
                self.seen().patterns.note_insert(real);
            }
        })
    }

    async fn forward(
        &self,
        mut request: Parts,
        path: &str,
        body: Bytes,
        is_commit: bool,
    ) -> Result<http::Response<Bytes>> {
        let commit = is_commit.then(|| {
            let mut seen = self.seen();
            seen.commits += 1;
            seen.commits
        });
        self.kill_at(commit.map(Kill::Before)).await;
        let platform = &self.workers.platform;
        let url = format!(
            "{}{path}?{}",
            platform.settings.query,
            request.uri.query().unwrap_or_default()
        );
        request.uri =
            url.parse().map_err(|_| ErrorKind::InvalidInput.error("the URL is invalid"))?;
        for name in [CONTENT_LENGTH, TRANSFER_ENCODING, EXPECT] {
            request.headers.remove(name);
        }
        let failed =
            |error| ErrorKind::Unavailable.error(format!("nilas-query did not respond: {error}"));
        let response =
            platform.transport.clone().send(http::Request::from_parts(request, body.into())).await;
        let (mut head, body) = response.map_err(failed)?.into_parts();
        head.headers.remove(TRANSFER_ENCODING);
        self.kill_at(commit.map(Kill::After)).await;
        Ok(http::Response::from_parts(head, body.bytes().await.map_err(failed)?))
    }

    /// The request of a killed run gets no response. Its handler ends with its connection.
    async fn kill_at(&self, moment: Option<Kill>) {
        if moment.is_some() && moment == self.kill {
            self.killed.cancel();
            std::future::pending::<()>().await;
        }
    }
}

async fn handle(State(proxy): State<Arc<Proxy>>, request: Request) -> Result<Response> {
    let (request, body) = request.into_parts();
    if proxy.workers.platform.authenticate(&request.headers)?.subject() != Some(&proxy.subject) {
        return Err(ErrorKind::Forbidden.error("during a check, send the run's NILAS_TOKEN"));
    }
    let body = request::bytes(body, REQUEST_BYTES_MAX).await?;
    let path = request.uri.path().to_owned();
    let segments: Vec<&str> = path.split('/').skip(1).collect();
    let response = match segments[..] {
        ["v1", "query"] => proxy.statement(request, &body).await?,
        ["v1", "transaction"] => proxy.transaction(request, body).await?,
        ["v1", "tables", name, "delta"] => proxy.changes(request, name).await?,
        ["v1", "ingest" | "tables", name, ..] => proxy.table_route(request, name, body).await?,
        ["v1", "graph", _] => proxy.forward(request, &path, body, false).await?,
        _ => return proxy.platform_route(&request, &segments, body).await,
    };
    Ok(response.into_parts().into_response())
}
