//! Reads from S3 do not depend on the control runtime: they succeed while every one of its threads is blocked.

use std::sync::{Arc, Barrier, RwLock};

use nilas_shards::RingBody;

use crate::node::{ACCESS_KEY, BUCKET, SECRET_KEY, TestNode};
use crate::origin::FaultyOrigin;
use crate::{node_before, noise, on_both_bodies, target};

on_both_bodies! {
    a_bucket_group_is_read_over_tls_without_a_control_thread
    a_plain_origin_is_read_without_a_control_thread
}

/// More than the first request for an object brings, so that later blocks need fills of their own.
const OBJECT_BYTES: usize = 11 << 20;

/// Reads by every path that a body can take: the first open, fills, and a relayed response.
fn read_while_blocked(node: &TestNode, bytes: &[u8]) {
    let control = node.node().control();
    let threads = control.metrics().num_workers();
    let (gate, blocked) = (Arc::new(RwLock::new(())), Arc::new(Barrier::new(threads + 1)));
    let _closed = gate.write().expect("nobody has it");
    for _ in 0..threads {
        let (gate, blocked) = (Arc::clone(&gate), Arc::clone(&blocked));
        control.spawn(async move {
            blocked.wait();
            drop(gate.read());
        });
    }
    blocked.wait();
    let mut client = node.client();
    assert!(client.get(&target("object"), &[]).body == bytes);
    assert_eq!(client.get(&target("missing"), &[]).status, 404);
    let listing = client.get(&format!("/{BUCKET}/?list-type=2"), &[]);
    assert!(listing.text().contains("<Key>object</Key>"), "{}", listing.status);
}

fn a_plain_origin_is_read_without_a_control_thread(ring: RingBody) {
    let (origin, bytes) = (FaultyOrigin::start(), noise(1, OBJECT_BYTES));
    origin.place("object", bytes.clone());
    origin.place("?list-type=2", format!("{}<Key>object</Key>", " ".repeat(1 << 20)).into_bytes());
    read_while_blocked(&node_before(&origin, ring, &[]), &bytes);
}

fn a_bucket_group_is_read_over_tls_without_a_control_thread(ring: RingBody) {
    let pem = |name: &str| format!("{}/../../net/tests/tls/{name}.pem", env!("CARGO_MANIFEST_DIR"));
    let tls = ["--tls.certificate", &pem("certificate"), "--tls.private_key", &pem("key")];
    let (origin, bytes) = (TestNode::start(ring, &tls), noise(2, OBJECT_BYTES));
    origin.place("object", &bytes);
    let group = format!(
        "[[bucket_group]]\nbuckets = ['{BUCKET}']\nkind = 's3'\nendpoint = 'https://{}'\nca_bundle = '{}'\n\
         credentials = 'config'\naccess_key = '{ACCESS_KEY}'\nsecret_key = '{SECRET_KEY}'\n",
        origin.endpoint(),
        pem("authority"),
    );
    let file = tempfile::NamedTempFile::new().expect("a temporary file");
    std::fs::write(file.path(), group).expect("it is writable");
    let path = file.path().to_str().expect("a temporary path is text");
    read_while_blocked(&TestNode::start(ring, &["--config", path]), &bytes);
}
