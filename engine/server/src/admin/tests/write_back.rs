//! The write-back routes, readiness and metrics of a real node whose origin has no objects.
//! Commands that need a policy are tested end to end.

use std::sync::atomic::{AtomicBool, Ordering};

use axum::http::StatusCode;
use nilas_shards::RingBody;
use serde_json::{Value, json};
use tempfile::TempDir;

use super::*;
use crate::admin::metrics::write_back_text;

const COMMANDS: [&str; 5] = ["enable", "flush", "drain", "discard", "accept-loss"];

/// A node with a store, behind an admin port.
struct Fixture {
    server: Server,
    node: Option<Node>,
    is_origin_up: Arc<AtomicBool>,
    directory: TempDir,
}

impl Fixture {
    /// The origin is down at first.
    async fn start(admin_flags: &[&str]) -> Fixture {
        let is_origin_up = Arc::new(AtomicBool::new(false));
        let is_up = Arc::clone(&is_origin_up);
        let origin = axum::Router::new().fallback(move || async move {
            match is_up.load(Ordering::SeqCst) {
                true => (StatusCode::NOT_FOUND, "<Error><Code>NoSuchKey</Code></Error>"),
                false => (StatusCode::FORBIDDEN, "<Error><Code>AccessDenied</Code></Error>"),
            }
        });
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = format!("--origin.endpoint=http://{}", listener.local_addr().unwrap());
        tokio::spawn(axum::serve(listener, origin).into_future());
        let directory = tempfile::tempdir().unwrap();
        let config = config(&[
            "--listen=127.0.0.1:0",
            "--shards=2",
            "--server.pin=false",
            "--cache.data_bytes=16MiB",
            "--cache.metadata_bytes=16MiB",
            "--origin.kind=s3",
            "--origin.credentials=anonymous",
            &endpoint,
            "--buckets.read_only=archive",
            "--write_back.bytes=256MiB",
            "--write_back.layout=lake/layout",
            &format!("--write_back.path={}", directory.path().display()),
            &format!("--log.audit_file={}/audit", directory.path().display()),
        ]);
        let started = tokio::task::spawn_blocking(move || {
            Node::start(&config, RingBody::Epoll, &Default::default())
        });
        let (node, server) = (started.await.unwrap().unwrap(), serve(admin_flags).await);
        server.state.show_view(NodeView::of(&node));
        server.lifecycle.advance(Phase::Ready);
        Fixture { server, node: Some(node), is_origin_up, directory }
    }

    async fn become_ready(&self) {
        self.is_origin_up.store(true, Ordering::SeqCst);
        let ready = async {
            while !self.server.state.is_ready() {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(60), ready).await.expect("it reads the layout");
    }
}

impl Server {
    async fn page(&self, path: &str) -> (u16, Value) {
        let (status, body) = self.get(path, "").await;
        (status, serde_json::from_str(&body).unwrap())
    }

    async fn command(&self, name: &str, headers: &str, body: &str) -> (u16, Value) {
        let headers = format!("{headers}content-length: {}\r\n", body.len());
        let path = format!("/admin/write-back/{name}");
        let (status, body) = self.ask("POST", &path, &headers, body).await;
        (status, serde_json::from_str(&body).unwrap_or(body.into()))
    }
}

#[tokio::test]
async fn a_node_without_a_store_has_no_write_back_routes_or_metrics() {
    let server = serve(&[]).await;
    assert_eq!(server.get("/admin/write-back", "").await.0, 503);
    server.show(Ok(String::new()));
    let mut responses = vec![server.page("/admin/write-back").await];
    for name in COMMANDS {
        responses.push(server.command(name, JSON, "{}").await);
    }
    for (status, page) in responses {
        assert!(status == 404 && page["error"].to_string().contains("write_back.path"), "{page}");
    }
    assert!(!server.get("/metrics", "").await.1.contains("nilas_write_back_"));
    assert_eq!(server.page("/admin/overview").await.1.get("write_back"), Some(&Value::Null));
}

#[tokio::test]
async fn a_node_reports_its_status_but_is_not_ready_until_it_knows_the_layout() {
    let fixture = Fixture::start(&[]).await;
    let server = &fixture.server;
    let (status, page) = server.page("/readyz").await;
    assert_eq!((status, &page["phase"]), (503, &json!("unready")));
    assert!(page["reason"].to_string().contains("layout"), "{page}");
    let (status, page) = server.page("/admin/write-back").await;
    assert!(status == 200 && page["problem"].is_string(), "{status} {page}");
    assert_eq!(server.get("/healthz", "").await.0, 200);
    assert!(server.get("/metrics", "").await.1.contains("\nnilas_ready 0\n"));

    fixture.become_ready().await;
    let (status, page) = server.page("/readyz").await;
    assert_eq!((status, page.get("reason")), (200, None));
    let (_, page) = server.page("/admin/write-back").await;
    assert_eq!((&page["problem"], &page["policies"]), (&Value::Null, &json!([])));
    assert_eq!(page["stores"][0]["state"], "ok");
    let store_bytes = page["stores"][0]["bytes"].as_u64().unwrap();
    assert!((128 << 20..=256 << 20).contains(&store_bytes), "{page}");
    for path in ["/admin/overview", "/admin/stats", "/admin/live"] {
        assert_eq!(server.page(path).await.1["write_back"]["store_bytes"], store_bytes, "{path}");
    }
    let line = format!("\nnilas_write_back_store_bytes {store_bytes}\n");
    assert!(server.get("/metrics", "").await.1.contains(&line));
    let write_back = fixture.node.as_ref().unwrap().write_back().unwrap();
    let released = async {
        while write_back.is_needed().await {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), released).await.expect("nothing needs it");
}

#[tokio::test]
async fn commands_need_a_json_post_with_the_token_and_are_audited() {
    let mut fixture = Fixture::start(&["--server.admin_token=open"]).await;
    fixture.become_ready().await;
    let (server, token) = (&fixture.server, "authorization: Bearer open\r\n");
    let headers = format!("{token}{JSON}");
    assert_eq!(server.get("/admin/write-back", "").await.0, 401);
    for name in COMMANDS {
        assert_eq!(server.command(name, JSON, "{}").await.0, 401);
        assert_eq!(server.get(&format!("/admin/write-back/{name}"), token).await.0, 405);
    }
    assert_eq!(server.command("drain", token, "{}").await.0, 415);
    assert_eq!(server.command("flush", &headers, "{}").await, (200, json!({})));
    for (name, body, cause) in [
        ("enable", r#"{"bucket":"archive","prefix":"p/","tolerate":0}"#, "buckets.read_only"),
        ("discard", r#"{"bucket":"lake","key":"p/k"}"#, "is not stuck"),
        ("accept-loss", r#"{"partition":7}"#, "does not exist"),
    ] {
        let (status, page) = server.command(name, &headers, body).await;
        assert!(status == 400 && page["error"].to_string().contains(cause), "{status} {page}");
    }
    assert!(
        server.get("/metrics", token).await.1.contains("nilas_purges_total{scope=\"key\"} 0\n")
    );
    fixture.node = None;
    let text = std::fs::read_to_string(fixture.directory.path().join("audit")).unwrap();
    let records = text.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    let (refused, commands): (Vec<_>, Vec<_>) = records.partition(|it| it["outcome"] == "refused");
    let fields = ["operation", "outcome", "bucket", "key", "prefix"];
    let commands: Value = commands.iter().map(|it| json!(fields.map(|name| &it[name]))).collect();
    let expected = json!([
        ["DrainWriteBack", "failed", "", "", null],
        ["FlushWriteBack", "done", "", "", null],
        ["EnableWriteBack", "failed", "archive", "", "p/"],
        ["DiscardWrite", "failed", "lake", "p/k", null],
        ["AcceptLoss", "failed", "", "7", null],
    ]);
    assert_eq!((refused.len(), commands), (1 + COMMANDS.len(), expected));
}

#[test]
fn the_sync_histogram_is_cumulative_and_times_are_in_seconds() {
    let mut metrics = nilas_write_back::Metrics::default();
    metrics.sync_latency.counts = [1, 2, 0, 0, 0, 0, 0, 4, 8];
    metrics.sync_latency.sum_us = 2_500_000;
    metrics.backlog.oldest_age_ms = 1250;
    let text = write_back_text(&metrics);
    let values = |name: &str| -> Vec<String> {
        let lines = text.lines().filter(|line| line.starts_with(name));
        lines.map(|line| line.rsplit(' ').next().unwrap().to_owned()).collect()
    };
    assert_eq!(values("nilas_write_back_sync_seconds").join(" "), "1 3 3 3 3 3 3 7 15 2.5 15");
    assert_eq!(values("nilas_write_back_dirty_age_seconds"), ["1.25"]);
}
