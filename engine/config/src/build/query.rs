//! From the keys of `[query]` and `[search]` to typed values.

use super::Reader;
use crate::kind::Value;
use crate::{Config, QueryConfig, QueryRole, SearchConfig, endpoint_url};

impl Config {
    /// Memory of `nilas-query` for decoded columns. 0 turns the cache off.
    pub fn column_cache_bytes(&self) -> u64 {
        column_cache_bytes(&Reader::new(&self.settings))
    }
}

pub(super) fn column_cache_bytes(reader: &Reader<'_>) -> u64 {
    match reader.optional("query", "column_cache_bytes") {
        Some(_) => reader.size("query", "column_cache_bytes"),
        None => reader.size("query", "memory_bytes") / 2,
    }
}

pub(super) fn read(reader: &Reader<'_>) -> QueryConfig {
    let size = |name| reader.size("query", name);
    let count = |name| u32::try_from(reader.count("query", name)).expect("the table bounds it");
    QueryConfig {
        listen: reader.address("query", "listen"),
        role: match reader.text("query", "role").as_str() {
            "query" => QueryRole::Query,
            "write" => QueryRole::Write,
            _ => QueryRole::All,
        },
        node: url_or_listener(reader, reader.optional_text("query", "node"), "server"),
        storage_key: reader.optional_text("query", "storage_key"),
        table_ttl: reader.duration("query", "table_ttl"),
        table_cache_entries: count("table_cache_entries").into(),
        manifest_cache_bytes: size("manifest_cache_bytes"),
        footer_cache_bytes: size("footer_cache_bytes"),
        file_cache_bytes: size("file_cache_bytes"),
        memory_bytes: size("memory_bytes"),
        query_memory_bytes: size("query_memory_bytes"),
        spill_path: reader.path("query", "spill_path"),
        spill_bytes: size("spill_bytes"),
        timeout: reader.duration("query", "timeout"),
        upload_bytes: size("upload_bytes"),
        running_per_caller: count("running_per_caller"),
        queued_per_caller: count("queued_per_caller"),
    }
}

/// `url`, or else the URL of the `listen` address in `section`.
pub(super) fn url_or_listener(reader: &Reader<'_>, url: Option<String>, section: &str) -> String {
    match url {
        Some(url) => url.trim_end_matches('/').to_owned(),
        None => {
            let is_tls = reader.path("tls", "certificate").is_some();
            endpoint_url(reader.address(section, "listen"), is_tls)
        }
    }
}

pub(super) fn search(reader: &Reader<'_>) -> SearchConfig {
    let use_ancestor_index = reader.value("search", "use_ancestor_index");
    SearchConfig {
        cache_bytes: reader.size("search", "cache_bytes"),
        use_ancestor_index: matches!(use_ancestor_index, Value::Boolean(true)),
        index_rows_min: reader.count("search", "index_rows_min") as u64,
        index_delay: reader.duration("search", "index_delay"),
        catalog: reader.optional_text("search", "catalog"),
        visited_nodes_max: reader.count("search", "visited_nodes_max") as u64,
    }
}
