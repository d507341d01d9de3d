//! A client on a simulated reactor: signs, sends one request, reads its answer.

use std::net::SocketAddr;

use bytes::{Bytes, BytesMut};
use nilas_net::sigv4::{PayloadHash, SigningIdentity, ToSign, sign};
use nilas_net::tls::{RECORD_BYTES_MAX, Session};
use nilas_shards::{Reactor, Socket};

/// One connection.
pub(crate) struct SimulatedClient {
    reactor: Reactor,
    socket: Socket,
    host: String,
    keys: (&'static str, &'static str),
    ahead: Vec<u8>,
    tls: Option<Session>,
}

/// One answer.
pub(crate) struct Answer {
    /// Its status.
    pub status: u16,
    /// Its body.
    pub body: Bytes,
}

impl SimulatedClient {
    /// Connects.
    pub(crate) async fn connect(
        reactor: &Reactor,
        address: SocketAddr,
        keys: (&'static str, &'static str),
    ) -> SimulatedClient {
        let socket = reactor.connect(address).await.expect("the node listens");
        let (reactor, host) = (reactor.clone(), address.to_string());
        SimulatedClient { reactor, socket, host, keys, ahead: Vec::new(), tls: None }
    }

    /// Does a handshake, whose last message travels with the first request.
    pub(crate) async fn start_tls(&mut self, session: Session) {
        self.tls = Some(session);
        while self.tls.as_ref().is_some_and(Session::is_handshaking) {
            self.send(b"").await;
            self.receive().await;
        }
    }

    async fn send(&mut self, mut bytes: &[u8]) {
        let mut sent = BytesMut::with_capacity(bytes.len() + RECORD_BYTES_MAX);
        match &mut self.tls {
            Some(session) => session.encrypt(&mut bytes, &mut sent).expect("the session is open"),
            None => sent.extend_from_slice(bytes),
        }
        let mut parts = self.reactor.parts();
        parts.push_bytes(sent.freeze());
        self.socket.send(parts).await.expect("the node reads");
    }

    /// Sends a signed request and reads its answer.
    pub(crate) async fn request(
        &mut self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> Answer {
        let head = self.head(method, path, headers, body.len());
        self.send(&[head.as_bytes(), body].concat()).await;
        self.answer().await
    }

    /// Sends a GET without reading its response.
    pub(crate) async fn start_get(&mut self, path: &str, headers: &[(&str, &str)]) {
        let head = self.head("GET", path, headers, 0);
        self.send(head.as_bytes()).await;
    }

    fn head(
        &self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body_bytes: usize,
    ) -> String {
        let (access_key, secret) = self.keys;
        let identity =
            SigningIdentity { access_key, secret, session_token: None, region: "us-east-1" };
        let plain: Vec<(&str, &[u8])> =
            headers.iter().map(|(name, value)| (*name, value.as_bytes())).collect();
        let (path_raw, query_raw) = path.split_once('?').unwrap_or((path, ""));
        let request = ToSign {
            method,
            host: &self.host,
            path_raw,
            query_raw,
            headers: &plain,
            payload: PayloadHash::Unsigned,
        };
        let now = self.reactor.clock().wall();
        let signed = sign(&identity, &request, now).expect("a valid path");
        let mut head = format!("{method} {path} HTTP/1.1\r\nHost: {}\r\n", self.host);
        for (name, value) in headers {
            head.push_str(&format!("{name}: {value}\r\n"));
        }
        for (name, value) in &signed.headers {
            head.push_str(&format!("{name}: {value}\r\n"));
        }
        head.push_str(&format!("Content-Length: {body_bytes}\r\n\r\n"));
        head
    }

    pub(crate) async fn answer(&mut self) -> Answer {
        let end = loop {
            if let Some(at) = self.ahead.windows(4).position(|bytes| bytes == b"\r\n\r\n") {
                break at + 4;
            }
            self.receive().await;
        };
        let head: Vec<u8> = self.ahead.drain(..end).collect();
        let head = String::from_utf8(head).expect("heads are text").to_ascii_lowercase();
        let status = head.split(' ').nth(1).and_then(|status| status.parse().ok());
        let length = head.split("content-length: ").nth(1).and_then(|rest| rest.split('\r').next());
        let length: usize = length.map_or(0, |length| length.parse().expect("a number"));
        while self.ahead.len() < length {
            self.receive().await;
        }
        let body = Bytes::copy_from_slice(&self.ahead[..length]);
        self.ahead.drain(..length);
        Answer { status: status.expect("a status"), body }
    }

    async fn receive(&mut self) {
        let received = self.socket.receive_head().await.expect("the node answers");
        assert!(!received.is_empty(), "the connection ended within an answer");
        match &mut self.tls {
            Some(session) => session.decrypt(&received, &mut self.ahead).expect("valid records"),
            None => self.ahead.extend_from_slice(&received),
        }
    }
}
