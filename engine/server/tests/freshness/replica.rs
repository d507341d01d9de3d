//! A hot object is served on every shard without a call to its home, and no shard serves it once the home would not.

use std::collections::BTreeMap;

use nilas_cache::object::purge_log::PurgeScope;
use nilas_shards::RingBody;

use crate::client::{Answer, TestClient};
use crate::identity::{ANNA, BERT, House, ask, house, item};
use crate::node::{MANIFEST_LIST, TestNode};
use crate::origin::{Fate, WritableOrigin};
use crate::purge::purge;
use crate::time::eventually;
use crate::{noise, on_both_bodies, target};

on_both_bodies! {
    a_replica_for_ranges_sees_each_write_and_purge_and_serves_no_other_identity
    every_shard_serves_a_hot_object_alone_and_sees_each_write_and_purge
    a_replica_serves_only_the_identities_that_the_home_would
    a_replica_is_not_served_to_a_client_that_has_got_its_own_identity
    a_replica_that_stays_hot_expires_with_its_ttl_and_its_authorisation
}

const IMMUTABLE: &str = MANIFEST_LIST;
const BLOCK_BYTES: usize = 1 << 20;

/// One connection to each shard of a node.
struct Shards<'a> {
    node: &'a TestNode,
    key: &'a str,
    clients: Vec<TestClient>,
}

impl<'a> Shards<'a> {
    fn connect(node: &'a TestNode, key: &'a str) -> Shards<'a> {
        let mut by_shard = BTreeMap::new();
        // These stay open, or the shard with the fewest connections would get every attempt.
        let mut surplus = Vec::new();
        eventually("every shard has accepted a connection", || {
            let mut client = node.client();
            let answer = ask(&mut client, ANNA, "HEAD", key, b"");
            let shard = answer.header("x-amz-request-id").expect("an ID")[..4].to_owned();
            surplus.extend(by_shard.insert(shard, client));
            by_shard.len() == node.node().metrics().shards().len()
        });
        Shards { node, key, clients: by_shard.into_values().collect() }
    }

    /// Whether every shard's response to a GET passes `check`. Each gets a HEAD too.
    fn all(&mut self, name: &str, check: impl Fn(&Answer) -> bool) -> bool {
        let passes = self.clients.iter_mut().map(|client| {
            let head = ask(client, name, "HEAD", self.key, b"");
            let get = ask(client, name, "GET", self.key, b"");
            check(&get) && (head.status, head.header("etag")) == (get.status, get.header("etag"))
        });
        passes.filter(|passes| !passes).count() == 0
    }

    /// Reads until the shards serve these bytes without any call between them. Every response must have them.
    fn replicate(&mut self, name: &str, bytes: &[u8]) {
        let metrics = self.node.node().metrics();
        let calls = || metrics.total(|shard| shard.exchange_calls.get());
        eventually("no shard calls another", || {
            let before = calls();
            (0..5).for_each(|_| assert!(self.all(name, |answer| answer.body == bytes)));
            calls() == before
        });
    }

    /// Every shard's response for the object's second block.
    fn second_block(&mut self, name: &str) -> Vec<Answer> {
        let responses = self.clients.iter_mut().map(|client| {
            let range = format!("bytes={BLOCK_BYTES}-");
            let mut get = client.wording("GET", &target(self.key)).header("Range", &range);
            (get.access_key, get.secret) = (name.to_owned(), format!("{name} of the node"));
            client.send(&get, b"")
        });
        responses.collect()
    }

    /// Reads the second block until the only call left is the home's to the block's owner.
    fn replicate_for_ranges(&mut self, object: &[u8]) {
        let metrics = self.node.node().metrics();
        let calls = || metrics.total(|shard| shard.exchange_calls.get());
        eventually("no shard calls the home", || {
            let before = calls();
            for response in (0..3).flat_map(|_| self.second_block(ANNA)) {
                assert!(response.body == object[BLOCK_BYTES..]);
            }
            calls() == before + 3
        });
    }

    /// Leaves one shard's connection. A read on the home would revoke the others' replicas before they had to notice.
    fn only(mut self, shard: usize) -> Shards<'a> {
        self.clients = vec![self.clients.swap_remove(shard)];
        self
    }

    fn write(&mut self, method: &str, body: &[u8]) -> u16 {
        ask(&mut self.node.client(), ANNA, method, self.key, body).status
    }
}

fn every_shard_serves_a_hot_object_alone_and_sees_each_write_and_purge(ring: RingBody) {
    let origin = WritableOrigin::start();
    let House { node, .. } = &house(&origin, ring, &[]);
    for key in ["object", IMMUTABLE] {
        origin.place(&target(key), &noise(0, 5000));
        let mut shards = Shards::connect(node, key);
        shards.replicate(ANNA, &noise(0, 5000));
        assert_eq!(shards.write("PUT", &noise(1, 64 << 10)), 200);
        shards.replicate(ANNA, &noise(1, 64 << 10));
        assert_eq!(shards.write("DELETE", b""), 200);
        assert!(shards.all(ANNA, |answer| answer.status == 404));
        assert_eq!(shards.write("PUT", b"again"), 200);
        shards.replicate(ANNA, b"again");
        let scopes =
            [PurgeScope::Key(key.into()), PurgeScope::Prefix(key[..2].into()), PurgeScope::Bucket];
        for (seed, scope) in (2..).zip(scopes) {
            origin.place(&target(key), &noise(seed, 5000));
            purge(node, scope);
            shards.replicate(ANNA, &noise(seed, 5000));
        }
        // A held key is not replicated, however hot it is.
        origin.next_write(Fate::Status(500, std::time::Duration::ZERO));
        assert_eq!(shards.write("PUT", b"ambiguous"), 500);
        eventually("the write happens", || shards.all(ANNA, |answer| answer.body == b"ambiguous"));
        for seed in 10..20 {
            origin.place(&target(key), &noise(seed, 100));
            assert!(shards.all(ANNA, |answer| answer.body == noise(seed, 100)));
        }
    }
}

fn a_replica_for_ranges_sees_each_write_and_purge_and_serves_no_other_identity(ring: RingBody) {
    let origin = WritableOrigin::start();
    let House { node, .. } = &house(&origin, ring, &["--cache.block_bytes", "1MiB"]);
    // The second block is too large to be copied to other shards.
    let [first, written, purged] = [0, 1, 2].map(|seed| noise(seed, BLOCK_BYTES + 70_000));
    origin.place(&target("object"), &first);
    let mut shards = Shards::connect(node, "object");
    shards.replicate_for_ranges(&first);
    assert_eq!(shards.write("PUT", &written), 200);
    shards.replicate_for_ranges(&written);
    origin.place(&target("object"), &purged);
    purge(node, PurgeScope::Bucket);
    shards.replicate_for_ranges(&purged);
    origin.refuse_key("bert-there", true);
    // A refusal revokes the replicas, so each shard goes first once.
    for _ in 0..2 {
        assert!(shards.second_block(BERT).iter().all(|response| response.status == 403));
        shards.replicate_for_ranges(&purged);
        shards.clients.reverse();
    }
    assert_eq!(shards.write("DELETE", b""), 200);
    assert!(shards.second_block(ANNA).iter().all(|response| response.status == 404));
}

fn a_replica_serves_only_the_identities_that_the_home_would(ring: RingBody) {
    let origin = WritableOrigin::start();
    let House { node, .. } = &house(&origin, ring, &[]);
    origin.place(&target(IMMUTABLE), b"bytes");
    let mut shards = Shards::connect(node, IMMUTABLE);
    shards.replicate(ANNA, b"bytes");
    origin.refuse_key("bert-there", true);
    assert!(shards.all(BERT, |answer| answer.status == 403));
    origin.refuse_key("bert-there", false);
    shards.replicate(BERT, b"bytes");
    origin.refuse_key("bert-there", true);
    let mut client = node.client();
    let mut relayed = client.wording("GET", &target(IMMUTABLE)).header("Range", "bytes=odd");
    (relayed.access_key, relayed.secret) = (BERT.to_owned(), "bert of the node".to_owned());
    assert_eq!(client.send(&relayed, b"").status, 403);
    assert!(shards.all(BERT, |answer| answer.status == 403), "a refusal revokes the replicas");
    shards.replicate(ANNA, b"bytes");
}

fn a_replica_is_not_served_to_a_client_that_has_got_its_own_identity(ring: RingBody) {
    (0..2).for_each(|shard| identity_is_replaced(ring, shard));
}

fn identity_is_replaced(ring: RingBody, shard: usize) {
    let origin = WritableOrigin::start();
    let folder = tempfile::tempdir().expect("a folder");
    let file = folder.path().join("credentials.toml");
    let as_node = "[[credentials]]\naccess_key = \"anna\"\nsecret_key = \"anna of the node\"\n";
    std::fs::write(&file, as_node).expect("the file");
    let node = crate::node_before(
        &origin,
        ring,
        &["--auth.credentials_file", file.to_str().expect("text")],
    );
    origin.place(&target(IMMUTABLE), b"bytes");
    let mut shards = Shards::connect(&node, IMMUTABLE).only(shard);
    shards.replicate(ANNA, b"bytes");
    // The origin has allowed only the node to read it.
    origin.refuse_reads(Some(403));
    let next = folder.path().join("next");
    std::fs::write(&next, item(ANNA)).expect("the file");
    std::fs::rename(next, &file).expect("the file");
    eventually("the shard asks the origin", || shards.all(ANNA, |answer| answer.status == 403));
}

fn a_replica_that_stays_hot_expires_with_its_ttl_and_its_authorisation(ring: RingBody) {
    (0..2).for_each(|shard| expires(ring, shard));
}

fn expires(ring: RingBody, shard: usize) {
    let origin = WritableOrigin::start();
    let flags = ["--cache.mutable_ttl", "1s", "--cache.authorisation_ttl", "1s"];
    let House { node, .. } = &house(&origin, ring, &flags);
    let [mut mutable, mut immutable] = ["object", IMMUTABLE].map(|key| {
        origin.place(&target(key), b"old");
        Shards::connect(node, key).only(shard)
    });
    mutable.replicate(ANNA, b"old");
    immutable.replicate(BERT, b"old");
    origin.place(&target("object"), b"new");
    origin.refuse_key("bert-there", true);
    eventually("both have expired", || {
        mutable.all(ANNA, |answer| answer.body == b"new")
            & immutable.all(BERT, |answer| answer.status == 403)
    });
}
