//! An HTTP server on simulated sockets in front of a simulated origin, so that the shards' own S3 client runs in the
//! simulator. It passes each read to the origin's queue and puts the outcome on the wire (`response`). On its own it
//! does only what a healthy server may do, such as closing idle connections; faults come from the origin.
//! `engine/server/tests/simulated` includes this module too.

#[path = "front/response.rs"]
mod response;

use std::cell::RefCell;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use http::{HeaderName, HeaderValue, Method};
use nilas_base::{Clock, Rng};
use nilas_net::head::{BodyLength, Parsed, RequestHead, parse_head};
use nilas_net::hop;
use nilas_net::percent::{Plus, decode};
use nilas_origin::{
    Addressing, CredentialSource, OriginPort, OriginRequest, OriginSettings, RequestBody,
    S3Settings, Signer, SigningKey, VendedKeys, build_one,
};
use nilas_shards::{Listener, Reactor, Socket};
use tokio::sync::Notify;

/// The address of every front. Each has its own port.
pub(crate) const FRONT_IP: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 168, 0, 2));
const NODE_ACCESS_KEY: &str = "AKORIGIN";
/// The longest that a front refuses connections after its origin was unreachable.
const REFUSAL_US_MAX: u64 = 20_000;
/// The longest idle timeout, if a connection has one. It is close to the pauses between a client's requests.
const IDLE_US_MAX: u64 = 100_000;
/// What some servers send before they close an idle connection.
const IDLE_NOTICE: &[u8] =
    b"HTTP/1.1 408 Request Timeout\r\nConnection: close\r\nContent-Length: 0\r\n\r\n";

struct Front {
    reactor: Reactor,
    origin: OriginPort,
    rng: RefCell<Rng>,
    /// One in so many times it takes a liberty that HTTP allows.
    quirk_one_in: u64,
    unreachable: Notify,
}

/// Starts a front on `reactor`, and returns a port whose reads reach the queue of `origin` through it.
/// `clock` is the node's.
pub(crate) fn start(reactor: &Reactor, origin: OriginPort, clock: &Clock, seed: u64) -> OriginPort {
    let listener = reactor.listen(SocketAddr::new(FRONT_IP, 0)).expect("a simulated port is free");
    let address = listener.local_address().expect("a listener has an address");
    let mut rng = Rng::from_seed(seed ^ u64::from_be_bytes(*b"quirks  "));
    let front = Front {
        reactor: reactor.clone(),
        origin: origin.clone(),
        quirk_one_in: [3, 10, 100][rng.below(3) as usize],
        rng: RefCell::new(rng),
        unreachable: Notify::new(),
    };
    reactor.spawn(Rc::new(front).accept(listener, address));
    let settings = OriginSettings::S3(S3Settings {
        endpoint: format!("http://{address}"),
        region: "us-east-1".to_owned(),
        addressing: Addressing::Path,
        credentials: CredentialSource::Keys {
            access_key: NODE_ACCESS_KEY.to_owned(),
            secret_key: "origin-secret".to_owned(),
            session_token: None,
        },
        ca_bundle: None,
        write_timeout: Duration::from_secs(300),
    });
    let s3 = build_one(&settings, clock, &VendedKeys::default()).expect("the settings are valid");
    origin.with_shard_reads(s3)
}

impl Front {
    async fn accept(self: Rc<Self>, mut listener: Listener, address: SocketAddr) {
        loop {
            // Every `select!` here is biased, so that a seed repeats.
            tokio::select! {
                biased;
                socket = listener.accept() => {
                    let socket = socket.expect("a simulated accept does not fail");
                    self.reactor.spawn(Rc::clone(&self).serve(socket));
                }
                () = self.unreachable.notified() => {
                    drop(listener);
                    self.reactor.sleep(Duration::from_micros(self.below(REFUSAL_US_MAX))).await;
                    listener = self.reactor.listen(address).expect("a simulated port is free");
                }
            }
        }
    }

    /// Serves one connection until either side ends it.
    async fn serve(self: Rc<Self>, socket: Socket) {
        let mut next = receive_request(&socket).await;
        while let Some(request) = next {
            let keeps_alive = tokio::select! {
                biased;
                outcome = self.respond(&socket, request) => outcome.is_ok(),
                () = closed(&socket) => false,
            };
            next = if keeps_alive { self.next_request(&socket).await } else { None };
        }
    }

    /// The next request on an idle connection. The server may close it first, or just as the request arrives.
    async fn next_request(&self, socket: &Socket) -> Option<OriginRequest> {
        if !self.has_quirk() {
            return receive_request(socket).await;
        }
        let idle_time = Duration::from_micros(self.below(IDLE_US_MAX));
        let request = self.reactor.timeout(idle_time, receive_request(socket)).await;
        let _ = match self.below(3) {
            0 => self.send(socket, IDLE_NOTICE.to_vec()).await,
            // Only a request shows that the node has read the last response, whose rest a reset would discard.
            1 if request.is_ok() => socket.abort(),
            _ => Ok(()),
        };
        None
    }

    fn below(&self, bound: u64) -> u64 {
        self.rng.borrow_mut().below(bound)
    }

    fn has_quirk(&self) -> bool {
        self.below(self.quirk_one_in) == 0
    }
}

/// Completes when the node closes a connection that owes it a response.
async fn closed(socket: &Socket) {
    let received = socket.receive_head().await;
    assert!(
        !received.is_ok_and(|bytes| !bytes.is_empty()),
        "the node reuses an origin connection before the end of a response"
    );
}

async fn receive_request(socket: &Socket) -> Option<OriginRequest> {
    let mut received = Vec::new();
    loop {
        let bytes = socket.receive_head().await.ok().filter(|bytes| !bytes.is_empty())?;
        received.extend_from_slice(&bytes);
        let parsed = parse_head(&received).expect("the node sends well-formed requests");
        if let Parsed::Whole(head, length) = parsed {
            assert_eq!(length, received.len(), "the node sends one request at a time");
            return Some(request_of(&head));
        }
    }
}

/// Whose access key a request names. The signature is not verified.
fn signer_of(head: &RequestHead<'_>) -> Signer {
    let proof = head.header("authorization").expect("the node signs its requests");
    let proof = String::from_utf8_lossy(proof);
    let access_key = proof.split(['=', '/']).nth(1).expect("a signature names its key");
    if access_key == NODE_ACCESS_KEY {
        return Signer::Node;
    }
    let access_key = access_key.to_owned();
    Signer::Key(Arc::new(SigningKey { access_key, secret_key: String::new(), session_token: None }))
}

fn request_of(head: &RequestHead<'_>) -> OriginRequest {
    assert!(matches!(head.body(), BodyLength::None | BodyLength::Bytes(0)), "a read has no body");
    let path = &head.path_raw()[1..];
    let (bucket, key_raw) = path.split_once('/').unwrap_or((path, ""));
    let mut key = Vec::new();
    decode(key_raw.as_bytes(), Plus::Literal, &mut key).expect("the node encodes its paths");
    let key = String::from_utf8(key).expect("keys are UTF-8");
    let headers = head.headers().filter(|(name, _)| !hop::is_client_auth(name));
    let headers = headers.map(|(name, value)| {
        let name = HeaderName::from_bytes(name.as_bytes()).expect("a parsed name is valid");
        (name, HeaderValue::from_bytes(value).expect("a parsed value is valid"))
    });
    OriginRequest {
        method: Method::from_bytes(head.method().name().as_bytes()).expect("a method is a token"),
        bucket: bucket.to_owned(),
        key: Some(key).filter(|key| !key.is_empty()),
        path_raw: head.path_raw().to_owned(),
        query_raw: head.query_raw().to_owned(),
        signer: signer_of(head),
        headers: headers.collect(),
        body: RequestBody::Empty,
    }
}
