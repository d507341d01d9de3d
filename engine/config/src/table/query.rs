//! The keys of `[query]`. Only `nilas-query` acts on them; the node accepts them so that both processes can share a file.

use super::{BUDGET, DAY, KIB, Key, Kind, TIMEOUT, key};

/// A size for which 0 turns something off.
const OPTIONAL_BUDGET: Kind = Kind::Size { min: 0, max: 1 << 50 };

#[rustfmt::skip]
pub(super) const KEYS: &[Key] = &[
    key("query", "listen", Kind::Address, Some("127.0.0.1:9003"),
        "Address on which nilas-query serves HTTP and Flight SQL, with the settings of [tls]. The node ignores this \
         section."),
    key("query", "role", Kind::Choice(&["all", "query", "write"]), Some("all"),
        "query refuses writes, and write refuses queries, so that the two can run as separate processes."),
    key("query", "node", Kind::Endpoint, None,
        "The node's S3 endpoint, through which all files are read and written. Defaults to server.listen, with https \
         if tls.certificate is set."),
    key("query", "storage_key", Kind::Text, None,
        "The access key of the credential that is used for a caller with a bearer token if the catalog vends no \
         credentials. It is used only within the table's location."),
    key("query", "table_ttl", Kind::Duration { min_ns: 0, max_ns: DAY }, Some("30s"),
        "How long a catalog's response for a table is used before it is revalidated. It bounds the delay of external \
         commits and of revoked permissions."),
    key("query", "table_cache_entries", Kind::Count { min: 0, max: 10_000_000 }, Some("1000"),
        "Catalog responses that are cached, one per table and caller; 0 turns the cache off."),
    key("query", "manifest_cache_bytes", OPTIONAL_BUDGET, Some("256MiB"),
        "Memory for parsed table metadata, manifest lists and manifests; 0 turns the cache off."),
    key("query", "footer_cache_bytes", OPTIONAL_BUDGET, Some("256MiB"),
        "Memory for parsed Parquet footers and page indexes; 0 turns the cache off."),
    key("query", "file_cache_bytes", OPTIONAL_BUDGET, Some("0"),
        "Memory for metadata and delete files of up to 8 MiB, each cached for an hour. It is off by default, since \
         the node caches them."),
    key("query", "memory_bytes", BUDGET, Some("2GiB"),
        "Memory for the joins, sorts and aggregations of all running queries. The caches are additional."),
    key("query", "query_memory_bytes", BUDGET, Some("1GiB"),
        "The part of query.memory_bytes that one query may use. Beyond it, sorts and aggregations spill to disk."),
    key("query", "spill_path", Kind::Path, None,
        "An existing directory for spill files and uploads. Defaults to the system's temporary directory."),
    key("query", "spill_bytes", OPTIONAL_BUDGET, Some("10GiB"),
        "Disk space for the spill files and uploads of all running queries; 0 turns spilling off and refuses uploads."),
    key("query", "timeout", TIMEOUT, Some("300s"),
        "How long a query may run, including the time that the client takes to read the result. A query may wait in \
         the queue for as long again."),
    key("query", "upload_bytes", Kind::Size { min: KIB, max: 1 << 50 }, Some("1GiB"),
        "Maximum size of an uploaded file, both before and after decompression."),
    key("query", "running_per_caller", Kind::Count { min: 1, max: 10_000 }, Some("8"),
        "Queries that one access key or bearer token may run at a time; further ones are queued."),
    key("query", "queued_per_caller", Kind::Count { min: 0, max: 10_000 }, Some("32"),
        "Queries that one caller may have in the queue; further ones get 429."),
];
