//! An origin that throttles one prefix, or fails in one place: the rest of it is read as usual, and a write that it
//! rejected leaves its key cacheable.

use std::sync::atomic::{AtomicU64, Ordering};

use nilas_cache::metrics::OriginEvent;
use nilas_shards::RingBody;

use crate::node::{TestNode, UUID};
use crate::origin::WritableOrigin;
use crate::time::eventually;
use crate::{node_before, on_both_bodies, target};

on_both_bodies! {
    a_throttled_prefix_leaves_the_breaker_closed_and_other_keys_their_retries
    a_bucket_or_prefix_that_keeps_failing_takes_no_others_with_it
    a_503_that_is_not_throttling_opens_the_breaker
    only_a_write_that_the_origin_throttled_is_not_held
    a_throttled_listing_does_not_decide_that_a_folder_is_no_table
}

fn events(node: &TestNode, event: OriginEvent) -> u64 {
    node.node().metrics().origin_events(event)
}

fn a_throttled_prefix_leaves_the_breaker_closed_and_other_keys_their_retries(ring: RingBody) {
    let origin = WritableOrigin::start();
    let attempts = AtomicU64::new(0);
    origin.reject_if(move |asked| match asked.target.as_str() {
        "/lake/hot/429" => Some((429, "TooManyRequests")),
        target if target.contains("hot") => Some((503, "SlowDown")),
        // Each other read needs one retry.
        _ if attempts.fetch_add(1, Ordering::SeqCst) % 2 == 1 => None,
        "/lake/failing/once" => Some((500, "InternalError")),
        _ => Some((503, "SlowDown")),
    });
    let node = node_before(&origin, ring, &[]);
    let requests = [
        ("GET", "/lake/hot/key", 503, "SlowDown"),
        ("HEAD", "/lake/hot/head", 503, ""),
        ("GET", "/lake/hot/429", 429, "TooManyRequests"),
        ("GET", "/lake/hot/key?versionId=1", 503, "SlowDown"),
        ("GET", "/lake?list-type=2&prefix=hot%2F", 503, "SlowDown"),
    ];
    std::thread::scope(|scope| {
        for (method, target, status, code) in requests.repeat(2) {
            let mut client = node.client();
            scope.spawn(move || {
                for _ in 0..12 {
                    let answer = client.request(method, target, &[], b"");
                    assert_eq!((answer.status, answer.code().as_str()), (status, code), "{target}");
                }
            });
        }
    });
    assert!(events(&node, OriginEvent::RetryRefused) > 0, "the hot prefix has used up its retries");
    assert_eq!(events(&node, OriginEvent::BreakerOpened), 0);
    for path in ["/lake/failing/once", "/lake/throttled/once", "/pond/throttled/once"] {
        origin.place(path, b"bytes");
        assert_eq!(node.client().get(path, &[]).text(), "bytes", "{path}");
    }
}

/// Reads a path that fails at the origin until the node rejects it by itself.
fn read_until_rejected(node: &TestNode, path: &str) {
    let mut client = node.client();
    eventually("the breaker opens", || client.get(path, &[]).header("retry-after").is_some());
}

fn a_bucket_or_prefix_that_keeps_failing_takes_no_others_with_it(ring: RingBody) {
    let origin = WritableOrigin::start();
    origin.reject_if(|asked| asked.target.contains("bad").then_some((500, "InternalError")));
    let node = node_before(&origin, ring, &[]);
    for (number, path) in ["/bad/key", "/lake/bad/key"].into_iter().enumerate() {
        read_until_rejected(&node, path);
        let healthy = target(&format!("good/{number}"));
        origin.place(&healthy, b"bytes");
        assert_eq!(node.client().get(&healthy, &[]).text(), "bytes", "beside {path}");
        assert!(!node.node().metrics().is_breaker_open());
    }
}

fn a_503_that_is_not_throttling_opens_the_breaker(ring: RingBody) {
    let origin = WritableOrigin::start();
    origin.reject_if(|_| Some((503, "ServiceUnavailable")));
    let node = node_before(&origin, ring, &[]);
    read_until_rejected(&node, &target("key"));
    assert!(node.node().metrics().is_breaker_open());
}

fn only_a_write_that_the_origin_throttled_is_not_held(ring: RingBody) {
    let origin = WritableOrigin::start();
    let node = node_before(&origin, ring, &[]);
    for (status, code, is_held) in [
        (503, "SlowDown", false),
        (429, "TooManyRequests", false),
        (503, "ServiceUnavailable", true),
        (503, "SlowDownWrite", true),
        (500, "SlowDown", true),
    ] {
        let path = target(&format!("{status}-{code}"));
        origin.reject_if(move |_| Some((status, code)));
        for (method, body) in [("PUT", &b"first"[..]), ("DELETE", b"")] {
            let answer = node.client().request(method, &path, &[], body);
            assert_eq!((answer.status, answer.code().as_str()), (status, code));
        }
        origin.reject_if(|_| None);
        let mut client = node.client();
        assert_eq!(client.request("PUT", &path, &[], b"second").status, 200);
        (0..3).for_each(|_| assert_eq!(client.get(&path, &[]).text(), "second"));
        assert_eq!(origin.reads(&path), if is_held { 3 } else { 1 }, "{status} {code}");
    }
}

fn a_throttled_listing_does_not_decide_that_a_folder_is_no_table(ring: RingBody) {
    for error in [(429, "TooManyRequests"), (400, "ExpiredToken")] {
        let origin = WritableOrigin::start();
        origin.reject_if(move |asked| asked.target.contains("list-type").then_some(error));
        let node = node_before(&origin, ring, &[]);
        let listings = || origin.asked().iter().filter(|it| it.target.contains("metadata")).count();
        let mut files = (0..).map(|number| target(&format!("t/data/{number}-{UUID}.parquet")));
        // One listing makes up to three attempts.
        eventually("the folder is listed again", || {
            let file = files.next().expect("there is no last");
            origin.place(&file, b"bytes");
            assert_eq!(node.client().get(&file, &[]).status, 200);
            listings() > 3
        });
    }
}
