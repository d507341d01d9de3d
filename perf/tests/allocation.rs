//! Warm requests allocate nothing: counted by the allocator, over real sockets, on both real rings.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;

use bytes::BytesMut;
use nilas_net::tls::{RECORD_BYTES_MAX, Session};
use nilas_perf::instructions::case::{CASES, Case};
use nilas_perf::instructions::rig::Rig;
use nilas_perf::tls::TlsPeer;
use nilas_shards::{RingBody, RingOptions, open_ring};

/// Enough for sectors to become hot, so that zero-copy sends are counted too.
const REQUESTS: u64 = 40;

/// More than a ring has receive buffers, and within the usual limit of 1,024 descriptors.
const CONNECTIONS: usize = 400;

#[test]
fn a_warm_request_allocates_nothing() {
    CASES.iter().for_each(|case| check(case, 1));
}

#[test]
fn hundreds_of_warm_requests_at_once_allocate_nothing() {
    for case in ["get-4k", "get-4k-other-shard"].map(named) {
        check(&case, CONNECTIONS);
    }
}

#[test]
fn a_warm_request_over_tls_allocates_nothing() {
    for mut case in ["head", "get-4k", "get-64k", "get-1m", "get-4k-other-shard"].map(named) {
        case.is_tls = true;
        check(&case, 1);
    }
}

fn named(name: &str) -> Case {
    *CASES.iter().find(|case| case.name == name).expect("a known case")
}

fn check(case: &Case, connections: usize) {
    for body in [RingBody::IoUring, RingBody::Epoll] {
        let ring = |_| open_ring(body, RingOptions::default()).expect("the ring is available");
        let rig = Rig::new(case, (0..case.shards).map(ring).collect()).expect("a node");
        let mut clients: Vec<_> = (0..connections).map(|_| Client::connect(&rig, case)).collect();
        let mut requests = || {
            for _ in 0..REQUESTS {
                clients.iter_mut().for_each(|client| client.send(&rig.request));
                clients.iter_mut().for_each(|client| client.receive_response(case));
            }
            clients.iter_mut().map(|it| std::mem::take(&mut it.node_allocations)).sum::<u64>()
        };
        assert!(requests() > 0, "a cold request allocates");
        assert_eq!(requests(), 0, "{} on {body}", case.name);
    }
}

/// A connection that runs the node while it waits for it.
struct Client<'a> {
    rig: &'a Rig,
    stream: TcpStream,
    tls: Option<Session>,
    received: Vec<u8>,
    node_allocations: u64,
}

impl<'a> Client<'a> {
    fn connect(rig: &'a Rig, case: &Case) -> Client<'a> {
        let stream = TcpStream::connect(rig.address.expect("a real socket")).expect("it listens");
        stream.set_nonblocking(true).expect("it is open");
        rig.settle();
        let tls =
            case.is_tls.then(|| TlsPeer::of_node()?.session()).transpose().expect("a session");
        let mut client = Client { rig, stream, tls, received: Vec::new(), node_allocations: 0 };
        while client.tls.as_ref().is_some_and(Session::is_handshaking) {
            client.send(b"");
            client.receive();
        }
        client
    }

    fn send(&mut self, mut plaintext: &[u8]) {
        let mut bytes = BytesMut::with_capacity(RECORD_BYTES_MAX);
        match &mut self.tls {
            Some(session) => session.encrypt(&mut plaintext, &mut bytes).expect("it is open"),
            None => bytes.extend_from_slice(plaintext),
        }
        self.stream.write_all(&bytes).expect("a request fits the socket");
    }

    fn receive(&mut self) {
        self.node_allocations += allocation_counter::measure(|| self.rig.settle()).count_total;
        let mut bytes = Vec::new();
        let end = self.stream.read_to_end(&mut bytes).expect_err("the connection stays open");
        assert_eq!(end.kind(), ErrorKind::WouldBlock);
        match &mut self.tls {
            Some(session) => session.decrypt(&bytes, &mut self.received).expect("valid records"),
            None => self.received.append(&mut bytes),
        }
    }

    fn receive_response(&mut self, case: &Case) {
        self.received.clear();
        while self.received.is_empty() {
            self.receive();
        }
        assert!(self.received.starts_with(b"HTTP/1.1 20"), "{} was refused", case.name);
        let head_end = self.received.windows(4).position(|it| it == b"\r\n\r\n").expect("a head");
        let length = head_end + 4 + case.body_bytes as usize;
        while self.received.len() < length {
            self.receive();
        }
        assert_eq!(self.received.len(), length, "{}", case.name);
    }
}
