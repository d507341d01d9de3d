//! Origins that are unreachable, stall, or close the connection early.
//! A read may be retried once, and a write is never sent twice.

use std::sync::Arc;
use std::time::Duration;

use tokio::net::{TcpSocket, TcpStream};

use super::stand_in::Fault;
use super::transport::{Via, on_every_transport};
use super::{SHORT_TIMEOUT, connected, keys, settings};
use crate::test_request::{ask, get, put};
use crate::{BodyFraming, BodyPart, BodyStream, Endpoint, OriginError, PayloadHash, S3Settings};

on_every_transport! {
    a_read_on_a_dead_idle_connection_is_retried_once
    a_reader_that_leaves_at_the_last_byte_leaves_the_connection_to_the_next
    a_cut_body_is_an_error_and_not_an_end
    a_stalled_origin_times_out
    an_origin_that_is_not_there_is_unreachable
    a_silent_address_stops_neither_writes_nor_reads
    a_dropped_body_closes_its_connection
    unread_bodies_hold_back_the_origin
}

async fn a_read_on_a_dead_idle_connection_is_retried_once(via: Via) {
    let stand_in = super::MockS3::start().await;
    let resting = super::patient(&settings(&stand_in, keys("origin-secret")));
    let relay = via.of(Arc::clone(&resting));
    put("/lake/k", "x").expect(stand_in.directory(), 200).await;
    get("/lake/k").expect(&relay, 200).await;
    for method in ["GET", "HEAD"] {
        via.rest(&resting).await;
        stand_in.fail(&[Fault::Close]);
        ask(method, "/lake/k").expect(&relay, 200).await;
    }
    assert_eq!(stand_in.heads().len(), 5, "each was sent twice");
    via.rest(&resting).await;
    stand_in.fail(&[Fault::Close, Fault::Close]);
    let error =
        get("/lake/k").fetch_whole(&relay).await.expect_err("twice in a row is no accident");
    assert!(matches!(error, OriginError::Broken { .. }), "{error}");
}

async fn a_silent_address_stops_neither_writes_nor_reads(via: Via) {
    let stand_in = super::MockS3::start().await;
    // A listener whose queue is full drops further attempts, as a machine does that is switched off.
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let listener = socket.listen(0).unwrap();
    let silent = listener.local_addr().unwrap();
    let _queued = TcpStream::connect(silent).await.unwrap();
    let endpoint = "http://localhost".to_owned();
    let parsed = Endpoint::parse(&endpoint).unwrap();
    let settings = S3Settings { endpoint, ..settings(&stand_in, keys("origin-secret")) };
    // Each relay is new, so its first connection starts with the silent address.
    for request in [put("/lake/k", "x"), get("/lake/k")] {
        let relay = super::patient(&settings);
        relay.pool.connector.resolver.insert(&parsed, vec![silent, stand_in.address]);
        request.expect(&via.of(relay), 200).await;
    }
}

/// The reader is on another thread than the connection.
async fn a_reader_that_leaves_at_the_last_byte_leaves_the_connection_to_the_next(via: Via) {
    let stand_in = super::MockS3::start().await;
    let resting = super::patient(&settings(&stand_in, keys("origin-secret")));
    let relay = via.of(Arc::clone(&resting));
    put("/lake/k", vec![b'x'; 300_000]).expect(stand_in.directory(), 200).await;
    get("/lake/k").expect(&relay, 200).await;
    for _ in 0..200 {
        via.rest(&resting).await;
        let mut response = get("/lake/k").begin(&relay).await.expect("an answer");
        let mut left = 300_000;
        while left > 0 {
            left -= response.body.next().await.expect("bytes").expect("no error").len();
        }
    }
    assert_eq!(stand_in.connections(), 1);
}

#[tokio::test]
async fn a_connection_closed_after_its_response_is_not_reused() {
    let (stand_in, relay) = connected().await;
    for _ in 0..5 {
        stand_in.fail(&[Fault::CloseAfter]);
        put("/lake/k", "x").expect(&relay, 200).await;
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    assert_eq!(stand_in.heads().len(), 5, "no write was sent twice");
}

#[tokio::test]
async fn a_write_is_never_sent_twice() {
    let (stand_in, relay) = connected().await;
    put("/lake/k", "x").expect(&relay, 200).await;
    for method in ["PUT", "DELETE", "POST"] {
        stand_in.fail(&[Fault::Close]);
        let before = stand_in.heads().len();
        let error = ask(method, "/lake/k").fetch_whole(&relay).await.expect_err("no answer came");
        assert!(matches!(error, OriginError::Broken { .. }), "{method}: {error}");
        assert_eq!(stand_in.heads().len(), before + 1, "{method}");
    }
}

async fn a_cut_body_is_an_error_and_not_an_end(via: Via) {
    let (stand_in, relay) = via.connected().await;
    put("/lake/k", vec![7; 400_000]).expect(&relay, 200).await;
    stand_in.fail(&[Fault::CutBody(300_000)]);
    let mut response = get("/lake/k").begin(&relay).await.expect("a head");
    assert_eq!((response.status, response.length), (200, Some(400_000)));
    let mut received = 0;
    let error = loop {
        match response.body.next().await.expect("no end before the error") {
            Ok(bytes) => received += bytes.len(),
            Err(error) => break error,
        }
    };
    assert!(received <= 300_000 && matches!(error, OriginError::Broken { .. }), "{error}");
    assert!(response.body.next().await.is_none(), "nothing follows an error");
    assert_eq!(get("/lake/k").expect(&relay, 200).await.body.len(), 400_000);
}

async fn a_stalled_origin_times_out(via: Via) {
    let (stand_in, relay) = via.impatient().await;
    put("/lake/k", vec![7; 100_000]).expect(stand_in.directory(), 200).await;
    stand_in.fail(&[Fault::Stall]);
    let error = get("/lake/k").fetch_whole(&relay).await.expect_err("no answer came");
    assert!(
        matches!(error, OriginError::TimedOut { waited, .. } if waited == SHORT_TIMEOUT),
        "{error}"
    );
    stand_in.fail(&[Fault::Stall]);
    let error = put("/lake/k", "new").fetch_whole(&relay).await.expect_err("no answer came");
    assert!(matches!(error, OriginError::TimedOut { .. }), "{error}");
    stand_in.fail(&[Fault::StallBody(50_000)]);
    let error = get("/lake/k").fetch_whole(&relay).await.expect_err("half a body came");
    assert!(error.to_string().contains("reading the response body"), "{error}");
}

#[tokio::test]
async fn a_slow_client_causes_no_origin_timeout() {
    let (stand_in, relay) = connected().await;
    let framing = BodyFraming::Plain { payload_sha256: PayloadHash::Unsigned };
    let (sender, stream) = BodyStream::channel(Some(3), framing);
    let mut test_request = ask("PUT", "/lake/k");
    test_request.stream(stream);
    let client = async {
        for byte in [b"a", b"b", b"c"] {
            tokio::time::sleep(SHORT_TIMEOUT + Duration::from_millis(50)).await;
            let part = BodyPart::Data(bytes::Bytes::from_static(byte));
            sender.send(part).await.expect("the relay listens");
        }
        sender.send(BodyPart::End).await.expect("the relay listens");
    };
    let (told, ()) = tokio::join!(test_request.fetch_whole(&relay), client);
    assert_eq!(told.expect("an answer").status, 200);
    assert_eq!(get("/lake/k").expect(stand_in.directory(), 200).await.text(), "abc");
}

#[tokio::test]
async fn an_early_response_is_returned() {
    let (stand_in, relay) = connected().await;
    stand_in.fail(&[Fault::EarlyResponse]);
    let framing = BodyFraming::Plain { payload_sha256: PayloadHash::Unsigned };
    let (sender, stream) = BodyStream::channel(Some(10_000_000), framing);
    // A part is held back until another follows, and the head is not sent before the first byte of
    // the body is ready.
    for _ in 0..2 {
        let part = BodyPart::Data(bytes::Bytes::from_static(b"part"));
        sender.send(part).await.expect("it is read");
    }
    let mut test_request = ask("PUT", "/lake/k");
    test_request.stream(stream);
    let told = test_request.fetch_whole(&relay).await.expect("an answer");
    assert_eq!(told.status, 403);
    drop(sender);
}

async fn an_origin_that_is_not_there_is_unreachable(via: Via) {
    let stand_in = super::MockS3::start().await;
    let settings = settings(&stand_in, keys("origin-secret"));
    // The socket is bound but does not listen, so no other process can take the port.
    let socket = tokio::net::TcpSocket::new_v4().expect("a socket");
    socket.bind("127.0.0.1:0".parse().expect("an address")).expect("a free port");
    let address = socket.local_addr().expect("it is bound");
    let settings = crate::S3Settings { endpoint: format!("http://{address}"), ..settings };
    let relay = via.relay(&settings);
    let error = get("/lake/k").fetch_whole(&relay).await.expect_err("nobody is there");
    assert!(matches!(error, OriginError::Unreachable { .. }), "{error}");
    assert!(error.to_string().contains(&address.to_string()), "{error}");
}

async fn a_dropped_body_closes_its_connection(via: Via) {
    let (stand_in, relay) = via.connected().await;
    put("/lake/k", vec![7; 4_000_000]).expect(stand_in.directory(), 200).await;
    let response = get("/lake/k").begin(&relay).await.expect("a head");
    drop(response);
    get("/lake/k").expect(&relay, 200).await;
    assert_eq!(stand_in.connections(), 2, "the first cannot be used again");
}

async fn unread_bodies_hold_back_the_origin(via: Via) {
    let (stand_in, relay) = via.impatient().await;
    put("/lake/k", vec![7; 4_000_000]).expect(stand_in.directory(), 200).await;
    let mut response = get("/lake/k").begin(&relay).await.expect("a head");
    // Longer than the idle timeout, which must not apply while the origin waits for the reader.
    tokio::time::sleep(SHORT_TIMEOUT * 2).await;
    let mut received = 0;
    while let Some(bytes) = response.body.next().await {
        received += bytes.expect("the body is whole").len();
    }
    assert_eq!(received, 4_000_000);
    drop(stand_in);
}
