//! The cluster routes, readiness and metrics of a member that has no peers.

use std::sync::atomic::AtomicU64;

use nilas_cache::cluster::{Cluster, ClusterSettings, EVENTS_KEPT_MAX, MemberStatus};
use nilas_cache::metrics::{PeerCount, PeerOutcome, PeerRefusal, ShardCounters};
use serde_json::{Value, json};

use super::*;

const DRAIN: &str = "/admin/cluster/drain";

fn cluster() -> Cluster {
    let settings = ClusterSettings {
        name: "a".to_owned(),
        advertise: "127.0.0.1:9002".parse().expect("an address"),
        weight: 1,
        peer_timeout: Duration::from_millis(500),
        request_timeout: Duration::from_secs(30),
        warm_window: Duration::from_secs(600),
        events_kept_max: EVENTS_KEPT_MAX,
    };
    Cluster::new(settings, [0; 16], Clock::system(), None, 1)
}

impl Server {
    fn show_member(&self) -> (Cluster, ShardCounters) {
        let (cluster, (metrics, mut writers)) = (cluster(), Metrics::new(1));
        let view = ClusterView::new(cluster.clone(), Arc::new(AtomicU64::new(3)));
        let node = self.view(metrics, Ok(String::new()), PurgePort::pair().0);
        self.state.show_view(NodeView { cluster: Some(view), ..node });
        self.lifecycle.advance(Phase::Ready);
        (cluster, writers.remove(0))
    }

    async fn get_json(&self, path: &str) -> (u16, Value) {
        let (status, body) = self.get(path, "").await;
        (status, serde_json::from_str(&body).expect("it is JSON"))
    }

    async fn drain(&self, headers: &str, body: &str) -> (u16, Value) {
        let headers = format!("{headers}content-length: {}\r\n", body.len());
        let (status, body) = self.ask("POST", DRAIN, &headers, body).await;
        (status, serde_json::from_str(&body).unwrap_or(body.into()))
    }
}

#[tokio::test]
async fn a_single_node_has_no_cluster_routes_or_metrics() {
    let server = serve(&[]).await;
    assert_eq!(server.get("/admin/cluster", "").await.0, 503);
    server.show(Ok(String::new()));
    for (status, page) in [
        server.get_json("/admin/cluster").await,
        server.get_json("/admin/cluster/locate?bucket=b&key=k").await,
        server.drain(JSON, "{}").await,
    ] {
        assert!(status == 404 && page["error"].to_string().contains("cluster.listen"), "{page}");
    }
    let (_, metrics) = server.get("/metrics", "").await;
    assert!(!metrics.contains("nilas_cluster_") && !metrics.contains("nilas_peer_"), "{metrics}");
    assert_eq!(server.get_json("/admin/live").await.1.get("cluster"), None);
}

#[tokio::test]
async fn a_member_reports_its_members_and_traffic() {
    let server = serve(&[]).await;
    let (_, shard) = server.show_member();
    shard.peer_request(PeerOutcome::Served, Some(Duration::from_micros(12)));
    shard.peer_request(PeerOutcome::Timeout, None);
    shard.peer_refused(PeerRefusal::Secret);
    shard.replica_bytes(4096);
    (10..).zip(PeerCount::ALL).for_each(|(amount, what)| shard.peer_count(*what, amount));
    let (status, page) = server.get_json("/admin/cluster").await;
    assert_eq!(status, 200);
    for (pointer, expected) in [
        ("/name", json!("a")),
        ("/members/0/state", json!("starting")),
        ("/members/0/is_lagging", json!(false)),
        ("/traffic/requests/timeout", json!(1)),
        ("/traffic/refusals/secret", json!(1)),
        ("/traffic/received_bytes", json!(10)),
        ("/traffic/p50_us", json!(12)),
        ("/traffic/seed_failures", json!(3)),
    ] {
        assert_eq!(page.pointer(pointer), Some(&expected), "{pointer}");
    }
    for path in ["/admin/live", "/admin/stats"] {
        assert_eq!(server.get_json(path).await.1["cluster"], page, "{path}");
    }
    let (_, metrics) = server.get("/metrics", "").await;
    for line in [
        "nilas_cluster_members{state=\"starting\"} 1",
        "nilas_cluster_members{state=\"dead\"} 0",
        "nilas_cluster_caught_up 1",
        "nilas_cluster_lagging_members 0",
        "nilas_cluster_seed_failures_total 3",
        "nilas_peer_requests_total{outcome=\"served\"} 1",
        "nilas_peer_request_seconds_count 1",
        "nilas_peer_refusals_total{reason=\"secret\"} 1",
        "nilas_cluster_replica_bytes 4096",
        "nilas_peer_received_bytes_total 10",
        "nilas_peer_sent_bytes_total 11",
        "nilas_cluster_messages_sent_total{kind=\"gossip\"} 12",
        "nilas_cluster_messages_sent_total{kind=\"invalidation\"} 13",
        "nilas_cluster_unacknowledged_invalidations_total 14",
        "nilas_cluster_gaps_total 15",
    ] {
        assert!(metrics.lines().any(|it| it == line), "{line} is not in {metrics}");
    }
}

#[test]
fn a_live_member_lags_when_it_is_late_or_not_connected() {
    let view = ClusterView::new(cluster(), Arc::default());
    let own = view.cluster.status().members.remove(0);
    for (state, is_connected, lag_ms, expected) in [
        ("active", true, 499, false),
        ("active", true, 500, true),
        ("suspect", false, 0, true),
        ("dead", false, 9000, false),
    ] {
        let member = MemberStatus { is_self: false, state, is_connected, lag_ms, ..own.clone() };
        assert_eq!(view.is_lagging(&member), expected, "{member:?}");
    }
}

#[tokio::test]
async fn locate_needs_a_bucket_and_a_key() {
    let server = serve(&[]).await;
    server.show_member();
    let located = server.get_json("/admin/cluster/locate?bucket=b&key=a%2Fb").await;
    assert_eq!(located, (200, json!({"ranking": []})), "a starting member owns nothing");
    for query in ["", "?bucket=b", "?bucket=b&key=", "?bucket=b/c&key=k", "?bucket=b&key=k&x=1"] {
        let (status, page) = server.get_json(&format!("/admin/cluster/locate{query}")).await;
        assert!(status == 400 && page["error"].to_string().contains("key=KEY"), "{query}: {page}");
    }
}

#[tokio::test]
async fn a_member_is_not_ready_before_it_has_caught_up_or_after_a_drain() {
    let server = serve(&[]).await;
    let (cluster, _) = server.show_member();
    let (status, page) = server.get_json("/readyz").await;
    assert_eq!((status, &page["phase"]), (503, &json!("starting")));
    let (status, first) = server.drain(JSON, "{}").await;
    let expected =
        json!({"name": "a", "was_draining": false, "stops_in_ms": 600_000, "remaining_owners": 0});
    assert_eq!((status, first), (200, expected));
    let (status, page) = server.get_json("/readyz").await;
    assert_eq!((status, &page["phase"]), (503, &json!("draining")));
    assert_eq!(server.get("/healthz", "").await.0, 200);
    let repeated = async {
        loop {
            let (status, page) = server.drain(JSON, "").await;
            assert_eq!((status, &page["was_draining"]), (200, &json!(true)));
            if page["stops_in_ms"] != 600_000 {
                break;
            }
        }
    };
    let repeated = tokio::time::timeout(Duration::from_secs(30), repeated).await;
    repeated.expect("repeating a drain does not postpone the stop");
    cluster.begin_leaving();
    assert_eq!(server.drain(JSON, "{}").await.0, 503);
}

#[tokio::test]
async fn only_a_json_post_with_the_token_drains_and_it_is_audited() {
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join("audit");
    let thread = AuditThread::start(&path, Clock::system()).expect("the folder is writable");
    let mut server = serve(&["--server.admin_token=open"]).await;
    server.audit = thread.log().clone();
    let (cluster, _) = server.show_member();
    let token = "authorization: Bearer open\r\n";
    let headers = format!("{token}{JSON}");
    assert_eq!(server.drain(JSON, "{}").await.0, 401);
    assert_eq!(server.get(DRAIN, token).await.0, 405);
    assert_eq!(server.drain(token, "{}").await.0, 415);
    assert_eq!(server.drain(&headers, r#"{"name":"b"}"#).await.0, 400);
    assert_eq!(cluster.state(), MemberState::Starting);
    assert_eq!(server.drain(&headers, "{}").await.0, 200);
    assert_eq!(cluster.state(), MemberState::Draining);
    drop(thread);
    let text = std::fs::read_to_string(&path).expect("a file");
    let records = text.lines().map(|line| serde_json::from_str::<Value>(line).expect("JSON"));
    let records: Value = records.map(|it| json!([it["operation"], it["outcome"]])).collect();
    let failed = ["Drain", "failed"];
    assert_eq!(records, json!([["AdminPage", "refused"], failed, failed, ["Drain", "done"]]));
}
