//! What only the shards' client does: receiving into the arena, watching idle connections, spreading connections
//! over addresses, and queueing for the port's limits.

use std::sync::Arc;
use std::time::Duration;

use nilas_shards::Buffer;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};

use super::stand_in::MockS3;
use super::transport::{Via, on_shards};
use super::{keys, patient, settings};
use crate::test_request::{get, put};
use crate::{Endpoint, Origin, OriginAnswer, OriginError, PortLimits, S3Settings};

on_shards! {
    every_framing_is_received_into_buffers_of_any_size
    a_timeout_returns_the_buffers
    a_large_buffer_delays_neither_a_trickle_nor_the_end
    a_connection_takes_a_short_response_after_a_long_one_in_pieces
    bytes_that_no_request_asked_for_close_the_connection
    connections_are_spread_over_the_addresses_that_accept_them
    reads_wait_for_the_ports_limit_and_are_refused_beyond_its_queue
}

/// A limit that no test reaches.
const NEVER: Duration = Duration::from_secs(600);

/// Sends a GET to a server that the test controls, and responds with `first`.
async fn begin(via: Via, first: &str) -> (Arc<dyn Origin>, TcpStream, OriginAnswer) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = format!("http://{}", listener.local_addr().unwrap());
    let relay = via.relay(&S3Settings { endpoint, ..settings(&MockS3::start().await, keys("")) });
    let server = async {
        let (mut stream, _) = listener.accept().await.unwrap();
        let mut request = Vec::new();
        while !request.ends_with(b"\r\n\r\n") {
            assert_ne!(stream.read_buf(&mut request).await.unwrap(), 0);
        }
        stream.write_all(first.as_bytes()).await.unwrap();
        stream
    };
    let (stream, answer) = tokio::join!(server, get("/lake/k").begin(&relay));
    (relay, stream, answer.unwrap())
}

async fn every_framing_is_received_into_buffers_of_any_size(via: Via) {
    let body: String = (0..6000).map(|number| format!("{number:05}")).collect();
    let (start, rest) = body.split_at(7);
    for (first, second) in [
        (format!("content-length: 30000\r\n\r\n{start}"), format!("{rest}surplus")),
        (
            format!("transfer-encoding: chunked\r\n\r\n7\r\n{start}\r"),
            format!("\n{:x}\r\n{rest}\r\n0\r\n\r\n", rest.len()),
        ),
        (format!("\r\n{start}"), rest.to_owned()),
    ] {
        for sizes in [[1, 300], [4096, 4096], [50_000, 1]] {
            let (_relay, mut stream, mut answer) =
                begin(via, &format!("HTTP/1.1 200 OK\r\n{first}")).await;
            let server = async {
                stream.write_all(second.as_bytes()).await.unwrap();
                stream.shutdown().await.unwrap_or_default();
            };
            let reader = async {
                let mut received = Vec::new();
                while answer.body.can_receive_into() {
                    let rooms = sizes.map(Buffer::with_capacity).into();
                    let (rooms, result) = answer.body.receive_into(rooms, NEVER).await.unwrap();
                    result.unwrap();
                    received.extend(rooms.iter().flat_map(Buffer::filled));
                }
                received
            };
            let ((), received): ((), Vec<u8>) = tokio::join!(server, reader);
            assert!(received == body.as_bytes(), "{first:?} into {sizes:?}");
            assert_eq!(answer.body.next().await, None);
        }
    }
}

async fn a_timeout_returns_the_buffers(via: Via) {
    let (_relay, _stream, mut answer) =
        begin(via, "HTTP/1.1 200 OK\r\ncontent-length: 9\r\n\r\nhalf").await;
    let room = || vec![Buffer::with_capacity(9)];
    let (rooms, result) = answer.body.receive_into(room(), NEVER).await.unwrap();
    assert_eq!((rooms[0].filled(), result), (&b"half"[..], Ok(())));
    let limit = Duration::from_millis(10);
    let (rooms, result) = answer.body.receive_into(room(), limit).await.unwrap();
    assert_eq!((rooms.len(), rooms[0].len()), (1, 0));
    assert!(matches!(result, Err(OriginError::TimedOut { waited, .. }) if waited == limit));
}

/// The head of a body that is long enough for its pieces to be collected.
const LONG_HEAD: &str = "HTTP/1.1 200 OK\r\ncontent-length: 200000\r\n\r\n";

/// Sends `piece`, which must arrive although nothing follows it.
async fn pass(stream: &mut TcpStream, answer: &mut OriginAnswer, piece: &[u8]) {
    let server = async {
        for part in piece.chunks(5000) {
            stream.write_all(part).await.unwrap();
            tokio::task::yield_now().await;
        }
    };
    let reader = async {
        let mut received = Vec::new();
        while received.len() < piece.len() {
            let rooms = vec![Buffer::with_capacity(256 << 10)];
            let (rooms, result) = answer.body.receive_into(rooms, NEVER).await.unwrap();
            result.unwrap();
            received.extend_from_slice(rooms[0].filled());
        }
        assert!(received == piece);
    };
    tokio::join!(server, reader);
}

async fn a_large_buffer_delays_neither_a_trickle_nor_the_end(via: Via) {
    let (_relay, mut stream, mut answer) = begin(via, LONG_HEAD).await;
    for length in [1, 30_000, 2, 7000] {
        let piece: Vec<u8> = (0..length).map(|at| (at % 251) as u8).collect();
        pass(&mut stream, &mut answer, &piece).await;
    }
    stream.write_all(b"!").await.unwrap();
    stream.shutdown().await.unwrap();
    let room = || vec![Buffer::with_capacity(256 << 10)];
    let (rooms, result) = answer.body.receive_into(room(), NEVER).await.unwrap();
    assert_eq!((rooms[0].filled(), result), (&b"!"[..], Ok(())));
    let (_, result) = answer.body.receive_into(room(), NEVER).await.unwrap();
    assert!(matches!(result, Err(OriginError::Broken { .. })), "{result:?}");
}

async fn a_connection_takes_a_short_response_after_a_long_one_in_pieces(via: Via) {
    let (relay, mut stream, mut answer) = begin(via, LONG_HEAD).await;
    for length in [10, 199_990] {
        pass(&mut stream, &mut answer, &vec![7; length]).await;
    }
    let server = async {
        assert_ne!(stream.read(&mut [0; 1]).await.unwrap(), 0);
        stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok").await.unwrap();
    };
    let ((), answer) = tokio::join!(server, get("/lake/k").expect(&relay, 200));
    assert_eq!(answer.body.len(), 2);
}

async fn bytes_that_no_request_asked_for_close_the_connection(via: Via) {
    let response = "HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok";
    for (first, later) in [(response.repeat(2), ""), (response.to_owned(), response)] {
        let (relay, mut stream, answer) = begin(via, &first).await;
        assert_eq!(answer.body.collect(2).await.unwrap(), b"ok");
        if !later.is_empty() {
            stream.write_all(later.as_bytes()).await.unwrap();
            assert_eq!(stream.read(&mut [0; 1]).await.unwrap_or(0), 0);
        }
        // The listener is gone, so only the surplus could have been taken for a response.
        let error = get("/lake/k").fetch_whole(&relay).await.unwrap_err();
        assert!(matches!(error, OriginError::Unreachable { .. }), "{error}");
    }
}

async fn connections_are_spread_over_the_addresses_that_accept_them(via: Via) {
    let servers = [MockS3::start().await, MockS3::start().await];
    for server in &servers {
        put("/lake/k", vec![7; 100_000]).expect(server.directory(), 200).await;
    }
    let refusing = TcpSocket::new_v4().unwrap();
    refusing.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let endpoint = "http://localhost".to_owned();
    let addresses = vec![servers[0].address, refusing.local_addr().unwrap(), servers[1].address];
    let parsed = Endpoint::parse(&endpoint).unwrap();
    let relay = patient(&S3Settings { endpoint, ..settings(&servers[0], keys("origin-secret")) });
    relay.pool.connector.resolver.insert(&parsed, addresses);
    let relay = via.of(relay);
    // An unread body keeps its connection, so each request opens another.
    let mut answers = Vec::new();
    for _ in 0..6 {
        answers.push(get("/lake/k").begin(&relay).await.unwrap());
    }
    assert!(answers.iter().all(|answer| answer.status == 200));
    assert!(servers.iter().all(|server| !server.heads().is_empty()));
}

async fn reads_wait_for_the_ports_limit_and_are_refused_beyond_its_queue(via: Via) {
    let server = MockS3::start().await;
    put("/lake/k", vec![7; 100_000]).expect(server.directory(), 200).await;
    let limits = PortLimits { queue_max: 1, in_flight_max: 1, ..PortLimits::default() };
    let relay = via.limited(patient(&settings(&server, keys("origin-secret"))), limits);
    let first = get("/lake/k").begin(&relay).await.unwrap();
    let third = async {
        assert_eq!(get("/lake/k").fetch_whole(&relay).await.unwrap_err(), OriginError::Busy);
        assert_eq!(server.heads().len(), 1, "the second waits for the first one's body");
        drop(first);
    };
    let (second, ()) = tokio::join!(biased; get("/lake/k").expect(&relay, 200), third);
    assert_eq!(second.body.len(), 100_000);
}
