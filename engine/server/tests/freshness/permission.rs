//! With default settings, a client with its own identity gets cached bytes only if the origin has lately allowed that
//! identity that very object. Only a client that acts as the node needs no such permit.

use nilas_cache::port::read::ReadRequest;
use nilas_net::range::RangeForm;
use nilas_shards::RingBody;

use crate::client::Answer;
use crate::identity::{ANNA, BERT, ask, item};
use crate::node::{BUCKET, MANIFEST_LIST, TestNode, manifest_list};
use crate::origin::{Naming, WritableOrigin, signer};
use crate::time::eventually;
use crate::{default_node_before, noise, on_both_bodies, target};

on_both_bodies! {
    a_sole_restricted_credential_cannot_read_what_the_node_has_fetched
    a_permit_for_one_file_of_a_table_opens_no_other
    the_nodes_own_clients_cannot_read_what_only_another_identity_may
    the_nodes_own_clients_stay_warm_beside_other_identities
    an_object_remembers_a_hundred_identities
    an_identity_that_may_not_decrypt_gets_no_cached_bytes
    an_uploader_that_may_not_decrypt_cannot_read_its_upload
    the_checksums_of_an_encrypted_object_cost_at_most_one_further_request
}

const DENIED: (u16, &str) = (403, "AccessDenied");
/// A write-once file and a mutable one.
const KEYS: [&str; 2] = [MANIFEST_LIST, "plain"];

/// An origin with [`KEYS`], and a node whose clients of these names have their own identities there.
struct Setup {
    origin: WritableOrigin,
    node: TestNode,
    _credentials: tempfile::NamedTempFile,
}

fn start(ring: RingBody, names: &[&str], flags: &[&str]) -> Setup {
    let origin = WritableOrigin::start();
    KEYS.iter().for_each(|key| drop(origin.place(&target(key), b"bytes")));
    let file = tempfile::NamedTempFile::new().expect("a file for the credentials");
    std::fs::write(&file, names.iter().copied().map(item).collect::<String>()).expect("the file");
    let path = file.path().to_str().expect("a temporary path is text");
    let node =
        default_node_before(&origin, ring, &[&["--auth.credentials_file", path], flags].concat());
    Setup { origin, node, _credentials: file }
}

fn get(node: &TestNode, name: &str, key: &str) -> Answer {
    ask(&mut node.client(), name, "GET", key, b"")
}

fn get_as_node(node: &TestNode, key: &str) -> Answer {
    node.client().get(&target(key), &[])
}

fn a_sole_restricted_credential_cannot_read_what_the_node_has_fetched(ring: RingBody) {
    let origin = WritableOrigin::start();
    origin.refuse_key("anna-there", true);
    let credential = [
        ["--credentials.access_key", ANNA],
        ["--credentials.secret_key", "anna of the node"],
        ["--credentials.origin_access_key", "anna-there"],
        ["--credentials.origin_secret_key", "anna of the origin"],
    ];
    let node = default_node_before(&origin, ring, credential.as_flattened());
    for key in KEYS {
        origin.place(&target(key), b"bytes");
        let warming = node.node().inner_reads().read(ReadRequest {
            bucket: BUCKET.to_owned(),
            key: key.to_owned(),
            range: RangeForm::Absent,
            tail_start: None,
            gives_bytes: false,
        });
        node.node().control().block_on(warming).expect("the node may read it");
        assert_eq!(get(&node, ANNA, key).code(), "AccessDenied", "{key}");
        assert_eq!(ask(&mut node.client(), ANNA, "HEAD", key, b"").status, 403, "{key}");
    }
    assert_eq!(get_as_node(&node, MANIFEST_LIST).code(), "InvalidAccessKeyId", "she is alone");
}

fn a_permit_for_one_file_of_a_table_opens_no_other(ring: RingBody) {
    let Setup { origin, node, .. } = &start(ring, &[ANNA], &[]);
    let (key, path) = (manifest_list(2), target(&manifest_list(2)));
    origin.place(&path, b"secret");
    origin.reject_if(move |it| (signer(it) == "anna-there" && it.target == path).then_some(DENIED));
    assert_eq!(get_as_node(node, &key).text(), "secret");
    assert_eq!(get(node, ANNA, MANIFEST_LIST).text(), "bytes");
    assert_eq!(get(node, ANNA, &key).status, 403);
}

fn the_nodes_own_clients_cannot_read_what_only_another_identity_may(ring: RingBody) {
    let Setup { origin, node, .. } = &start(ring, &[ANNA], &[]);
    // The node's own requests are unsigned here.
    origin.refuse_key("", true);
    for key in KEYS {
        assert_eq!(get(node, ANNA, key).text(), "bytes");
        assert_eq!(get_as_node(node, key).status, 403, "{key}");
    }
    let read = || assert_eq!(get(node, ANNA, MANIFEST_LIST).text(), "bytes");
    assert!(origin.methods_during(&target(MANIFEST_LIST), read).is_empty(), "her permit stays");
}

fn the_nodes_own_clients_stay_warm_beside_other_identities(ring: RingBody) {
    let flags = ["--cache.immutable_globs", "lake/t/**", "--cache.authorisation_ttl", "100ms"];
    let Setup { origin, node, .. } = &start(ring, &[ANNA, BERT], &flags);
    origin.refuse_key("bert-there", true);
    assert_eq!(get_as_node(node, MANIFEST_LIST).text(), "bytes");
    assert_eq!(get(node, BERT, MANIFEST_LIST).status, 403);
    let requests_of = |name: &str| {
        let is_one = |it: &&_| signer(it) == name;
        origin.asked().iter().filter(|it| it.target == target(MANIFEST_LIST)).filter(is_one).count()
    };
    eventually("a permit expires", || {
        assert_eq!(get(node, ANNA, MANIFEST_LIST).text(), "bytes");
        requests_of("anna-there") > 1
    });
    assert_eq!(get_as_node(node, MANIFEST_LIST).text(), "bytes");
    origin.refuse_reads(Some(503));
    eventually("the outage outlasts a permit", || get(node, ANNA, MANIFEST_LIST).status == 503);
    assert_eq!(get_as_node(node, MANIFEST_LIST).text(), "bytes");
    assert_eq!(requests_of(""), 1);
}

fn an_object_remembers_a_hundred_identities(ring: RingBody) {
    let names: Vec<String> = (0..100).map(|number| format!("caller-{number}")).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    let Setup { origin, node, .. } = &start(ring, &names, &[]);
    let mut client = node.client();
    for requests in [100, 0] {
        let methods = origin.methods_during(&target(MANIFEST_LIST), || {
            for name in &names {
                assert_eq!(ask(&mut client, name, "GET", MANIFEST_LIST, b"").text(), "bytes");
            }
        });
        assert_eq!(methods.len(), requests);
    }
}

/// Encrypts all objects with a KMS key that Bert may not use to decrypt. S3 checks that right for a GET, but not for a
/// HEAD or a 304.
fn encrypt(origin: &WritableOrigin) {
    origin.add_header("x-amz-server-side-encryption", "aws:kms");
    origin.reject_if(|it| {
        let decrypts = it.method == "GET" && it.header("if-none-match").is_none();
        (signer(it) == "bert-there" && decrypts).then_some(DENIED)
    });
}

fn an_identity_that_may_not_decrypt_gets_no_cached_bytes(ring: RingBody) {
    let Setup { origin, node, .. } = &start(ring, &[ANNA, BERT], &[]);
    encrypt(origin);
    for key in KEYS {
        assert_eq!(get_as_node(node, key).text(), "bytes");
        assert_eq!(get(node, BERT, key).status, 403, "{key}");
        let head = ask(&mut node.client(), BERT, "HEAD", key, b"");
        assert_eq!(head.status, 200, "{key}");
        assert_eq!(get(node, BERT, key).status, 403, "{key} after a HEAD");
        let mut client = node.client();
        let pin = [("Range", "bytes=1-2"), ("If-Match", head.header("etag").expect("an ETag"))];
        let mut pinned = client.wording("GET", &target(key)).headers(&pin);
        (pinned.access_key, pinned.secret) = (BERT.to_owned(), "bert of the node".to_owned());
        assert_eq!(ask(&mut client, BERT, "HEAD", key, b"").status, 200);
        assert_eq!(client.send(&pinned, b"").status, 403, "{key} pinned");
        let methods = origin.methods_during(&target(key), || {
            assert_eq!(get(node, ANNA, key).text(), "bytes");
        });
        assert_eq!(methods, ["GET"], "{key}");
        let last = origin.asked().into_iter().rfind(|it| it.target == target(key));
        assert_eq!(last.expect("it was asked").header("range"), Some("bytes=0-0"), "{key}");
    }
}

fn an_uploader_that_may_not_decrypt_cannot_read_its_upload(ring: RingBody) {
    let flags = ["--cache.immutable_globs", "lake/t/**", "--cache.block_bytes", "1MiB"];
    let Setup { origin, node, .. } = &start(ring, &[BERT], &flags);
    origin.name_versions(Naming::Strong);
    encrypt(origin);
    // The small upload is buffered, and the large one is staged.
    for (key, length) in [("t/data/small.parquet", 5000), ("t/data/large.parquet", 5 << 20)] {
        assert_eq!(ask(&mut node.client(), BERT, "PUT", key, &noise(1, length)).status, 200);
        eventually("the upload is looked up", || origin.requests("HEAD", &target(key)) > 0);
        for _ in 0..2 {
            assert_eq!(get(node, BERT, key).status, 403, "{key}");
        }
    }
}

fn the_checksums_of_an_encrypted_object_cost_at_most_one_further_request(ring: RingBody) {
    let Setup { origin, node, .. } = &start(ring, &[ANNA], &[]);
    encrypt(origin);
    for key in KEYS {
        assert_eq!(node.client().get(&target(key), &[("Range", "bytes=0-4")]).text(), "bytes");
        let mut client = node.client();
        let mut read = client.wording("GET", &target(key)).header("x-amz-checksum-mode", "ENABLED");
        (read.access_key, read.secret) = (ANNA.to_owned(), "anna of the node".to_owned());
        let methods = origin.methods_during(&target(key), || {
            assert_eq!(client.send(&read, b"").text(), "bytes");
        });
        assert!(methods == ["GET"] || methods == ["GET", "HEAD"], "{key}: {methods:?}");
    }
}
