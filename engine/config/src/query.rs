//! The `[query]` and `[search]` sections, which configure the separate process `nilas-query`.
//! No rule relates them to other sections, so their defaults can never keep a node from starting.

#[cfg(test)]
mod tests;

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

/// Which requests a query process accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QueryRole {
    /// Queries and writes.
    All,
    /// Only queries.
    Query,
    /// Only writes.
    Write,
}

/// `[query]`. A cache with the size 0 is off.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueryConfig {
    /// The address for HTTP and Flight SQL; port 0 takes any free one.
    pub listen: SocketAddr,
    /// Which requests are accepted.
    pub role: QueryRole,
    /// The URL of the node's S3 endpoint, without a trailing slash.
    pub node: String,
    /// The access key for callers with a bearer token, if the catalog vends no credentials.
    pub storage_key: Option<String>,
    /// How long a catalog's response is used without revalidation.
    pub table_ttl: Duration,
    /// Cached catalog responses.
    pub table_cache_entries: u64,
    /// Memory for parsed metadata, manifest lists and manifests.
    pub manifest_cache_bytes: u64,
    /// Memory for parsed Parquet footers.
    pub footer_cache_bytes: u64,
    /// Memory for raw metadata and delete files.
    pub file_cache_bytes: u64,
    /// Memory for the operators of all queries.
    pub memory_bytes: u64,
    /// Memory for the operators of one query.
    pub query_memory_bytes: u64,
    /// The directory for spill files and uploads, instead of the system's temporary directory.
    pub spill_path: Option<PathBuf>,
    /// Disk space for the spill files of all queries.
    pub spill_bytes: u64,
    /// How long a query may run.
    pub timeout: Duration,
    /// The largest upload.
    pub upload_bytes: u64,
    /// Queries that one caller may run at a time.
    pub running_per_caller: u32,
    /// Queries that one caller may have waiting.
    pub queued_per_caller: u32,
}

/// `[search]`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SearchConfig {
    /// Memory for decoded vectors, indexes, graphs and returned columns.
    pub cache_bytes: u64,
    /// Whether a snapshot without an index may use an ancestor's.
    pub use_ancestor_index: bool,
    /// The smallest table that gets background builds.
    pub index_rows_min: u64,
    /// The time without commits after which a background build starts.
    pub index_delay: Duration,
    /// The catalog of the S3 Vectors API; `None` means the only one.
    pub catalog: Option<String>,
    /// Nodes that one traversal may visit.
    pub visited_nodes_max: u64,
}

/// `http://host:port` or `https://host:port`, as this machine's clients reach an address.
pub fn endpoint_url(address: SocketAddr, is_tls: bool) -> String {
    let host = match address.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => IpAddr::V4(Ipv4Addr::LOCALHOST),
        IpAddr::V6(ip) if ip.is_unspecified() => IpAddr::V6(Ipv6Addr::LOCALHOST),
        ip => ip,
    };
    let scheme = if is_tls { "https" } else { "http" };
    format!("{scheme}://{}", SocketAddr::new(host, address.port()))
}
