//! The `nilas.toml` that a first start writes.
//! Users go on to edit it, so it is written as text with comments.

use std::path::Path;

use nilas_base::{GIB, MIB, random_bytes};
use nilas_engine::startup::generate_credential;
use nilas_service::memory::usable_bytes;
use toml_edit::Value;

use super::bucket::Bucket;
use super::ports::{ADMIN_OFFSET, GATEWAY_OFFSET, PLATFORM_OFFSET, POSTGRES_OFFSET, SQL_OFFSET};
use super::variables::ACCESS_KEY_PREFIX;
use crate::exit::Failure;

/// Assumed if the kernel does not report the machine's memory.
const MEMORY_BYTES_DEFAULT: u64 = 4 * GIB;
/// The smallest total of which every share is a valid setting.
const BUDGET_BYTES_MIN: u64 = 200 * MIB;
/// SQL needs most of the cores, so the node gets one shard for this many, and for each GiB of the budget.
const CORES_PER_SHARD: usize = 4;
/// Gives the logs of a shard 32 MiB, which is two segments of WAL. The store is allocated at once, hence the limit.
const STORE_BYTES_PER_SHARD: u64 = 256 * MIB;
const STORE_BYTES_MAX: u64 = GIB;
/// The file may be for an existing lake or a copy, whose owner has not agreed to lose snapshots.
const MAINTENANCE_OFF: &str = "maintenance = false";

/// Changes a rendered file into that of a lake which begins empty.
pub(super) fn for_new_lake(text: &str) -> String {
    text.replace(&format!("\n{MAINTENANCE_OFF}"), "\nmaintenance = true")
}

pub(super) fn render(port: u16, bucket: Option<&Bucket>) -> Result<String, Failure> {
    let services = services(port, bucket).map_err(|error| error.to_string())?;
    let resources = resources(port, memory_bytes(), nilas_shards::available_cores());
    Ok(format!("{services}{resources}"))
}

/// The text ends within `[write_back]`.
fn services(port: u16, bucket: Option<&Bucket>) -> std::io::Result<String> {
    let credential = generate_credential()?;
    let access_key =
        format!("{ACCESS_KEY_PREFIX}{}", &credential.access_key[ACCESS_KEY_PREFIX.len()..]);
    let secret_key = credential.secret_key.expose();
    let session_secret = hex::encode(random_bytes::<32>()?);
    let hint_secret = hex::encode(random_bytes::<32>()?);
    let platform_port = port + PLATFORM_OFFSET;
    let (gateway_port, postgres_port) = (port + GATEWAY_OFFSET, port + POSTGRES_OFFSET);
    let location = match bucket {
        Some(Bucket { location, .. }) => format!("s3://{}/{}", location.bucket, location.key),
        None => "s3://lake/nilas".to_owned(),
    };
    let layout = Value::from(format!("{location}/_nilas/layout.json"));
    let location = Value::from(location);
    let origin = match bucket {
        Some(bucket) => format!(
            "{}\n\n[buckets]\nallow = [{}]",
            bucket.origin,
            Value::from(&bucket.location.bucket),
        ),
        None => "kind = \"local\"\npath = \"data\"".to_owned(),
    };
    Ok(format!(
        r#"# Written by the first `nilas up`, which never changes it again. Paths are relative to this directory.
# `nilas config explain KEY` describes a setting. Restart `nilas up` after a change.

[origin]
{origin}

[[credentials]]
access_key = "{access_key}"
secret_key = "{secret_key}"

[auth]
session_secret = "{session_secret}"

[platform]
listen = "127.0.0.1:{platform_port}"
gateway_listen = "127.0.0.1:{gateway_port}"
postgres_listen = "127.0.0.1:{postgres_port}"
location = {location}
access_key = "{access_key}"
catalog = true
{MAINTENANCE_OFF}  # compacts tables, expires old snapshots and deletes unused files
postgres = "managed"
path = "platform"
secrets_path = "secrets"
# sandbox = "off"  # runs workers without a sandbox, where they can read this file and the secrets

[[catalog]]
name = "lake"
url = "http://127.0.0.1:{platform_port}/catalog"
oauth2_client_id = "{access_key}"
oauth2_client_secret = "{secret_key}"
hint_secret = "{hint_secret}"

# The node keeps the WAL of databases here until it is in the bucket. Other writes go straight to the bucket.
[write_back]
path = "nilas.store"
layout = {layout}
"#
    ))
}

/// The settings that depend on the machine. The text begins within `[write_back]`.
fn resources(port: u16, memory_bytes: u64, cores: usize) -> String {
    let budget = (memory_bytes / 4).max(BUDGET_BYTES_MIN);
    let percent = |share: u64| format!("\"{}MiB\"", budget * share / 100 / MIB);
    let shards = ((cores / CORES_PER_SHARD) as u64).min(budget / GIB).max(1);
    let store_mib = (shards * STORE_BYTES_PER_SHARD).min(STORE_BYTES_MAX) / MIB;
    format!(
        r#"bytes = "{store_mib}MiB"

[server]
listen = "127.0.0.1:{port}"
admin = "127.0.0.1:{admin_port}"
shards = {shards}
pin = false
drain_idle_timeout = "50ms"

# The sizes below add up to about a quarter of the memory of the machine at the first start.
[query]
listen = "127.0.0.1:{sql_port}"
memory_bytes = {all_queries}
query_memory_bytes = {one_query}
column_cache_bytes = {columns}
manifest_cache_bytes = {small}
footer_cache_bytes = {small}

[search]
cache_bytes = {search}

[tables]
memory_bytes = {medium}
footer_bytes = {tiny}

[heat]
memory_bytes = {tiny}

[limits]
buffer_bytes = {medium}

[cache]
data_bytes = {data}
metadata_bytes = {medium}
mapping_bytes = {small}
write_allocate = "all"
"#,
        admin_port = port + ADMIN_OFFSET,
        sql_port = port + SQL_OFFSET,
        all_queries = percent(36),
        one_query = percent(30),
        columns = percent(10),
        data = percent(19),
        search = percent(12),
        medium = percent(5),
        small = percent(2),
        tiny = percent(1),
    )
}

/// Of the machine, or of the container if that has less.
fn memory_bytes() -> u64 {
    usable_bytes(Path::new("/")).unwrap_or(MEMORY_BYTES_DEFAULT)
}

#[cfg(test)]
mod tests {
    use nilas_config::{Inputs, parse_size};

    use super::*;

    #[test]
    fn the_file_is_valid_and_fits_a_quarter_of_any_machine() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for memory_bytes in [256 * MIB, GIB, 7 * GIB + 1, 64 * GIB, 4096 * GIB] {
            for cores in [1, 2, 16, 384] {
                let text = services(9000, None).unwrap() + &resources(9000, memory_bytes, cores);
                std::fs::write(&file, &text).unwrap();
                let arguments = vec![file.path().display().to_string()];
                let inputs = Inputs { arguments, variables: Vec::new(), cores };
                let order = nilas_config::load(&inputs).unwrap();
                assert!(
                    matches!(order, nilas_config::Order::Run { config, .. } if config.warnings.is_empty())
                );

                let budgets = text.lines().filter(|line| !line.starts_with("query_memory_bytes"));
                let sizes = budgets.filter_map(|line| line.split_once("_bytes = "));
                let total: u64 = sizes.map(|it| parse_size(it.1.trim_matches('"')).unwrap()).sum();
                assert!(total <= (memory_bytes / 4).max(BUDGET_BYTES_MIN), "{text}");
                assert!(total > memory_bytes / 5, "{text}");
            }
        }
    }
}
