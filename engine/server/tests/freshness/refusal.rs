//! What the origin refuses to the node's identity is not served from memory: not on revalidation, not
//! when bytes are fetched, and not after a relayed read was refused.

use std::time::Duration;

use nilas_cache::port::read::{ReadError, ReadRequest};
use nilas_net::range::RangeForm;
use nilas_shards::RingBody;

use crate::node::{BUCKET, MANIFEST_LIST, manifest_list};
use crate::origin::WritableOrigin;
use crate::time::{eventually, pause};
use crate::{node_before, noise, on_both_bodies, target};

on_both_bodies! {
    a_refusal_reaches_the_client_as_it_is
    a_refused_revalidation_ends_what_was_known
    a_refused_fetch_of_bytes_ends_what_was_known
    a_refused_relayed_read_ends_what_was_known
    a_rejected_token_is_a_refusal_and_another_400_is_not
    the_nodes_own_reads_learn_the_status_of_a_refusal
}

const KEY: &str = MANIFEST_LIST;

fn a_refusal_reaches_the_client_as_it_is(ring: RingBody) {
    let origin = WritableOrigin::start();
    let node = node_before(&origin, ring, &[]);
    origin.place(&target("object"), b"bytes");
    let mut client = node.client();
    for status in [403, 401, 404] {
        origin.refuse_reads(Some(status));
        for range in [&[][..], &[("Range", "bytes=0-1")]] {
            assert_eq!(client.get(&target("object"), range).status, status);
        }
        assert_eq!(client.request("HEAD", &target("object"), &[], b"").status, status);
    }
    origin.refuse_reads(None);
    assert_eq!(client.get(&target("object"), &[]).text(), "bytes", "no refusal is kept");
}

fn a_refused_revalidation_ends_what_was_known(ring: RingBody) {
    let origin = WritableOrigin::start();
    let node = node_before(&origin, ring, &["--cache.mutable_ttl", "20ms"]);
    origin.place(&target("object"), &noise(1, 5000));
    let mut client = node.client();
    for status in [403, 404] {
        assert!(client.get(&target("object"), &[]).body == noise(1, 5000));
        pause(Duration::from_millis(40));
        origin.refuse_reads(Some(status));
        for _ in 0..3 {
            assert_eq!(client.get(&target("object"), &[]).status, status);
            assert_eq!(client.request("HEAD", &target("object"), &[], b"").status, status);
        }
        origin.refuse_reads(None);
        assert!(client.get(&target("object"), &[]).body == noise(1, 5000));
        let asked = origin.asked().pop().expect("it was asked");
        assert_eq!(asked.header("if-none-match"), None, "the old ETag was forgotten");
    }
}

fn a_refused_fetch_of_bytes_ends_what_was_known(ring: RingBody) {
    let origin = WritableOrigin::start();
    let node = node_before(&origin, ring, &[]);
    origin.place(&target(KEY), &noise(1, 6 << 20));
    let mut client = node.client();
    assert_eq!(client.get(&target(KEY), &[("Range", "bytes=0-99")]).status, 206);
    origin.refuse_reads(Some(403));
    assert_eq!(client.get(&target(KEY), &[("Range", "bytes=5000000-")]).status, 403);
    assert_eq!(client.get(&target(KEY), &[("Range", "bytes=0-99")]).status, 403);
    assert_eq!(client.request("HEAD", &target(KEY), &[], b"").status, 403);
}

fn a_refused_relayed_read_ends_what_was_known(ring: RingBody) {
    let origin = WritableOrigin::start();
    let node = node_before(&origin, ring, &[]);
    origin.place(&target(KEY), b"bytes");
    let mut client = node.client();
    for status in [403, 404] {
        assert_eq!(client.get(&target(KEY), &[]).text(), "bytes");
        origin.refuse_reads(Some(status));
        assert_eq!(client.get(&target(KEY), &[]).text(), "bytes", "it never changes");
        assert_eq!(client.get(&target(KEY), &[("Range", "bytes=odd")]).status, status);
        assert_eq!(client.get(&target(KEY), &[]).status, status);
        assert_eq!(client.request("HEAD", &target(KEY), &[], b"").status, status);
        origin.refuse_reads(None);
    }
}

fn a_rejected_token_is_a_refusal_and_another_400_is_not(ring: RingBody) {
    let origin = WritableOrigin::start();
    let audit = tempfile::NamedTempFile::new().expect("a file");
    let flags = ["--log.audit_file", audit.path().to_str().expect("a temporary path is text")];
    let node = node_before(&origin, ring, &flags);
    origin.place(&target(KEY), b"bytes");
    let mut client = node.client();
    for (method, code, status_after) in [
        ("GET", "InvalidArgument", 200),
        ("GET", "ExpiredToken", 400),
        ("GET", "InvalidToken", 400),
        ("GET", "TokenRefreshRequired", 400),
        ("HEAD", "ExpiredToken", 400),
    ] {
        origin.reject_if(|_| None);
        assert_eq!(client.get(&target(KEY), &[]).text(), "bytes");
        origin.reject_if(move |_| Some((400, code)));
        let relayed = client.request(method, &target(KEY), &[("Range", "bytes=odd")], b"");
        assert_eq!(relayed.status, 400);
        assert_eq!(client.get(&target(KEY), &[]).status, status_after, "{method} {code}");
    }
    eventually("the refusals are audited", || {
        std::fs::read_to_string(audit.path()).expect("the file").contains("\"refused\"")
    });
}

/// The status decides whether warming tries again.
fn the_nodes_own_reads_learn_the_status_of_a_refusal(ring: RingBody) {
    let origin = WritableOrigin::start();
    let node = node_before(&origin, ring, &[]);
    let partly_cached = &manifest_list(2);
    origin.place(&target(partly_cached), &noise(1, 100_000));
    assert_eq!(node.client().get(&target(partly_cached), &[("Range", "bytes=0-9")]).status, 206);
    for (status, code) in [(400, "ExpiredToken"), (403, "AccessDenied"), (429, "SlowDown")] {
        origin.reject_if(move |_| Some((status, code)));
        let read = |key: &str| {
            node.node().inner_reads().read(ReadRequest {
                bucket: BUCKET.to_owned(),
                key: key.to_owned(),
                range: RangeForm::Absent,
                tail_start: None,
                gives_bytes: true,
            })
        };
        let reads = async { tokio::join!(read(KEY), read(KEY), read(partly_cached)) };
        for result in <[_; 3]>::from(node.node().control().block_on(reads)) {
            assert_eq!(result, Err(ReadError::Status(status)));
        }
    }
}
