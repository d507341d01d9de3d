//! An origin that is down: stale objects are served as far as the operator allows, and the breaker
//! opens once and closes once. `tools/end_to_end/test_outage.py` tests a whole outage of a real origin.

use std::time::Duration;

use nilas_cache::metrics::OriginEvent;
use nilas_shards::RingBody;

use crate::behaviour::Behaviour;
use crate::node::TestNode;
use crate::origin::FaultyOrigin;
use crate::time::{eventually, pause};
use crate::{node_before, noise, on_both_bodies, target, timed};

on_both_bodies! {
    the_breaker_opens_once_spares_the_origin_and_closes_once
    what_may_change_is_served_past_its_time_to_live_as_far_as_the_operator_says
    a_partial_mapping_answers_while_the_origin_cannot_complete_it
}

fn turns(node: &TestNode) -> (u64, u64) {
    let metrics = node.node().metrics();
    let opened = metrics.origin_events(OriginEvent::BreakerOpened);
    (opened, metrics.origin_events(OriginEvent::BreakerClosed))
}

fn what_may_change_is_served_past_its_time_to_live_as_far_as_the_operator_says(ring: RingBody) {
    for (is_refused, ttl) in [(true, "0s"), (true, "100ms"), (false, "0s")] {
        let mut origin = FaultyOrigin::start();
        origin.place("object", b"content".to_vec());
        let flags = ["--cache.mutable_ttl", ttl, "--cache.stale_if_error", "2s"];
        let node = node_before(&origin, ring, &flags);
        let mut client = node.client();
        assert_eq!(client.get(&target("object"), &[]).text(), "content");
        if is_refused {
            origin.go_down();
        } else {
            origin.script(|_| Behaviour::error(502));
        }
        pause(Duration::from_millis(200));
        for method in ["GET", "HEAD"] {
            let answer = client.request(method, &target("object"), &[], b"");
            assert_eq!(answer.status, 200, "refused {is_refused}, {method}");
            assert!(method == "HEAD" || answer.text() == "content");
        }
        origin.place("object", b"changed".to_vec());
        pause(Duration::from_millis(2000));
        let answer = client.get(&target("object"), &[]);
        if is_refused {
            assert_eq!(answer.status, 503);
            let retry_after = answer.header("retry-after").expect("a Retry-After header");
            assert!(retry_after.parse::<u64>().expect("seconds") > 0);
            origin.come_back();
        } else {
            assert!(matches!(answer.status, 502 | 503), "{}", answer.status);
            origin.behave();
        }
        let get = || node.client().get(&target("object"), &[]);
        eventually("it is served again", || get().status == 200);
        assert_eq!(get().text(), "changed");
    }
}

fn a_partial_mapping_answers_while_the_origin_cannot_complete_it(ring: RingBody) {
    let origin = FaultyOrigin::start();
    let bytes = noise(2, 1000);
    origin.place("object", bytes.clone());
    let node = node_before(&origin, ring, &[]);
    let mut client = node.client();
    client.get(&target("object"), &[("Range", "bytes=0-999")]);
    origin.go_down();
    let wants_checksums = [("x-amz-checksum-mode", "ENABLED")];
    assert!(client.get(&target("object"), &wants_checksums).body == bytes);
    let head = client.request("HEAD", &target("object"), &wants_checksums, b"");
    assert_eq!((head.status, head.header("content-length")), (200, Some("1000")));
}

fn the_breaker_opens_once_spares_the_origin_and_closes_once(ring: RingBody) {
    let origin = FaultyOrigin::start();
    origin.place("object", b"content".to_vec());
    origin.script(|_| Behaviour::error(500));
    let node = node_before(&origin, ring, &["--cache.mutable_ttl", "0s"]);
    let mut client = node.client();
    eventually("the breaker opens", || {
        client.get(&target("object"), &[]);
        node.node().metrics().is_breaker_open()
    });
    let asked = origin.asked().len();
    let (answer, took) = timed(|| {
        (0..50).map(|_| client.get(&target("object"), &[])).last().expect("there were some")
    });
    assert_eq!((answer.status, answer.code().as_str()), (503, "ServiceUnavailable"));
    let asked = (origin.asked().len() - asked) as u64;
    assert!(asked <= 1 + took.as_secs(), "at most a probe a second: {asked} in {took:?}");
    origin.behave();
    eventually("it closes", || client.get(&target("object"), &[]).text() == "content");
    assert_eq!(turns(&node), (1, 1));
}
