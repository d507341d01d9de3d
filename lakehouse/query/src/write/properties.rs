//! Checks table properties before they are stored. A malformed one would fail every later write, here or in
//! another engine, and one that names a location makes other callers and the catalog write there.

use iceberg::spec::{FormatVersion, TableProperties};
use nilas_base::HashMap;
use nilas_iceberg::maintenance::{ENABLED, GC_ENABLED, SETTING_PREFIX};

use super::definition::invalid;
use super::parquet_format;
use super::retention::policy::{PERIODS, SNAPSHOTS_MAX};
use crate::error::{ErrorKind, QueryError, Result};
use crate::service::Query;

/// Followed by a column's full name, these set something for that column.
pub(crate) const COLUMN_PREFIXES: [&str; 5] = [
    "write.metadata.metrics.column.",
    "write.parquet.bloom-filter-enabled.column.",
    "write.parquet.bloom-filter-fpp.column.",
    "write.parquet.bloom-filter-ndv.column.",
    "write.parquet.stats-enabled.column.",
];
/// How many days the platform keeps the rows of `nilas_sys.logs`.
pub(super) const LOG_RETENTION: &str = "nilas.logs.retention-days";
const LOCATIONS: [&str; 4] = [
    "write.data.path",
    "write.metadata.path",
    "write.folder-storage.path",
    "write.object-storage.path",
];

/// The value of the property `format-version`.
pub(crate) fn format_version(value: &str) -> Result<FormatVersion> {
    match value {
        "1" => Ok(FormatVersion::V1),
        "2" => Ok(FormatVersion::V2),
        "3" => Ok(FormatVersion::V3),
        other => Err(malformed(TableProperties::PROPERTY_FORMAT_VERSION, "1, 2 or 3", other)),
    }
}

/// Checks the values of the properties that Iceberg defines.
pub(crate) fn check_values(all: &HashMap<String, String>) -> Result<()> {
    for (key, value) in all {
        check_value(key, value)?;
    }
    let all = all.clone().into_iter().collect();
    let properties = TableProperties::new(&all);
    properties.metadata_compression_codec().map_err(invalid)?;
    properties.default_name_mapping().map_err(invalid)?;
    if properties.encryption_key_id().map_err(invalid)?.is_some() {
        return Err(ErrorKind::Unsupported.error("table encryption is not supported"));
    }
    parquet_format::compression(properties.parquet_compression_codec().map_err(invalid)?).map(drop)
}

/// Checks the properties that name locations. A table that is being created has no location yet.
pub(crate) fn check_paths(
    query: &Query,
    table_location: Option<&str>,
    properties: &HashMap<String, String>,
) -> Result<()> {
    for (key, folder) in properties.iter().filter(|(key, _)| LOCATIONS.contains(&key.as_str())) {
        let checked = query.service.lakehouse.check_folder(&query.caller, table_location, folder);
        checked.map_err(|error| error.kind.error(format!("{key} cannot be set: {error}")))?;
    }
    Ok(())
}

/// The ranges are those of Iceberg's Java library, which reads many numbers as 32-bit integers.
fn check_value(key: &str, value: &str) -> Result<()> {
    let number = |least: i64, most: i64| match value.parse() {
        Ok(number) if (least..=most).contains(&number) => Ok(()),
        _ => Err(malformed(key, &format!("a whole number from {least} to {most}"), value)),
    };
    let one_of = |choices: &[&str]| {
        if choices.contains(&value.to_lowercase().as_str()) {
            return Ok(());
        }
        Err(malformed(key, &format!("one of {}", choices.join(", ")), value))
    };
    match key {
        "" => Err(ErrorKind::InvalidInput.error("the name of a table property cannot be empty")),
        "commit.retry.num-retries"
        | "commit.retry.min-wait-ms"
        | "commit.retry.max-wait-ms"
        | "commit.retry.total-timeout-ms"
        | "commit.manifest.min-count-to-merge"
        | "write.metadata.previous-versions-max"
        | "write.parquet.dict-size-bytes" => number(0, i32::MAX.into()),
        "history.expire.min-snapshots-to-keep"
        | SNAPSHOTS_MAX
        | "write.parquet.row-group-size-bytes"
        | "write.parquet.page-size-bytes"
        | "write.parquet.page-row-limit" => number(1, i32::MAX.into()),
        "history.expire.max-snapshot-age-ms" | "history.expire.max-ref-age-ms" => {
            number(0, i64::MAX)
        }
        "write.target-file-size-bytes"
        | "write.delete.target-file-size-bytes"
        | "commit.manifest.target-size-bytes"
        | "read.split.target-size" => number(1, i64::MAX),
        "commit.manifest-merge.enabled" | GC_ENABLED | ENABLED => one_of(&["true", "false"]),
        "write.format.default" | "write.delete.format.default" => {
            one_of(&["parquet", "avro", "orc"])
        }
        "write.delete.mode" | "write.update.mode" | "write.merge.mode" => {
            one_of(&["copy-on-write", "merge-on-read"])
        }
        LOG_RETENTION => number(1, u16::MAX.into()),
        _ if PERIODS.contains(&key) => number(0, i64::MAX),
        _ if key.starts_with(SETTING_PREFIX) => {
            Err(ErrorKind::InvalidInput.error(format!("maintenance has no property {key}")))
        }
        _ if key.starts_with("write.") && key.ends_with(".distribution-mode") => {
            one_of(&["none", "hash", "range"])
        }
        _ if key.starts_with("write.") && key.ends_with(".isolation-level") => {
            one_of(&["serializable", "snapshot"])
        }
        _ if key == "write.metadata.metrics.default" || key.starts_with(COLUMN_PREFIXES[0]) => {
            check_metrics_mode(key, value)
        }
        _ => Ok(()),
    }
}

fn check_metrics_mode(key: &str, value: &str) -> Result<()> {
    let mode = value.to_lowercase();
    let length = mode.strip_prefix("truncate(").and_then(|rest| rest.strip_suffix(')'));
    let is_truncated = length.is_some_and(|length| length.parse::<i32>().is_ok_and(|it| it > 0));
    if is_truncated || ["none", "counts", "full"].contains(&mode.as_str()) {
        return Ok(());
    }
    Err(malformed(key, "none, counts, truncate(N) or full", value))
}

fn malformed(key: &str, expected: &str, value: &str) -> QueryError {
    ErrorKind::InvalidInput.error(format!("{key} must be {expected}, not '{value}'"))
}
