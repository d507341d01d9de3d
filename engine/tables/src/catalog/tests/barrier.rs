//! The proxy's commit barrier, between a real connection and a scripted catalog.

use nilas_catalog_client::Locations;
use nilas_origin::Routes;
use nilas_service::access::SessionIssuer;
use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::oneshot;

use super::*;

const TABLE: &str = "/v1/namespaces/db/tables/t";

/// A call of the barrier: its location, and where to send its result.
type Waiting = (Option<(String, String)>, oneshot::Sender<Result<(), String>>);

struct Proxied {
    stub: Stub,
    proxy: ProxyServer,
    barriers: mpsc::UnboundedReceiver<Waiting>,
    _watch: Watch,
}

impl Proxied {
    async fn start() -> Proxied {
        let stub = Stub::start(|_| Reply::json(json!({}))).await;
        let listen = "127.0.0.1:0".parse().unwrap();
        let proxy = ProxySettings {
            listen,
            is_plain: false,
            ttl: NEVER,
            memory_bytes: 32 << 20,
            s3_endpoint: None,
        };
        let watch = watch(CatalogSettings { proxy: Some(proxy), ..settings(&stub) });
        let (calls, barriers) = mpsc::unbounded_channel();
        let barrier: CommitBarrier = Arc::new(move |location| {
            let (sender, result) = oneshot::channel();
            calls.send((location, sender)).unwrap();
            Box::pin(async move { result.await.unwrap() })
        });
        let context = ProxyContext {
            routes: Routes::new(&[]),
            catalogs: watch.catalogs.clone(),
            issuer: SessionIssuer::new(None).unwrap(),
            places: Locations { buckets: vec![Glob::new("lake")], directory: None },
            clock: Clock::system(),
            authorisation_ttl: NEVER,
            barrier: Some(barrier),
            file_barrier: None,
            listeners: Default::default(),
            tls: None,
        };
        let proxy = watch.catalogs.start_proxies(&context).unwrap().remove(0);
        Proxied { stub, proxy, barriers, _watch: watch }
    }

    /// Sends a request in the background. The task returns the response's status and body.
    fn send(&self, method: &str, path: &str, body: &str) -> tokio::task::JoinHandle<(u16, Value)> {
        let (address, length) = (self.proxy.address, body.len());
        let headers = format!("host: x\r\nconnection: close\r\ncontent-length: {length}");
        let request = format!("{method} {path} HTTP/1.1\r\n{headers}\r\n\r\n{body}");
        tokio::spawn(async move {
            let (mut stream, mut text) =
                (TcpStream::connect(address).await.unwrap(), String::new());
            stream.write_all(request.as_bytes()).await.unwrap();
            let read = tokio::time::timeout(TIMEOUT, stream.read_to_string(&mut text)).await;
            read.expect("the proxy responds").unwrap();
            let (head, body) = text.split_once("\r\n\r\n").unwrap();
            (head.split(' ').nth(1).unwrap().parse().unwrap(), serde_json::from_str(body).unwrap())
        })
    }

    async fn barrier(&mut self) -> Waiting {
        let called = tokio::time::timeout(TIMEOUT, self.barriers.recv()).await;
        called.expect("the barrier is called").unwrap()
    }

    fn forwarded_posts(&self) -> usize {
        self.stub.requests().iter().filter(|request| request.method == "POST").count()
    }
}

fn append(manifest_list: &str) -> Value {
    let snapshot = json!({"action": "add-snapshot", "snapshot": {"manifest-list": manifest_list}});
    json!({"updates": [snapshot, {"action": "set-snapshot-ref", "ref-name": "main"}]})
}

#[tokio::test]
async fn a_commit_is_forwarded_only_after_the_barrier_for_its_location() {
    let mut proxied = Proxied::start().await;
    let [t, u] =
        ["t", "u"].map(|name| append(&format!("s3://lake/db/{name}/metadata/snap-1.avro")));
    let mut moved = t.clone();
    moved["updates"][1] = json!({"action": "set-location", "location": "s3://lake/db/u"});
    let register = json!({"metadata-location": "s3a://lake/db/t/metadata/1.metadata.json"});
    let cases = [
        (TABLE, t.clone(), Some("db/t/")),
        ("/v1/namespaces/db/tables", json!({"location": "s3://lake/db/t/"}), Some("db/t/")),
        ("/v1/namespaces/db/register", register, Some("db/t/")),
        ("/v1/transactions/commit", json!({"table-changes": [u]}), Some("db/u/")),
        ("/v1/transactions/commit", json!({"table-changes": [t, u]}), None),
        ("/v1/namespaces/db/tables", json!({"name": "t", "location": null}), None),
        (TABLE, moved, None),
        (TABLE, append("s3://lake/manifests/snap-1.avro"), None),
        (TABLE, append("s3://elsewhere/db/t/metadata/snap-1.avro"), None),
        (TABLE, json!({"updates": 1}), None),
        ("/v1/namespaces/db/tables/t/", json!({}), None),
    ];
    for (earlier, (path, body, prefix)) in cases.into_iter().enumerate() {
        let response = proxied.send("POST", path, &body.to_string());
        let (location, result) = proxied.barrier().await;
        assert_eq!(location, prefix.map(|it| ("lake".to_owned(), it.to_owned())), "{body}");
        // Reads pass a waiting commit.
        assert_eq!(proxied.send("GET", TABLE, "").await.unwrap().0, 200);
        assert_eq!(proxied.forwarded_posts(), earlier);
        result.send(Ok(())).unwrap();
        assert_eq!((response.await.unwrap().0, proxied.forwarded_posts()), (200, earlier + 1));
    }
}

#[tokio::test]
async fn a_failed_barrier_is_a_conflict_and_the_catalog_sees_no_commit() {
    let mut proxied = Proxied::start().await;
    let response = proxied.send("POST", TABLE, "{}");
    proxied.barrier().await.1.send(Err("private/key is stuck".to_owned())).unwrap();
    let (status, body) = response.await.unwrap();
    assert_eq!((status, proxied.forwarded_posts()), (409, 0));
    assert_eq!(body["error"]["code"], 409);
    assert_eq!(body["error"]["type"], "CommitFailedException");
    let message = body["error"]["message"].as_str().unwrap();
    assert!(message.contains("nilas write-back status") && !message.contains("private"), "{body}");
}

#[tokio::test]
async fn requests_that_add_no_files_skip_the_barrier() {
    let mut proxied = Proxied::start().await;
    for (method, path) in [
        ("DELETE", TABLE),
        ("POST", "/v1/tables/rename"),
        ("POST", "/v1/views/rename"),
        ("POST", "/v1/namespaces"),
        ("POST", "/v1/oauth/tokens"),
        ("POST", "/v1/namespaces/db/tables/t/metrics"),
        ("POST", "/v1/namespaces/db/tables/t/plan"),
    ] {
        assert_eq!(proxied.send(method, path, "{}").await.unwrap().0, 200, "{path}");
    }
    assert!(proxied.barriers.try_recv().is_err());
}
