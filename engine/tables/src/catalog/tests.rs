//! Tests watchers against a scripted catalog: the events that they emit, the requests that they
//! send, and how they handle bad responses.

mod barrier;
mod discovery;
mod headers;
mod lending;
mod proofs;
mod quick;

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use nilas_base::{Clock, Glob, Rng};
use nilas_catalog_client::{
    CatalogSettings, OAuth2Settings, ProofSource, ProxySettings, RequestHeaders, SigV4Settings,
};
use nilas_iceberg::catalog::TableName;
use serde_json::json;
use tokio::runtime::Handle;
use tokio::sync::mpsc;

use super::event::TableSeen;
use super::registry::EVENTS_WAITING_MAX;
use super::stub::{ReceivedRequest, Reply, Stub, lake};
use super::*;

/// The timeout for anything that a test expects to happen.
const TIMEOUT: Duration = Duration::from_secs(20);
const POLL: Duration = Duration::from_millis(20);
const NEVER: Duration = Duration::from_secs(3600);

fn settings(stub: &Stub) -> CatalogSettings {
    CatalogSettings {
        name: "lake".to_owned(),
        url: stub.url(),
        warehouse: None,
        prefix: None,
        headers: RequestHeaders::default(),
        include: Vec::new(),
        exclude: Vec::new(),
        poll_interval: POLL,
        listing_interval: NEVER,
        tables_max: 1000,
        requests_in_flight_max: 4,
        request_timeout: Duration::from_secs(5),
        answer_bytes_max: 1 << 20,
        vended_credentials: false,
        proof: ProofSource::None,
        ca_bundle: None,
        hint_secret: None,
        proxy: None,
    }
}

/// A watcher and its events.
struct Watch {
    catalogs: Catalogs,
    events: mpsc::Receiver<CatalogEvent>,
}

fn watch(settings: CatalogSettings) -> Watch {
    let (sender, events) = mpsc::channel(EVENTS_WAITING_MAX);
    let with = (&Clock::system(), Rng::from_seed(5));
    let catalogs = Catalogs::start_telling(&[settings], &Handle::current(), with, sender);
    Watch { catalogs: catalogs.expect("these settings can be used"), events }
}

impl Watch {
    async fn next(&mut self) -> CatalogEvent {
        let next = tokio::time::timeout(TIMEOUT, self.events.recv()).await;
        next.expect("an event comes").expect("the watcher goes on")
    }

    /// Returns the next loaded table, skipping error events.
    async fn seen(&mut self) -> TableSeen {
        loop {
            match self.next().await {
                CatalogEvent::TableSeen(seen) => return *seen,
                CatalogEvent::CatalogTrouble { .. } => {}
                other => panic!("a table was to be seen, not {other:?}"),
            }
        }
    }

    /// Returns the sorted names of the next `count` loaded tables.
    async fn names(&mut self, count: usize) -> Vec<String> {
        let mut names = Vec::new();
        for _ in 0..count {
            names.push(self.seen().await.table.to_string());
        }
        names.sort_unstable();
        names
    }

    async fn trouble(&mut self) -> (Option<TableName>, String) {
        loop {
            if let CatalogEvent::CatalogTrouble { table, cause, .. } = self.next().await {
                return (table, cause);
            }
        }
    }

    fn count(&self, what: CatalogCount) -> u64 {
        self.catalogs.snapshots()[0].count(what)
    }

    /// Waits until a condition holds. Pending events must have been consumed, or the watcher may block.
    async fn until(&mut self, what: &str, holds: impl Fn(&Watch) -> bool) {
        let waited = tokio::time::timeout(TIMEOUT, async {
            while !holds(self) {
                tokio::time::sleep(POLL / 4).await;
            }
        });
        waited.await.unwrap_or_else(|_| panic!("{what}"));
    }
}

fn table(name: &str) -> TableName {
    TableName::from_dotted(name).expect("a full name")
}

/// Starts a stub that responds like `lake`, except where the script returns a response.
async fn lake_but(
    tables: &'static [(&str, &str)],
    script: impl Fn(&ReceivedRequest) -> Option<Reply> + Send + Sync + 'static,
) -> Stub {
    Stub::start(move |request| script(request).unwrap_or_else(|| lake(tables, request))).await
}

const TWO: &[(&str, &str)] = &[("a.one", "s3://lake/one/1"), ("a.b.two", "s3://lake/two/1")];

#[tokio::test]
async fn every_table_is_seen_and_an_unchanged_one_costs_a_304() {
    let stub = lake_but(TWO, |_| None).await;
    let mut watch = watch(settings(&stub));
    assert_eq!(watch.names(2).await, ["a.b.two", "a.one"]);
    watch.until("unchanged answers", |it| it.count(CatalogCount::PollsUnchanged) >= 6).await;
    assert_eq!(watch.count(CatalogCount::TablesSeen), 2);
    assert_eq!(watch.count(CatalogCount::Failures), 0);
    assert_eq!(stub.count("/v1/config"), 1, "one listing");
    let snapshot = watch.catalogs.snapshots().remove(0);
    assert!(snapshot.last_success.is_some() && snapshot.last_error.is_none());
    assert_eq!((snapshot.tables.len(), snapshot.namespaces), (2, 2));
    assert!(watch.events.try_recv().is_err(), "nothing new is nothing told");
    let load = stub.requests().into_iter().find(|it| it.path.ends_with("/one")).expect("loaded");
    assert_eq!(load.query, "snapshots=all");
    assert_eq!(load.header("x-iceberg-access-delegation"), None);
}

#[tokio::test]
async fn new_metadata_is_reported_and_a_new_etag_alone_is_not() {
    let version = Arc::new(AtomicUsize::new(0));
    let shared = Arc::clone(&version);
    let stub = lake_but(TWO, move |request| {
        let version = shared.load(Ordering::SeqCst);
        let location = if version < 50 { "s3://lake/1" } else { "s3://lake/%2F#2" };
        request.path.ends_with("/one").then(|| {
            shared.fetch_add(1, Ordering::SeqCst);
            let metadata = json!({"metadata-location": location, "metadata": {"v": 1.50}});
            Reply::json(metadata).with("etag", &format!("W/\"{version}\""))
        })
    });
    let stub = stub.await;
    let mut watch = watch(CatalogSettings { include: vec![Glob::new("a.one")], ..settings(&stub) });
    let first = watch.seen().await;
    assert_eq!(first.metadata_location.as_deref(), Some("s3://lake/1"));
    let second = watch.seen().await;
    assert_eq!(second.metadata_location.as_deref(), Some("s3://lake/%2F#2"));
    assert_eq!(&second.metadata[..], br#"{"v":1.5}"#);
    assert!(version.load(Ordering::SeqCst) >= 50, "many answers, and one of them new");
}

#[tokio::test]
async fn a_dropped_table_is_reported_and_a_listed_view_is_not() {
    let is_there = Arc::new(AtomicBool::new(true));
    let shared = Arc::clone(&is_there);
    let stub = lake_but(TWO, move |request| {
        // A view among the tables.
        let is_missing = request.path.ends_with("/two") || !shared.load(Ordering::SeqCst);
        let is_load = request.path.ends_with("/two") || request.path.ends_with("/one");
        (is_load && is_missing).then(|| Reply::error(404, "no such table"))
    });
    let stub = stub.await;
    let mut watch = watch(settings(&stub));
    assert_eq!(watch.seen().await.table, table("a.one"));
    is_there.store(false, Ordering::SeqCst);
    match watch.next().await {
        CatalogEvent::TableGone { table: gone, .. } => assert_eq!(gone, table("a.one")),
        other => panic!("it is gone: {other:?}"),
    }
    assert_eq!(watch.count(CatalogCount::Failures), 0);
    assert_eq!(watch.catalogs.snapshots()[0].tables.len(), 0);
}

#[tokio::test]
async fn names_of_any_characters_are_asked_for_as_they_are() {
    let stub = Stub::start(|request| match request.path.as_str() {
        "/x/v1/config" => {
            Reply::json(json!({"overrides": {"prefix": "p/1", "namespace-separator": "%2E"}}))
        }
        "/x/v1/p/1/namespaces" if request.query.contains("parent") => {
            Reply::json(json!({"namespaces": []}))
        }
        "/x/v1/p/1/namespaces" => Reply::json(json!({"namespaces": [["größe", "a b"]]})),
        "/x/v1/p/1/namespaces/gr%C3%B6%C3%9Fe%2Ea%20b/tables" => Reply::json(
            json!({"identifiers": [{"namespace": ["größe", "a b"], "name": "50%/#1?&ü"}]}),
        ),
        "/x/v1/p/1/namespaces/gr%C3%B6%C3%9Fe%2Ea%20b/tables/50%25%2F%231%3F%26%C3%BC" => {
            Reply::json(json!({"metadata-location": "s3a://l/#%2F", "metadata": {}}))
        }
        _ => Reply::error(404, "nobody asks for this"),
    });
    let stub = stub.await;
    let url = format!("{}/x", stub.url());
    let mut watch = watch(CatalogSettings { url, ..settings(&stub) });
    let seen = watch.seen().await;
    assert_eq!(seen.table.name, "50%/#1?&ü");
    assert_eq!(seen.metadata_location.as_deref(), Some("s3a://l/#%2F"));
    let warehouse = stub.requests().remove(0);
    assert_eq!((warehouse.path.as_str(), warehouse.query.as_str()), ("/x/v1/config", ""));
}

#[tokio::test]
async fn unwatched_tables_are_never_requested() {
    let tables: &[(&str, &str)] = &[("sales.a", "1"), ("sales.tmp_b", "2"), ("raw.c", "3")];
    let stub = lake_but(tables, |_| None).await;
    let mut watch = watch(CatalogSettings {
        include: vec![Glob::new("sales.*")],
        exclude: vec![Glob::new("*.tmp_*")],
        ..settings(&stub)
    });
    assert_eq!(watch.seen().await.table, table("sales.a"));
    watch.until("more polls", |it| it.count(CatalogCount::Polls) >= 5).await;
    assert_eq!(stub.count("/v1/namespaces/sales/tables/tmp_b"), 0);
    assert_eq!(stub.count("/v1/namespaces/raw/tables/c"), 0);
}

/// The name of a case, its response, and part of the expected error message.
type BadResponse = (&'static str, fn() -> Reply, &'static str);

#[tokio::test]
async fn bad_responses_for_one_table_are_reported_and_block_no_other() {
    let cases: &[BadResponse] = &[
        (
            "html",
            || Reply { body: b"<html>".to_vec(), ..Reply::json(json!({})) },
            "invalid or truncated JSON",
        ),
        (
            "cut",
            || Reply { cut_after: Some(2), ..Reply::json(json!({"metadata": {}})) },
            "was interrupted",
        ),
        (
            "huge",
            || Reply { body: vec![b' '; 2 << 20], ..Reply::json(json!({})) },
            "is longer than",
        ),
        ("500", || Reply::error(500, "oh"), "StubException: oh"),
        ("403", || Reply::error(403, "no"), "was rejected (403)"),
        ("302", || Reply { status: 302, ..Reply::json(json!({})) }, "is not followed"),
        ("shape", || Reply::json(json!({"metadata": 5})), "not a JSON object"),
        ("slow", || Reply::json(json!({})).later(NEVER), "timed out after 2s"),
    ];
    for (name, reply, told) in cases {
        let stub = lake_but(TWO, move |request| request.path.ends_with("/one").then(reply)).await;
        let request_timeout = if *name == "slow" { Duration::from_secs(2) } else { TIMEOUT };
        let mut watch = watch(CatalogSettings { request_timeout, ..settings(&stub) });
        let mut is_two_seen = false;
        let (of, cause) = loop {
            match watch.next().await {
                CatalogEvent::TableSeen(seen) => {
                    assert_eq!(seen.table, table("a.b.two"));
                    is_two_seen = true;
                }
                CatalogEvent::CatalogTrouble { table, cause, .. } => break (table, cause),
                other => panic!("{name}: {other:?}"),
            }
        };
        assert_eq!(of, Some(table("a.one")), "{name}");
        assert!(cause.contains(told), "{name}: {cause}");
        if !is_two_seen {
            assert_eq!(watch.seen().await.table, table("a.b.two"), "{name}");
        }
        let status = &watch.catalogs.snapshots()[0].tables[&table("a.one")];
        assert!(status.last_error.as_ref().is_some_and(|(_, said)| said.contains(told)), "{name}");
    }
}

#[tokio::test]
async fn an_invalid_or_unreachable_catalog_is_reported() {
    let html = Reply { body: b"<html>".to_vec(), ..Reply::json(json!({})) };
    for (reply, told) in [
        (Reply::error(404, "nothing"), "must not end in /v1"),
        (html.with("content-type", "text/html"), "invalid or truncated JSON"),
        (Reply::error(401, "who?"), "(401)"),
    ] {
        let stub = Stub::start(move |_| reply.clone()).await;
        let (of, cause) = watch(settings(&stub)).trouble().await;
        assert!(of.is_none() && cause.contains(told), "{cause}");
    }
    let stub = Stub::start(|_| Reply::error(500, "never asked")).await;
    let gone = settings(&stub);
    drop(stub);
    tokio::time::sleep(POLL).await;
    let mut watch = watch(gone);
    let (of, cause) = watch.trouble().await;
    assert!(of.is_none() && cause.contains("cannot be reached"), "{cause}");
}

#[tokio::test]
async fn the_watcher_honours_retry_after() {
    let is_busy = Arc::new(AtomicBool::new(true));
    let shared = Arc::clone(&is_busy);
    let stub = lake_but(TWO, move |_| {
        let is_busy = shared.swap(false, Ordering::SeqCst);
        is_busy.then(|| Reply::error(429, "slowly").with("retry-after", "1"))
    });
    let stub = stub.await;
    let clock = Clock::system();
    let began = clock.now();
    let mut watch = watch(settings(&stub));
    let (of, cause) = watch.trouble().await;
    assert!(of.is_none() && cause.contains("throttling requests or unavailable (429)"), "{cause}");
    watch.names(2).await;
    assert!(clock.now().since(began) >= Duration::from_secs(1));
    // Tables are not polled during the pause either.
    is_busy.store(true, Ordering::SeqCst);
    watch.trouble().await;
    let before = stub.requests().len();
    tokio::time::sleep(Duration::from_millis(500)).await;
    let more = stub.requests().len() - before;
    assert!(more <= 4, "{more} questions, and only what was under way may be among them");
}

#[tokio::test]
async fn a_repeated_page_token_is_reported_and_blocks_no_table() {
    let stub = lake_but(TWO, |request| {
        request.path.ends_with("/a/tables").then(|| {
            let identifiers = json!([{"namespace": ["a"], "name": "one"}]);
            Reply::json(json!({"identifiers": identifiers, "next-page-token": "again"}))
        })
    });
    let stub = stub.await;
    let mut watch = watch(settings(&stub));
    let (of, cause) = watch.trouble().await;
    assert!(of.is_none() && cause.contains("same page token twice"), "{cause}");
    assert_eq!(watch.names(2).await, ["a.b.two", "a.one"]);
    assert_eq!(watch.catalogs.snapshots()[0].listing_troubles.len(), 1);
}

#[tokio::test]
async fn a_hint_polls_a_known_or_new_table_immediately() {
    let tables = Arc::new(Mutex::new(vec![("a.one", "s3://lake/1")]));
    let shared = Arc::clone(&tables);
    let script = move |request: &ReceivedRequest| {
        lake(&shared.lock().expect("no test panics in it"), request)
    };
    let stub = Stub::start(script).await;
    let exclude = vec![Glob::new("*.secret")];
    let mut watch = watch(CatalogSettings { poll_interval: NEVER, exclude, ..settings(&stub) });
    assert_eq!(watch.seen().await.metadata_location.as_deref(), Some("s3://lake/1"));
    *tables.lock().expect("no test panics in it") = vec![("a.one", "s3://lake/2"), ("a.new", "3")];
    assert_eq!(watch.catalogs.hint("lake", table("a.one")), Some(HintEnd::Taken));
    assert_eq!(watch.seen().await.metadata_location.as_deref(), Some("s3://lake/2"));
    assert_eq!(watch.catalogs.hint("lake", table("a.new")), Some(HintEnd::Taken));
    assert_eq!(watch.seen().await.table, table("a.new"));
    assert_eq!(watch.catalogs.hint("lake", table("a.secret")), Some(HintEnd::Unwatched));
    assert_eq!(watch.catalogs.hint("other", table("a.one")), None);
    // A table that does not exist is polled once, and leaves no state behind.
    assert_eq!(watch.catalogs.hint("lake", table("a.absent")), Some(HintEnd::Taken));
    watch.until("it is asked for", |_| stub.count("/v1/namespaces/a/tables/absent") == 1).await;
    watch.until("it is dropped", |it| it.catalogs.snapshots()[0].tables.len() == 2).await;
}

#[tokio::test]
async fn tables_beyond_the_limit_are_skipped_and_reported() {
    let tables: &[(&str, &str)] = &[("a.1", "1"), ("a.2", "2"), ("a.3", "3")];
    let stub = lake_but(tables, |_| None).await;
    let mut watch = watch(CatalogSettings { tables_max: 2, ..settings(&stub) });
    let (_, cause) = watch.trouble().await;
    assert!(cause.contains("more than 2 tables"), "{cause}");
    watch.names(2).await;
    assert_eq!(watch.catalogs.snapshots()[0].tables.len(), 2);
}

#[tokio::test]
async fn watching_ends_when_the_last_handle_is_dropped() {
    let stub = lake_but(TWO, |_| None).await;
    let Watch { catalogs, mut events } = watch(settings(&stub));
    drop(catalogs);
    let ended = tokio::time::timeout(TIMEOUT, async { while events.recv().await.is_some() {} });
    ended.await.expect("the watcher lets go of its events");
}
