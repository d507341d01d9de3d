//! Reads with `x-amz-request-payer` or `x-amz-expected-bucket-owner` are cached, and every client still gets what the
//! origin would give it.

use nilas_base::Clock;
use nilas_net::sigv4::{PayloadHash, SigningIdentity, ToSign, presign};
use nilas_shards::RingBody;

use crate::client::Answer;
use crate::node::{ACCESS_KEY, MANIFEST_LIST, SECRET_KEY, TestNode};
use crate::origin::{Naming, WritableOrigin};
use crate::time::eventually;
use crate::{node_before, noise, on_both_bodies, target};

on_both_bodies! {
    a_requester_pays_bucket_is_cached_for_those_who_pay
    revalidations_and_cached_uploads_carry_the_payer
    a_client_that_does_not_pay_is_never_charged
    a_wrong_expected_owner_is_refused_although_the_object_is_cached
    presigned_urls_carry_their_terms_in_the_query
    a_reader_of_a_public_bucket_cannot_make_the_node_pay
}

const KEY: &str = MANIFEST_LIST;
const PAYER: (&str, &str) = ("x-amz-request-payer", "requester");
const OWNER: (&str, &str) = ("x-amz-expected-bucket-owner", "111122223333");
const WRONG_OWNER: (&str, &str) = ("x-amz-expected-bucket-owner", "444455556666");
const CHARGED: &str = "x-amz-request-charged";

/// An origin that checks the expected owner and, if `must_pay`, the payer.
fn origin_with_terms(must_pay: bool) -> WritableOrigin {
    let origin = WritableOrigin::start();
    origin.reject_if(move |asked| {
        let is_unpaid = must_pay && asked.header(PAYER.0) != Some(PAYER.1);
        let is_wrong = asked.header(OWNER.0).is_some_and(|owner| owner != OWNER.1);
        (is_unpaid || is_wrong).then_some((403, "AccessDenied"))
    });
    origin.place(&target(KEY), b"bytes");
    origin
}

fn paid_requests(origin: &WritableOrigin) -> usize {
    origin.asked().iter().filter(|asked| asked.header(PAYER.0).is_some()).count()
}

fn a_requester_pays_bucket_is_cached_for_those_who_pay(ring: RingBody) {
    let origin = origin_with_terms(true);
    let (path, bytes) = (target("large"), noise(1, 11 << 20));
    origin.place(&path, &bytes);
    let node = node_before(&origin, ring, &[]);
    let mut client = node.client();
    // Sequential ranges start read-ahead, and the whole object needs fills.
    for start in (0..8).map(|piece| piece << 17) {
        let range = format!("bytes={start}-{}", start + (1 << 17) - 1);
        let answer = client.get(&path, &[PAYER, ("Range", &range)]);
        assert!(answer.body == bytes[start..start + (1 << 17)]);
    }
    assert!(client.get(&path, &[PAYER]).body == bytes);
    let paid = paid_requests(&origin);
    assert_eq!(paid, origin.asked().len());

    for headers in [&[][..], &[("If-Match", "\"other\"")], &[("Range", "bytes=odd")]] {
        assert_eq!(client.get(&path, headers).status, 403, "{headers:?}");
    }
    assert_eq!(client.request("HEAD", &path, &[], b"").status, 403);
    let cached = node.client().get(&path, &[PAYER]);
    assert!(cached.body == bytes && cached.header(CHARGED) == Some("requester"));
    assert_eq!(client.request("HEAD", &path, &[PAYER], b"").status, 200);
    assert_eq!(paid_requests(&origin), paid, "those refusals cost the payer nothing");
}

fn revalidations_and_cached_uploads_carry_the_payer(ring: RingBody) {
    let origin = origin_with_terms(true);
    origin.name_versions(Naming::Strong);
    let node = node_before(&origin, ring, &["--cache.mutable_ttl", "0s"]);
    let mut client = node.client();
    origin.place(&target("mutable"), b"bytes");
    (0..2).for_each(|_| assert_eq!(client.get(&target("mutable"), &[PAYER]).text(), "bytes"));
    assert_eq!(origin.asked()[1].method, "HEAD");

    assert_eq!(client.request("PUT", &target(KEY), &[PAYER], b"written").status, 200);
    eventually("the upload's headers are fetched", || origin.requests("HEAD", &target(KEY)) > 0);
    assert_eq!(client.get(&target(KEY), &[PAYER]).text(), "written");
    assert_eq!(paid_requests(&origin), origin.asked().len());
}

fn a_client_that_does_not_pay_is_never_charged(ring: RingBody) {
    let origin = origin_with_terms(false);
    let bytes = noise(2, 5 << 20);
    origin.place(&target(KEY), &bytes);
    let node = node_before(&origin, ring, &[]);
    let mut client = node.client();
    assert_eq!(client.get(&target(KEY), &[PAYER, ("Range", "bytes=0-9")]).status, 206);
    for _ in 0..2 {
        let answer = client.get(&target(KEY), &[]);
        assert!(answer.body == bytes && answer.header(CHARGED).is_none());
    }
    assert!(client.get(&target(KEY), &[PAYER]).body == bytes);
    assert_eq!(paid_requests(&origin), 1);
}

fn a_wrong_expected_owner_is_refused_although_the_object_is_cached(ring: RingBody) {
    let origin = origin_with_terms(false);
    let node = node_before(&origin, ring, &[]);
    let (mut client, path) = (node.client(), target(KEY));
    for headers in [&[][..], &[OWNER], &[OWNER]] {
        assert_eq!(client.get(&path, headers).text(), "bytes");
    }
    assert_eq!(origin.reads(&path), 2, "the origin checks the owner once");
    for headers in [&[WRONG_OWNER][..], &[WRONG_OWNER, ("Range", "bytes=odd")]] {
        assert_eq!(client.get(&path, headers).code(), "AccessDenied");
        assert_eq!(client.request("HEAD", &path, headers, b"").status, 403);
    }
    let reads = origin.reads(&path);
    for headers in [&[][..], &[OWNER]] {
        assert_eq!(client.get(&path, headers).text(), "bytes");
    }
    assert_eq!(origin.reads(&path), reads, "the object stays cached for the others");
}

fn get_unsigned(node: &TestNode, target: &str, header_lines: &str) -> Answer {
    let (mut client, host) = (node.client(), node.endpoint());
    client.write(format!("GET {target} HTTP/1.1\r\nHost: {host}\r\n{header_lines}\r\n").as_bytes());
    client.answer(false)
}

fn get_presigned(node: &TestNode, terms: &[(&str, &str)]) -> Answer {
    let query: Vec<_> = terms.iter().map(|(name, value)| format!("{name}={value}")).collect();
    let identity = SigningIdentity {
        access_key: ACCESS_KEY,
        secret: SECRET_KEY,
        session_token: None,
        region: "us-east-1",
    };
    let request = ToSign {
        method: "GET",
        host: &node.endpoint().to_string(),
        path_raw: &target(KEY),
        query_raw: &query.join("&"),
        headers: &[],
        payload: PayloadHash::Unsigned,
    };
    let query = presign(&identity, &request, 600, Clock::system().wall()).expect("a valid path");
    get_unsigned(node, &format!("{}?{query}", target(KEY)), "")
}

fn presigned_urls_carry_their_terms_in_the_query(ring: RingBody) {
    let origin = origin_with_terms(true);
    let node = node_before(&origin, ring, &[]);
    (0..2).for_each(|_| assert_eq!(get_presigned(&node, &[PAYER, OWNER]).text(), "bytes"));
    assert_eq!(node.client().get(&target(KEY), &[PAYER, OWNER]).text(), "bytes");
    assert_eq!(origin.asked().len(), 1);
    assert_eq!(get_presigned(&node, &[PAYER, WRONG_OWNER]).status, 403);
    assert_eq!(get_presigned(&node, &[OWNER]).status, 403);
}

fn a_reader_of_a_public_bucket_cannot_make_the_node_pay(ring: RingBody) {
    let origin = origin_with_terms(true);
    let node = node_before(&origin, ring, &["--buckets.public", "lake"]);
    assert_eq!(node.client().get(&target(KEY), &[PAYER]).status, 200);
    assert_eq!(get_unsigned(&node, &target(KEY), "x-amz-request-payer: requester\r\n").status, 403);
    assert_eq!((paid_requests(&origin), origin.asked().len()), (1, 2));
}
