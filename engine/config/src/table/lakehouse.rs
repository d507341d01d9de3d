//! `[query]` and `[search]` configure `nilas-query`, and `[platform]` configures `nilas-platform`. The node accepts
//! them so that all processes can share a file. No rule relates them to other sections, so they can never keep a node
//! from starting.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use nilas_base::{KIB, Secret};

use super::{BUDGET, DAY, Kind, SECOND, TIMEOUT, key, server, tls};
use crate::typed::Choice;
use crate::{KeyIndex, Settings, endpoint_url};

/// A size for which 0 turns something off.
const OPTIONAL_BUDGET: Kind = Kind::Size { min: 0, max: 1 << 50 };

section! {
    #[derive(Clone, Debug, PartialEq, Eq)]
    struct QueryConfig from query(settings: &Settings) {
        listen: SocketAddr = key(Kind::Address, Some("127.0.0.1:9003"),
            "Address on which nilas-query serves HTTP and Flight SQL, with the settings of [tls]. If it is set, \
             the node's dashboard and nilas doctor monitor the process at this address.");
        role: QueryRole = key(QueryRole::KIND, Some("all"),
            "query refuses writes, and write refuses queries, so that the two can run as separate processes.");
        node = key(Kind::Endpoint, None,
            "The node's S3 endpoint, through which all files are read and written. Defaults to server.listen, with https \
             if tls.certificate is set.");
        storage_key: Option<String> = key(Kind::Text, None,
            "The access key of the credential that is used for a caller with a bearer token if the catalog vends no \
             credentials. It is used only within the table's location.");
        table_ttl: Duration = key(Kind::Duration { min_ns: 0, max_ns: DAY }, Some("0s"),
            "How long a catalog's response for a table is used before it is revalidated. It bounds the delay of external \
             commits and of revoked permissions. 0s: every query revalidates.");
        table_cache_entries: u64 = key(Kind::Count { min: 0, max: 10_000_000 }, Some("1000"),
            "Catalog responses that are cached, one per table and caller; 0 turns the cache off.");
        manifest_cache_bytes: u64 = key(OPTIONAL_BUDGET, Some("256MiB"),
            "Memory for parsed table metadata, manifest lists and manifests; 0 turns the cache off.");
        footer_cache_bytes: u64 = key(OPTIONAL_BUDGET, Some("256MiB"),
            "Memory for parsed Parquet footers and page indexes; 0 turns the cache off.");
        file_cache_bytes: u64 = key(OPTIONAL_BUDGET, Some("0"),
            "Memory for metadata and delete files of up to 8 MiB, each cached for an hour. It is off by default, since \
             the node caches them.");
        column_cache_bytes = key(OPTIONAL_BUDGET, None,
            "Memory for the decoded columns of data files that queries read often; 0 turns the cache off. Defaults to \
             half of query.memory_bytes.");
        memory_bytes: u64 = key(BUDGET, Some("2GiB"),
            "Memory for the joins, sorts and aggregations of all running queries. The caches are additional.");
        query_memory_bytes: u64 = key(BUDGET, Some("1GiB"),
            "The part of query.memory_bytes that one query may use. Beyond it, sorts and aggregations spill to disk.");
        spill_path: Option<PathBuf> = key(Kind::Path, None,
            "An existing directory for spill files and uploads. Defaults to the system's temporary directory.");
        spill_bytes: u64 = key(OPTIONAL_BUDGET, Some("10GiB"),
            "Disk space for the spill files and uploads of all running queries; 0 turns spilling off and refuses uploads.");
        timeout: Duration = key(TIMEOUT, Some("300s"),
            "How long a query may run, including the time that the client takes to read the result. A query may wait in \
             the queue for as long again.");
        upload_bytes: u64 = key(Kind::Size { min: KIB, max: 1 << 50 }, Some("1GiB"),
            "Maximum size of an uploaded file, both before and after decompression.");
        running_per_caller: u32 = key(Kind::Count { min: 1, max: 10_000 }, Some("8"),
            "Queries that one access key or bearer token may run at a time; further ones are queued.");
        queued_per_caller: u32 = key(Kind::Count { min: 0, max: 10_000 }, Some("32"),
            "Queries that one caller may have in the queue; further ones get 429.");
    }
    computed {
        listen_is_set: bool = settings.is_set(query::listen);
        /// The URL of the node's S3 endpoint, without a trailing slash.
        node: String = url_or_listener(settings, query::node, server::listen);
        column_cache_bytes: u64 = settings.read::<Option<u64>>(query::column_cache_bytes)
            .unwrap_or(settings.read::<u64>(query::memory_bytes) / 2);
    }
}

/// Which requests a query process accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QueryRole {
    All,
    Query,
    Write,
}

section! {
    #[derive(Clone, Debug, PartialEq, Eq)]
    struct SearchConfig from search(settings: &Settings) {
        cache_bytes: u64 = key(BUDGET, Some("1GiB"),
            "Memory of nilas-query for decoded vectors, vector indexes, graphs and the columns that searches return. \
             Larger tables are searched by a scan.");
        use_ancestor_index: bool = key(Kind::Boolean, Some("false"),
            "Whether a snapshot without a vector index may use that of an ancestor. Rows deleted since then are masked, \
             and files added since then are scanned.");
        index_rows_min: u64 = key(Kind::Count { min: 1, max: 1_000_000_000 }, Some("10000"),
            "Tables with fewer rows get no background index builds. CREATE INDEX builds for any size.");
        index_delay: Duration = key(Kind::Duration { min_ns: 0, max_ns: 300 * SECOND }, Some("10s"),
            "How long a table must be without commits before a background index build starts. The build starts after 5 \
             minutes at the latest.");
        catalog: Option<String> = key(Kind::Text, None,
            "The name of the [[catalog]] whose namespaces are the vector buckets of the S3 Vectors API. It can be left \
             out if there is only one.");
        visited_nodes_max: u64 = key(Kind::Count { min: 1, max: 1_000_000_000 }, Some("10000000"),
            "Nodes that one graph traversal may visit before it fails.");
    }
}

section! {
    #[derive(Clone, Debug)]
    struct PlatformConfig from platform(settings: &Settings) {
        listen: SocketAddr = key(Kind::Address, Some("127.0.0.1:9004"),
            "Address on which nilas-platform serves its API, with the settings of [tls].");
        location = key(Kind::Text, Some("s3://lake/nilas"),
            "The bucket and prefix of the catalog's state, new tables, code and databases' backups. All requests go through \
             query.node.");
        access_key: Option<String> = key(Kind::Text, None,
            "The access key of the credential that nilas-platform itself uses. It needs the mode admin, and must cover \
             platform.location and all tables.");
        catalog: bool = key(Kind::Boolean, Some("false"),
            "Whether to serve an Iceberg REST catalog under /catalog.");
        maintenance: bool = key(Kind::Boolean, Some("false"),
            "Whether to compact all tables of the built-in catalog, expire their snapshots and delete their unused files.");
        maintenance_interval: Duration = key(Kind::Duration { min_ns: SECOND, max_ns: DAY }, Some("1m"),
            "The time between two maintenance passes over a table that keeps changing.");
        query = key(Kind::Endpoint, None,
            "The URL of nilas-query. Defaults to query.listen, with https if tls.certificate is set.");
        postgres | postgres_file: Option<Secret> = key(Kind::Secret, None,
            "The database for workers' jobs and queues: a postgres:// URL, or managed for a private server under \
             platform.path, without backups. If unset, there are no workers, containers or databases.");
        path: Option<PathBuf> = key(Kind::Path, None,
            "A directory for unpacked code and images, sandboxes, volumes, databases and the managed Postgres server. \
             Workers, containers and databases need it.");
        secrets_path: Option<PathBuf> = key(Kind::Path, None,
            "A directory with one file for each secret that a deployment may name.");
        runs_max: usize = key(Kind::Count { min: 1, max: 10_000 }, Some("8"),
            "Jobs that this process runs at a time.");
        sandbox: SandboxMode = key(SandboxMode::KIND, Some("auto"),
            "auto: run workers only in a sandbox. required: the same, but a platform that can start neither sandboxes \
             nor Pods does not start. off: run workers as plain child processes, which can read this process's files.");
        gateway_listen: SocketAddr = key(Kind::Address, Some("127.0.0.1:9005"),
            "Address on which containers are served, by the first label of the host name, with the settings of [tls].");
        postgres_listen: SocketAddr = key(Kind::Address, Some("127.0.0.1:9006"),
            "Address on which databases are served, with the certificate of [tls].");
        host: Option<String> = key(Kind::Text, None,
            "The DNS name or IP address, without a port, at which clients, nodes and Pods reach nilas-platform. Defaults \
             to the address of each listener.");
        s3_endpoint = key(Kind::Endpoint, None,
            "The node's S3 endpoint as the catalog's clients reach it, such as a load balancer. Defaults to query.node, or to \
             the host that a client asked for if the node listens on all addresses of this machine.");
        memory_max = key(Kind::Size { min: 0, max: 1 << 50 }, Some("0"),
            "The memory that runs, containers and databases may reserve on this machine. Further work waits. 0 means \
             no limit.");
        cpu_max = key(Kind::Decimal { max: 100_000 }, Some("0"),
            "The cores that runs, containers and databases may reserve on this machine. Further work waits. 0 means no \
             limit.");
        kubernetes_namespace: Option<String> = key(Kind::Text, None,
            "The namespace for the Pods of the placement kubernetes. The cluster is found through KUBECONFIG or the \
             service account. If unset, that placement is refused.");
        kubernetes_image: Option<String> = key(Kind::Text, None,
            "The image in which Pods run code and databases: this version of Nilas with Python, Node and Postgres.");
        kubernetes_runtime_class: Option<String> = key(Kind::Text, None,
            "The runtime class of all Pods, such as one for Kata Containers or gVisor.");
        kubernetes_claim_size: u64 = key(Kind::Size { min: 1 << 20, max: 1 << 50 }, Some("10GiB"),
            "The storage that the claim of a new volume or database requests.");
    }
    computed {
        /// `s3://BUCKET/PREFIX`, without a trailing slash.
        location: String = url(settings, platform::location).expect("it has a default");
        /// The URL of `nilas-query`, without a trailing slash.
        query: String = url_or_listener(settings, platform::query, query::listen);
        /// The node's URL for the catalog's clients, without a trailing slash.
        s3_endpoint: Option<String> = url(settings, platform::s3_endpoint);
        gateway_listen_is_set: bool = settings.is_set(platform::gateway_listen);
        postgres_listen_is_set: bool = settings.is_set(platform::postgres_listen);
        /// The bound on all reservations of memory, in bytes.
        memory_max: Option<u64> = Some(settings.read::<u64>(platform::memory_max)).filter(|bytes| *bytes > 0);
        /// The bound on all reservations of CPU, in cores.
        cpu_max: Option<f64> = Some(settings.read::<f64>(platform::cpu_max)).filter(|cores| *cores > 0.0);
    }
}

/// Whether workers run in a sandbox.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SandboxMode {
    /// They do, and the platform does not start if nothing could run.
    Required,
    /// They do, and are refused on a machine without sandboxes.
    Auto,
    Off,
}

/// A URL without a trailing slash.
fn url(settings: &Settings, key: KeyIndex) -> Option<String> {
    Some(settings.read::<Option<String>>(key)?.trim_end_matches('/').to_owned())
}

/// The URL of `key`, or else that of the address `listen`.
fn url_or_listener(settings: &Settings, key: KeyIndex, listen: KeyIndex) -> String {
    let is_tls = settings.is_set(tls::certificate);
    url(settings, key).unwrap_or_else(|| endpoint_url(settings.read(listen), is_tls))
}
