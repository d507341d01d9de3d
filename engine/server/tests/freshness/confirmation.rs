//! Which files skip revalidation with default settings, and when those that are immutable only by their name are
//! confirmed at the origin again.

use nilas_origin::OriginOperation;
use nilas_shards::RingBody;
use tempfile::TempDir;

use crate::node::{MANIFEST_LIST, TestNode, UUID};
use crate::origin::WritableOrigin;
use crate::time::eventually;
use crate::{default_node_before, on_both_bodies, target};

on_both_bodies! {
    table_files_are_immutable_once_their_metadata_was_read
    table_files_are_immutable_once_their_metadata_was_listed
    files_that_only_look_like_a_tables_are_revalidated
    a_named_file_is_confirmed_after_the_authorisation_ttl_and_a_declared_one_never
    a_named_file_is_confirmed_after_a_restart_and_a_declared_one_never
    an_unconfirmed_file_is_served_in_an_outage
    a_client_can_demand_a_revalidation
}

const ICEBERG_METADATA: &str = "iceberg/metadata/v1.metadata.json";
const DELTA_COMMIT: &str = "delta/_delta_log/00000000000000000000.json";
/// A file that shows a table's root, and a write-once file of that table. `ID` stands for a UUID.
const TABLES: [(&str, &str); 4] = [
    (ICEBERG_METADATA, "iceberg/data/day=1/00000-0-ID-00001.parquet"),
    ("spark/metadata/snap-1-1-ID.avro", "spark/metadata/ID-m0.avro"),
    (
        "snowflake/metadata/00001-ID.metadata.json",
        "snowflake/data/snow_A5WYPKGO_2o_APgwTeNOAxg_0_1_002.parquet",
    ),
    (DELTA_COMMIT, "delta/day=1/part-00000-ID-c000.snappy.parquet"),
];
const DECLARED: &str = "archive/2020.csv";
const GLOB: [&str; 2] = ["--cache.immutable_globs", "lake/archive/**"];

fn read(node: &TestNode, key: &str) -> String {
    node.client().get(&target(key), &[]).text()
}

/// Writes an object behind the node, and returns its key.
fn place(node: &TestNode, pattern: &str) -> String {
    let key = pattern.replace("ID", UUID);
    node.place(&key, b"old");
    key
}

fn is_warm(node: &TestNode, key: &str) -> bool {
    let before = node.origin_requests();
    assert_eq!(read(node, key), "old", "{key}");
    node.origin_requests() == before
}

fn listings(node: &TestNode) -> u64 {
    node.origin_counts().of(OriginOperation::List).requests
}

fn table_files_are_immutable_once_their_metadata_was_read(ring: RingBody) {
    let node = TestNode::start_with_defaults(ring, &[]);
    for (metadata, file) in TABLES {
        let [metadata, file] = [metadata, file].map(|pattern| place(&node, pattern));
        assert_eq!(read(&node, &metadata), "old");
        // No listing can show the root now.
        std::fs::remove_file(node.bucket_directory().join(metadata)).expect("the object");
        eventually(&file, || is_warm(&node, &file));
    }
}

fn table_files_are_immutable_once_their_metadata_was_listed(ring: RingBody) {
    let node = TestNode::start_with_defaults(ring, &[]);
    for (metadata, file) in TABLES {
        let [_, file] = [metadata, file].map(|pattern| place(&node, pattern));
        eventually(&file, || is_warm(&node, &file));
    }
    assert_eq!(listings(&node), 5, "one for each Iceberg table, and two for the Delta table");
}

fn files_that_only_look_like_a_tables_are_revalidated(ring: RingBody) {
    let node = TestNode::start_with_defaults(ring, &[]);
    let keys = [
        ICEBERG_METADATA,
        "iceberg/metadata/accounts.avro",
        "iceberg/data/prices.parquet",
        "iceberg/data/ID/part-0.parquet",
        "iceberg/data/ID.csv",
        "iceberg/data/snow_depth_by_station_in_cm_2024_01.parquet",
        DELTA_COMMIT,
        "delta/_delta_log/_last_checkpoint",
        "delta/part-0.parquet",
        "docs/metadata/prices.csv.metadata.json",
        "docs/data/ID.parquet",
        "notes/_delta_log/readme.json",
        "notes/part-00000-ID-c000.snappy.parquet",
    ]
    .map(|pattern| place(&node, pattern));
    keys.iter().for_each(|key| assert_eq!(read(&node, key), "old"));
    eventually("docs/ and notes/ are checked for both formats", || {
        listings(&node) >= 4 && node.origin_counts().in_flight == 0
    });
    for key in &keys {
        assert_eq!(read(&node, key), "old");
        node.place(key, b"newer");
        assert_eq!(read(&node, key), "newer", "{key}");
    }
}

fn origin_with_both_files() -> WritableOrigin {
    let origin = WritableOrigin::start();
    origin.place(&target(MANIFEST_LIST), b"old");
    origin.place(&target(DECLARED), b"old");
    origin
}

fn a_named_file_is_confirmed_after_the_authorisation_ttl_and_a_declared_one_never(ring: RingBody) {
    let (origin, path) = (origin_with_both_files(), target(MANIFEST_LIST));
    let flags = [GLOB, ["--cache.authorisation_ttl", "100ms"]].concat();
    let node = default_node_before(&origin, ring, &flags);
    assert_eq!(read(&node, DECLARED), "old");
    eventually("it is confirmed", || {
        assert_eq!(read(&node, MANIFEST_LIST), "old");
        origin.requests("HEAD", &path) > 0
    });
    assert_eq!(origin.requests("GET", &path), 1, "a confirmation has no body");
    origin.place(&path, b"newer");
    eventually("an overwrite shows", || read(&node, MANIFEST_LIST) == "newer");
    origin.refuse_reads(Some(404));
    eventually("a delete shows", || node.client().get(&path, &[]).status == 404);
    assert_eq!(read(&node, DECLARED), "old");
    assert_eq!(origin.reads(&target(DECLARED)), 1);
}

fn a_client_can_demand_a_revalidation(ring: RingBody) {
    let (origin, path) = (origin_with_both_files(), target(DECLARED));
    let node = default_node_before(&origin, ring, &GLOB);
    let read_with = |value| node.client().get(&path, &[("cache-control", value)]).text();
    assert_eq!(read(&node, DECLARED), "old");
    assert_eq!(read_with("max-age=0"), "old");
    origin.refuse_reads(Some(500));
    assert!(node.client().get(&path, &[("cache-control", "max-age=0")]).status >= 500);
    assert_eq!(read(&node, DECLARED), "old", "other clients are served in the outage");
    origin.refuse_reads(None);
    origin.place(&path, b"newer");
    assert_eq!(read_with("no-cache"), "old");
    eventually("the origin is trusted again", || read_with("max-age=0") == "newer");
    assert_eq!(read(&node, DECLARED), "newer");
    let reads = origin.reads(&path);
    assert_eq!(read(&node, DECLARED), "newer");
    assert_eq!(origin.reads(&path), reads);
}

fn start_on_disk(origin: &WritableOrigin, ring: RingBody, disk: &TempDir) -> TestNode {
    let path = ["--disk.path", disk.path().to_str().expect("a temporary path is text")];
    let budgets = ["--disk.data_bytes", "34MiB", "--disk.metadata_bytes", "32MiB"];
    let small = ["--disk.mapping_bytes", "16MiB", "--cache.block_bytes", "1MiB"];
    let node = default_node_before(origin, ring, &[&path[..], &budgets, &small, &GLOB].concat());
    eventually("it has recovered", || !node.node().metrics().is_recovering());
    node
}

/// The disk of a node that has read both files and stopped.
fn warm_disk(origin: &WritableOrigin, ring: RingBody) -> TempDir {
    let disk = tempfile::tempdir().expect("a folder for the disk");
    let node = start_on_disk(origin, ring, &disk);
    // The second read admits the bytes to the disk.
    for key in [MANIFEST_LIST, DECLARED].repeat(2) {
        assert_eq!(read(&node, key), "old");
    }
    drop(node);
    disk
}

fn a_named_file_is_confirmed_after_a_restart_and_a_declared_one_never(ring: RingBody) {
    let origin = origin_with_both_files();
    let disk = warm_disk(&origin, ring);
    let node = start_on_disk(&origin, ring, &disk);
    for (key, methods) in [(MANIFEST_LIST, &["HEAD"][..]), (DECLARED, &[])] {
        let read_twice = || (0..2).for_each(|_| assert_eq!(read(&node, key), "old"));
        assert_eq!(origin.methods_during(&target(key), read_twice), methods, "{key}");
    }
    drop(node);
    origin.place(&target(MANIFEST_LIST), b"newer");
    assert_eq!(read(&start_on_disk(&origin, ring, &disk), MANIFEST_LIST), "newer");
}

fn an_unconfirmed_file_is_served_in_an_outage(ring: RingBody) {
    let (origin, path) = (origin_with_both_files(), target(MANIFEST_LIST));
    let disk = warm_disk(&origin, ring);
    let expiring = default_node_before(&origin, ring, &["--cache.authorisation_ttl", "100ms"]);
    assert_eq!(read(&expiring, MANIFEST_LIST), "old");
    origin.refuse_reads(Some(503));
    for node in [expiring, start_on_disk(&origin, ring, &disk)] {
        let before = origin.reads(&path);
        eventually("a confirmation fails", || {
            assert_eq!(read(&node, MANIFEST_LIST), "old");
            origin.reads(&path) > before
        });
    }
}
