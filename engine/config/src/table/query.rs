//! The keys of `[query]` and `[search]`.
//! Only `nilas-query` acts on them; the node accepts them so that both processes can share a file.

use super::{BUDGET, DAY, KIB, Key, Kind, SECOND, TIMEOUT, key};

/// A size for which 0 turns something off.
const OPTIONAL_BUDGET: Kind = Kind::Size { min: 0, max: 1 << 50 };

#[rustfmt::skip]
pub(super) const KEYS: &[Key] = &[
    key("query", "listen", Kind::Address, Some("127.0.0.1:9003"),
        "Address on which nilas-query serves HTTP and Flight SQL, with the settings of [tls]. If it is set, \
         the node's dashboard and nilas doctor monitor the process at this address."),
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
    key("query", "column_cache_bytes", OPTIONAL_BUDGET, None,
        "Memory for the decoded columns of data files that queries read often; 0 turns the cache off. Defaults to \
         half of query.memory_bytes."),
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
    key("search", "cache_bytes", BUDGET, Some("1GiB"),
        "Memory of nilas-query for decoded vectors, vector indexes, graphs and the columns that searches return. \
         Larger tables are searched by a scan."),
    key("search", "use_ancestor_index", Kind::Boolean, Some("false"),
        "Whether a snapshot without a vector index may use that of an ancestor. Rows deleted since then are masked, \
         and files added since then are scanned."),
    key("search", "index_rows_min", Kind::Count { min: 1, max: 1_000_000_000 }, Some("10000"),
        "Tables with fewer rows get no background index builds. CREATE INDEX builds for any size."),
    key("search", "index_delay", Kind::Duration { min_ns: 0, max_ns: 300 * SECOND }, Some("10s"),
        "How long a table must be without commits before a background index build starts. The build starts after 5 \
         minutes at the latest."),
    key("search", "catalog", Kind::Text, None,
        "The name of the [[catalog]] whose namespaces are the vector buckets of the S3 Vectors API. It can be left \
         out if there is only one."),
    key("search", "visited_nodes_max", Kind::Count { min: 1, max: 1_000_000_000 }, Some("10000000"),
        "Nodes that one graph traversal may visit before it fails."),
];
