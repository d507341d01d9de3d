//! A scripted catalog for tests, which serves real connections and records every request. Its only
//! knowledge of the protocol is the few valid responses in `lake`.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;

#[derive(Clone, Debug)]
pub(super) struct ReceivedRequest {
    pub(super) method: String,
    /// Not percent-decoded.
    pub(super) path: String,
    pub(super) query: String,
    pub(super) headers: Vec<(String, String)>,
    pub(super) body: String,
}

impl ReceivedRequest {
    pub(super) fn header(&self, name: &str) -> Option<&str> {
        let found = self.headers.iter().find(|(known, _)| known == name);
        found.map(|(_, value)| value.as_str())
    }

    pub(super) fn bearer(&self) -> &str {
        self.header("authorization").and_then(|it| it.strip_prefix("Bearer ")).unwrap_or_default()
    }
}

/// A scripted response.
#[derive(Clone, Debug)]
pub(super) struct Reply {
    pub(super) status: u16,
    pub(super) headers: Vec<(&'static str, String)>,
    pub(super) body: Vec<u8>,
    /// Bytes of the body after which the connection ends.
    pub(super) cut_after: Option<usize>,
    pub(super) delay: Duration,
}

impl Reply {
    pub(super) fn json(body: Value) -> Reply {
        let headers = vec![("content-type", "application/json".to_owned())];
        let body = body.to_string().into_bytes();
        Reply { status: 200, headers, body, cut_after: None, delay: Duration::ZERO }
    }

    pub(super) fn error(status: u16, message: &str) -> Reply {
        let error = json!({"message": message, "type": "StubException", "code": status});
        Reply { status, ..Reply::json(json!({"error": error})) }
    }

    pub(super) fn with(mut self, name: &'static str, value: &str) -> Reply {
        self.headers.push((name, value.to_owned()));
        self
    }

    pub(super) fn later(self, delay: Duration) -> Reply {
        Reply { delay, ..self }
    }
}

type Script = Arc<dyn Fn(&ReceivedRequest) -> Reply + Send + Sync>;

/// The server, which stops accepting connections when it is dropped.
pub(super) struct Stub {
    pub(super) address: SocketAddr,
    requests: Arc<Mutex<Vec<ReceivedRequest>>>,
    serving: JoinHandle<()>,
}

impl Drop for Stub {
    fn drop(&mut self) {
        self.serving.abort();
    }
}

impl Stub {
    pub(super) async fn start(
        script: impl Fn(&ReceivedRequest) -> Reply + Send + Sync + 'static,
    ) -> Stub {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("loopback has a free port");
        let address = listener.local_addr().expect("it is bound");
        Stub::serve(listener, address, Arc::new(script))
    }

    fn serve(listener: TcpListener, address: SocketAddr, script: Script) -> Stub {
        let requests: Arc<Mutex<Vec<ReceivedRequest>>> = Arc::default();
        let record = Arc::clone(&requests);
        let serving = tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let (script, record) = (Arc::clone(&script), Arc::clone(&record));
                tokio::spawn(async move {
                    // `None` only means that the connection has ended.
                    let _: Option<()> = serve_connection(stream, script, record).await;
                });
            }
        });
        Stub { address, requests, serving }
    }

    pub(super) fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    /// All requests received so far.
    pub(super) fn requests(&self) -> Vec<ReceivedRequest> {
        self.requests.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// The number of requests whose path starts with `path`.
    pub(super) fn count(&self, path: &str) -> usize {
        self.requests().iter().filter(|request| request.path.starts_with(path)).count()
    }
}

async fn serve_connection(
    mut stream: TcpStream,
    script: Script,
    record: Arc<Mutex<Vec<ReceivedRequest>>>,
) -> Option<()> {
    let mut ahead = Vec::new();
    loop {
        let request = receive(&mut stream, &mut ahead).await?;
        let reply = script(&request);
        record.lock().unwrap_or_else(PoisonError::into_inner).push(request);
        tokio::time::sleep(reply.delay).await;
        let mut head = format!("HTTP/1.1 {} Stub\r\n", reply.status);
        for (name, value) in &reply.headers {
            head.push_str(&format!("{name}: {value}\r\n"));
        }
        if reply.status != 304 {
            head.push_str(&format!("content-length: {}\r\n", reply.body.len()));
        }
        head.push_str("\r\n");
        stream.write_all(head.as_bytes()).await.ok()?;
        let sent = reply.cut_after.unwrap_or(reply.body.len());
        stream.write_all(&reply.body[..sent]).await.ok()?;
        if reply.cut_after.is_some() {
            return None;
        }
    }
}

async fn receive(stream: &mut TcpStream, ahead: &mut Vec<u8>) -> Option<ReceivedRequest> {
    let end = loop {
        if let Some(at) = ahead.windows(4).position(|window| window == b"\r\n\r\n") {
            break at;
        }
        (stream.read_buf(ahead).await.ok()? > 0).then_some(())?;
    };
    let head = String::from_utf8(ahead[..end].to_vec()).ok()?;
    ahead.drain(..end + 4);
    let mut lines = head.split("\r\n");
    let mut first = lines.next()?.split(' ');
    let (method, target) = (first.next()?.to_owned(), first.next()?);
    let headers: Vec<(String, String)> = lines
        .filter_map(|line| line.split_once(": "))
        .map(|(name, value)| (name.to_ascii_lowercase(), value.to_owned()))
        .collect();
    let length = headers.iter().find(|(name, _)| name == "content-length");
    let length: usize = length.map_or(0, |(_, value)| value.parse().unwrap_or(0));
    while ahead.len() < length {
        (stream.read_buf(ahead).await.ok()? > 0).then_some(())?;
    }
    let body = String::from_utf8(ahead.drain(..length).collect()).ok()?;
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    Some(ReceivedRequest { method, path: path.to_owned(), query: query.to_owned(), headers, body })
}

/// Responds like a healthy catalog with these tables, given as pairs of full name and metadata location.
pub(super) fn lake(tables: &[(&str, &str)], request: &ReceivedRequest) -> Reply {
    let names: Vec<(Vec<&str>, &str, &str)> = tables
        .iter()
        .map(|(name, location)| {
            let mut levels: Vec<&str> = name.split('.').collect();
            let name = levels.pop().expect("a full name");
            (levels, name, *location)
        })
        .collect();
    if request.path == "/v1/config" {
        return Reply::json(json!({"defaults": {}, "overrides": {}}));
    }
    if request.path == "/v1/namespaces" {
        let namespaces: Vec<&Vec<&str>> = names.iter().map(|(levels, ..)| levels).collect();
        return Reply::json(json!({"namespaces": namespaces}));
    }
    for (levels, name, location) in &names {
        let namespace = format!("/v1/namespaces/{}/tables", levels.join("%1F"));
        if request.path == namespace {
            let of = names.iter().filter(|(other, ..)| other == levels);
            let identifiers: Vec<Value> =
                of.map(|(levels, name, _)| json!({"namespace": levels, "name": name})).collect();
            return Reply::json(json!({"identifiers": identifiers}));
        }
        if request.path == format!("{namespace}/{name}") {
            let etag = format!("\"{location}\"");
            if request.header("if-none-match") == Some(&etag) {
                return Reply { status: 304, body: Vec::new(), ..Reply::json(json!({})) };
            }
            let body = json!({"metadata-location": location, "metadata": {"location": location}});
            return Reply::json(body).with("etag", &etag);
        }
    }
    Reply::error(404, "nothing of this name")
}
