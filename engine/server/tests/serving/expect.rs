//! `Expect: 100-continue`: a request that is taken gets its 100 and then its answer; one that is
//! refused by its head gets its answer at once, and no 100; one without a body gets its 100 too.

use std::time::Duration;

use nilas_shards::RingBody;

use crate::node::{BUCKET, TestNode};
use crate::{noise, on_both_bodies};

on_both_bodies! {
    a_body_is_asked_for_before_it_is_sent
    a_body_that_comes_unasked_is_taken
    what_is_refused_by_its_head_gets_no_100
    a_refusal_reaches_a_client_that_first_sends_a_large_body
    an_empty_body_with_an_expectation_leaves_the_connection_usable
    another_expectation_is_refused
}

const EXPECT: (&str, &str) = ("Expect", "100-continue");

fn a_body_is_asked_for_before_it_is_sent(ring: RingBody) {
    let node = TestNode::start(ring, &[]);
    let mut client = node.client();
    let target = format!("/{BUCKET}/object");
    for (seed, length) in [(1, 1), (2, 5_000), (3, 400_000)] {
        let bytes = noise(seed, length);
        client.write(&client.signed_head("PUT", &target, &[EXPECT], length));
        assert_eq!(client.answer(false).status, 100);
        assert!(client.is_silent_for(Duration::from_millis(20)), "the answer waits for the body");
        client.write(&bytes);
        let put = client.answer(false);
        assert_eq!(put.status, 200, "{}", put.text());
        assert!(client.get(&target, &[]).body == bytes);
    }
}

fn a_body_that_comes_unasked_is_taken(ring: RingBody) {
    let node = TestNode::start(ring, &[]);
    let mut client = node.client();
    let target = format!("/{BUCKET}/object");
    let bytes = noise(1, 200_000);
    let mut sent = client.signed_head("PUT", &target, &[EXPECT], bytes.len());
    sent.extend_from_slice(&bytes);
    sent.extend(client.signed_head("GET", &target, &[], 0));
    client.write(&sent);
    let mut put = client.answer(false);
    if put.status == 100 {
        put = client.answer(false);
    }
    assert_eq!(put.status, 200, "{}", put.text());
    assert!(client.answer(false).body == bytes);
}

fn what_is_refused_by_its_head_gets_no_100(ring: RingBody) {
    let node = TestNode::start(ring, &[]);
    for case in ["secret", "key", "digest", "length"] {
        let mut client = node.client();
        let mut wording = client
            .wording("PUT", &format!("/{BUCKET}/object"))
            .headers(&[EXPECT, ("Content-Length", "100000")]);
        let (status, code) = match case {
            "secret" => {
                wording.secret = "another".to_owned();
                (403, "SignatureDoesNotMatch")
            }
            "key" => {
                wording.access_key = "AKNOBODY".to_owned();
                (403, "InvalidAccessKeyId")
            }
            "digest" => {
                wording = wording.header("Content-MD5", "short");
                (400, "InvalidDigest")
            }
            _ => {
                wording.payload = nilas_net::sigv4::PayloadHash::StreamingUnsignedTrailer;
                (411, "MissingContentLength")
            }
        };
        client.write(&wording.head());
        let answer = client.answer(false);
        assert_eq!(
            (answer.status, answer.code().as_str()),
            (status, code),
            "{case}: {}",
            answer.text()
        );
        if answer.header("connection") == Some("close") {
            assert!(client.is_closed(), "{case}");
        } else {
            client.write(&noise(1, 100_000));
            assert_eq!(client.get(&format!("/{BUCKET}/none"), &[]).status, 404, "{case}");
        }
    }
}

fn a_refusal_reaches_a_client_that_first_sends_a_large_body(ring: RingBody) {
    let node = TestNode::start(ring, &[]);
    let mut client = node.client();
    // More than the socket buffers of both ends hold.
    let body = vec![0; 48 << 20];
    let mut wording = client
        .wording("PUT", &format!("/{BUCKET}/object"))
        .header("Content-Length", &body.len().to_string());
    wording.secret = "another".to_owned();
    client.write(&wording.head());
    assert!(client.try_write(&body), "the connection was reset");
    assert_eq!(client.answer(false).code(), "SignatureDoesNotMatch");
}

fn an_empty_body_with_an_expectation_leaves_the_connection_usable(ring: RingBody) {
    let node = TestNode::start(ring, &[]);
    let mut client = node.client();
    let target = format!("/{BUCKET}/empty");
    let get = client.signed_head("GET", &target, &[], 0);
    for is_pipelined in [false, true].repeat(3) {
        let mut sent = client.signed_head("PUT", &target, &[EXPECT], 0);
        if is_pipelined {
            sent.extend_from_slice(&get);
        }
        client.write(&sent);
        assert_eq!(
            client.answer(false).status,
            100,
            "without it, botocore misreads its next response"
        );
        let put = client.answer(false);
        assert_eq!(put.status, 200, "{}", put.text());
        if !is_pipelined {
            client.write(&get);
        }
        let read = client.answer(false);
        assert_eq!((read.status, read.body.len()), (200, 0));
    }
}

fn another_expectation_is_refused(ring: RingBody) {
    let node = TestNode::start(ring, &[]);
    let mut client = node.client();
    client.write(&client.signed_head("PUT", &format!("/{BUCKET}/x"), &[("Expect", "the-best")], 5));
    let answer = client.answer(false);
    assert_eq!((answer.status, answer.code().as_str()), (417, "ExpectationFailed"));
}
