//! The options of a database, their defaults and their limits.

use std::ops::RangeInclusive;

use nilas_base::{GIB, MIB};
use nilas_config::{parse_duration, parse_period, parse_size};
use serde::Deserialize;

use super::stream;
use crate::databases::Databases;
use crate::shared::error::{ApiError, ErrorKind, Result};
use crate::shared::logins;
use crate::shared::record::{Database, Durability, Kind, Placement, Record, check_name};
use crate::shared::registry::check_placement;

const DAY_MS: u64 = 24 * 3600 * 1000;
const IDLE_DEFAULT_MS: u64 = 5 * 60 * 1000;
const RETENTION_DEFAULT_MS: u64 = 7 * DAY_MS;
/// `idle_session_timeout` has 31 bits.
const IDLE_MS: RangeInclusive<u64> = 1000..=24 * DAY_MS;
const RETENTION_MS: RangeInclusive<u64> = 1000..=3650 * DAY_MS;
const MEMORY_BYTES: RangeInclusive<u64> = 64 * MIB..=1024 * GIB;
const CORES: RangeInclusive<f64> = 0.1..=1024.0;
/// Every server has databases with these names already.
const RESERVED_NAMES: [&str; 3] = ["postgres", "template0", "template1"];

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Options {
    name: String,
    idle: Option<String>,
    retention: Option<String>,
    durability: Option<Durability>,
    placement: Option<Placement>,
    memory: Option<String>,
    cpu: Option<f64>,
}

/// The options that can be changed later. A missing one keeps its value.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Adjustable {
    idle: Option<String>,
    retention: Option<String>,
    durability: Option<Durability>,
    memory: Option<String>,
    cpu: Option<f64>,
}

impl Options {
    /// The record has a new ID.
    pub(crate) fn into_record(self) -> Result<Record> {
        let Options { name, idle, retention, durability, placement, memory, cpu } = self;
        let mut record = Record::new(name, Kind::Database);
        record.placement = placement.unwrap_or(record.placement);
        record.database = Some(Database {
            id: Database::new_id(),
            generation: 1,
            idle_ms: IDLE_DEFAULT_MS,
            retention_ms: RETENTION_DEFAULT_MS,
            durability: Durability::Local,
            follows_cluster: true,
        });
        Adjustable { idle, retention, durability, memory, cpu }.apply(&mut record)?;
        Ok(record)
    }
}

impl Adjustable {
    pub(crate) fn sets_durability(&self) -> bool {
        self.durability.is_some()
    }

    pub(crate) fn apply(&self, record: &mut Record) -> Result<()> {
        if let Some(text) = &self.memory {
            let bytes = parse_size(text).filter(|bytes| MEMORY_BYTES.contains(bytes));
            record.memory_bytes =
                bytes.ok_or_else(|| invalid("memory must be a size from 64MiB to 1TiB"))?;
        }
        record.cpu = self.cpu.unwrap_or(record.cpu);
        if !CORES.contains(&record.cpu) {
            return Err(invalid("cpu must be a number of cores from 0.1 to 1024"));
        }
        let database = record.database.as_mut().expect("the record is that of a database");
        if let Some(durability) = self.durability {
            database.durability = durability;
            database.follows_cluster = false;
        }
        if let Some(text) = &self.idle {
            database.idle_ms = milliseconds(text, IDLE_MS)
                .ok_or_else(|| invalid("idle must be a duration from 1s to 24d, such as 5m"))?;
        }
        if let Some(text) = &self.retention {
            parse_period(text).map_err(|advice| invalid(format!("retention: {advice}")))?;
            database.retention_ms = milliseconds(text, RETENTION_MS).ok_or_else(|| {
                invalid("retention must be a duration from 1s to 3650d, such as 7d")
            })?;
        }
        Ok(())
    }
}

/// Checks that this platform can run a new or restored database.
pub(crate) async fn check(databases: &Databases, record: &Record) -> Result<()> {
    let name = record.name.as_str();
    check_name(name).map_err(invalid)?;
    if RESERVED_NAMES.contains(&name) {
        return Err(invalid(format!("Postgres reserves the name {name}; choose another")));
    }
    check_placement(databases, record).await.map_err(|(_, cause)| invalid(cause))?;
    stream::method(databases, record)?;
    logins::admin(databases, record).map(drop)
}

fn milliseconds(text: &str, range: RangeInclusive<u64>) -> Option<u64> {
    parse_duration(text).map(|duration| duration.as_millis() as u64).filter(|it| range.contains(it))
}

fn invalid(message: impl Into<String>) -> ApiError {
    ErrorKind::InvalidInput.error(message)
}
