//! `GET /v1/feed`: sends the feed over a WebSocket, or as server-sent events.
//! Each follower reads from Postgres at its own pace, so a slow one delays nobody and misses nothing. Any failure ends
//! the connection, and the client continues with `after`.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::State;
use axum::extract::ws::rejection::WebSocketUpgradeRejection;
use axum::extract::ws::{CloseFrame, Message, WebSocket, WebSocketUpgrade, close_code};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Extension, Router};
use futures::{SinkExt, StreamExt, stream};
use http::{HeaderMap, Uri};
use nilas_http::Activity;
use nilas_http::caller::NodeKey;
use nilas_service::access::Mode;
use serde::Deserialize;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Interval, MissedTickBehavior, timeout};

use super::{FOLLOWERS_MAX, RETENTION_DAYS, TOPIC, catalog};
use crate::shared::error::{ErrorKind, Result};
use crate::shared::postgres::{Wakeup, in_time};
use crate::shared::request;
use crate::shared::tables::TableName;
use crate::workers::Workers;

/// Keeps proxies from closing a quiet connection, and lets both sides notice a dead one.
const HEARTBEAT: Duration = Duration::from_secs(15);
const SEND_TIME_MAX: Duration = Duration::from_secs(60);
/// The entries that one statement looks at.
const PAGE_ENTRIES: i64 = 500;
/// A client has nothing to send but control frames.
const INCOMING_BYTES_MAX: usize = 4096;
/// RFC 6455, section 5.5.
const CLOSE_REASON_BYTES_MAX: usize = 123;

pub(crate) fn routes() -> Router<Arc<Workers>> {
    Router::new().route("/v1/feed", get(open))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Parameters {
    table: Option<TableName>,
    after: Option<i64>,
}

async fn open(
    State(workers): State<Arc<Workers>>,
    activity: Option<Extension<Activity>>,
    upgrade: Result<WebSocketUpgrade, WebSocketUpgradeRejection>,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response> {
    let follower = Follower::new(workers, &uri, headers).await?;
    if let Ok(upgrade) = upgrade {
        let upgrade = upgrade
            .read_buffer_size(INCOMING_BYTES_MAX)
            .max_frame_size(INCOMING_BYTES_MAX)
            .max_message_size(INCOMING_BYTES_MAX);
        return Ok(upgrade.on_upgrade(|socket| serve_socket(follower, socket)));
    }
    // The listener closes a connection as idle unless something holds its activity.
    let events = stream::unfold((follower, activity), |(mut follower, activity)| async {
        let text = match follower.next().await.ok()? {
            Item::Entry { seq, json } => format!("id: {seq}\ndata: {json}\n\n"),
            Item::Heartbeat => format!("id: {}\n\n", follower.read_through),
        };
        Some((Ok::<_, Infallible>(text), (follower, activity)))
    });
    let headers = [
        ("content-type", "text/event-stream"),
        ("cache-control", "no-store"),
        ("x-accel-buffering", "no"),
    ];
    Ok((headers, Body::from_stream(events)).into_response())
}

async fn serve_socket(mut follower: Follower, socket: WebSocket) {
    let (mut outgoing, mut incoming) = socket.split();
    let send = async {
        loop {
            let message = match follower.next().await {
                Ok(Item::Entry { json, .. }) => Message::text(json),
                Ok(Item::Heartbeat) => Message::Ping(Default::default()),
                Err(error) => {
                    let is_temporary = error.kind == ErrorKind::Unavailable;
                    let code = if is_temporary { close_code::AGAIN } else { close_code::POLICY };
                    let end = error.message.floor_char_boundary(CLOSE_REASON_BYTES_MAX);
                    Message::Close(Some(CloseFrame { code, reason: error.message[..end].into() }))
                }
            };
            let is_last = matches!(message, Message::Close(_));
            if !matches!(timeout(SEND_TIME_MAX, outgoing.send(message)).await, Ok(Ok(())))
                || is_last
            {
                return;
            }
        }
    };
    // Reading answers the client's pings and its close.
    let receive = async { while let Some(Ok(_)) = incoming.next().await {} };
    tokio::select! {
        () = send => {}
        () = receive => {}
    }
}

enum Item {
    Entry {
        seq: i64,
        json: String,
    },
    /// All entries up to `read_through` have been sent.
    Heartbeat,
}

struct Follower {
    workers: Arc<Workers>,
    /// They are authenticated again and again, so the feed ends when the credentials expire or are removed.
    headers: HeaderMap,
    table: Option<String>,
    read_through: i64,
    has_more: bool,
    unsent: VecDeque<Item>,
    wakeup: Wakeup,
    heartbeat: Interval,
    _place: OwnedSemaphorePermit,
}

impl Follower {
    async fn new(workers: Arc<Workers>, uri: &Uri, headers: HeaderMap) -> Result<Follower> {
        let key = workers.platform.authenticate(&headers)?;
        let Parameters { table, mut after } = request::query(uri)?;
        if let Some(id) = headers.get("last-event-id") {
            let seq = id.to_str().ok().and_then(|id| id.parse().ok());
            after = Some(seq.ok_or_else(|| {
                ErrorKind::InvalidInput.error("Last-Event-ID must be an entry's seq")
            })?);
        }
        let place = Arc::clone(&workers.feed.places).try_acquire_owned().map_err(|_| {
            ErrorKind::QueueFull
                .error(format!("{FOLLOWERS_MAX} feeds are open; close one, or use another process"))
        })?;
        let table = match table {
            Some(name) => Some(watch(&workers, &key, name, after.is_some()).await?),
            None => None,
        };
        let mut heartbeat = tokio::time::interval(HEARTBEAT);
        heartbeat.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut follower = Follower {
            wakeup: workers.database.subscribe(TOPIC),
            workers,
            headers,
            table,
            read_through: 0,
            has_more: false,
            unsent: VecDeque::new(),
            heartbeat,
            _place: place,
        };
        in_time(follower.read(after)).await?;
        Ok(follower)
    }

    async fn next(&mut self) -> Result<Item> {
        loop {
            if let Some(item) = self.unsent.pop_front() {
                return Ok(item);
            }
            tokio::select! {
                biased;
                () = self.workers.shutdown.cancelled() => {
                    return Err(ErrorKind::Unavailable.error("the platform is stopping; connect again"));
                }
                // The first tick comes at once, and tells the client where it has started.
                _ = self.heartbeat.tick() => {
                    self.workers.platform.authenticate(&self.headers)?;
                    return Ok(Item::Heartbeat);
                }
                () = self.wakeup.changed() => {}
                () = std::future::ready(()), if self.has_more => {}
            }
            in_time(self.read(Some(self.read_through))).await?;
        }
    }

    /// Reads the page after a sequence number. 0 is the oldest retained entry's predecessor, and `None` the newest entry.
    async fn read(&mut self, after: Option<i64>) -> Result<()> {
        let select = "
            SELECT expired, last_seq, start, seq, location, entry FROM feed
            CROSS JOIN coalesce((SELECT min(seq) - 1 FROM feed_entries), last_seq) AS expired
            CROSS JOIN coalesce(CASE $1::bigint WHEN 0 THEN expired ELSE $1 END, last_seq) AS start
            LEFT JOIN LATERAL (
                SELECT * FROM feed_entries WHERE seq > start ORDER BY seq LIMIT $2
            ) AS page ON $3::text IS NULL OR table_name = $3
            ORDER BY seq";
        let key = self.workers.platform.authenticate(&self.headers)?;
        let _turn = self.workers.feed.reading.lock().await;
        let rows = self
            .workers
            .database
            .client()
            .await?
            .query(select, &[&after, &PAGE_ENTRIES, &self.table])
            .await?;
        let [expired, last, start]: [i64; 3] =
            ["expired", "last_seq", "start"].map(|name| rows[0].get(name));
        if !(expired..=last).contains(&start) {
            return Err(ErrorKind::Gone.error(format!(
                "the feed keeps {RETENTION_DAYS} days, and can continue after {expired} to {last} \
                 but not after {start}; connect without `after`, and read the tables again"
            )));
        }
        for row in rows {
            if let Some(seq) = row.get("seq")
                && may_read(&self.workers, &key, row.get("location"))
            {
                self.unsent.push_back(Item::Entry { seq, json: row.get("entry") });
            }
        }
        self.read_through = last.min(start + PAGE_ENTRIES);
        self.has_more = self.read_through < last;
        Ok(())
    }
}

fn may_read(workers: &Workers, key: &NodeKey, location: &str) -> bool {
    key.is_unrestricted()
        || (workers.tables.locations().folder(location))
            .is_some_and(|(bucket, folder)| key.allows(&bucket, &folder, Mode::ReadOnly))
}

/// Refuses a table whose feed would stay empty, has any other watched, and returns its complete name.
/// A client that is resuming may still have to learn that its table was dropped.
async fn watch(
    workers: &Workers,
    key: &NodeKey,
    mut name: TableName,
    is_resuming: bool,
) -> Result<String> {
    if name.is_system() {
        return Err(ErrorKind::InvalidInput
            .error("the feed leaves out nilas_sys; read its tables with SQL"));
    }
    let catalog = &*name.catalog.get_or_insert_with(|| workers.tables.default_catalog().to_owned());
    let watcher = workers.feed.watchers.iter().find(|watcher| watcher.settings().name == *catalog);
    let watcher = watcher
        .ok_or_else(|| ErrorKind::NotFound.error(format!("no catalog is named {catalog}")))?;
    let loaded =
        catalog::load_if_changed(watcher.session(), &name.in_catalog(), None, Duration::ZERO)
            .await?;
    match loaded.and_then(|loaded| loaded.metadata) {
        Some(table) if may_read(workers, key, &table.location) => watcher.watch(name.in_catalog()),
        Some(_) => {
            let message =
                format!("these credentials do not cover {name}; a worker needs it in grants.read");
            return Err(ErrorKind::Forbidden.error(message));
        }
        None if is_resuming => {}
        None => return Err(ErrorKind::NotFound.error(format!("the table {name} does not exist"))),
    }
    Ok(name.to_string())
}
