//! The table property that lists the intervals whose rows a scheduled worker has written.
//! A commit adds its ranges to those that the table has by then, so runs of different intervals never conflict.

use serde::Deserialize;

use crate::error::{ErrorKind, Result};
use crate::lakehouse::Table;

const PROPERTY_PREFIX: &str = "nilas.intervals.";
/// The property then has about 10 kB. Older ranges are dropped.
const RANGES_MAX: usize = 256;

/// Like a position, it is set by the commit that completes the transaction.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Intervals {
    pub(super) property: String,
    /// The ranges describe this table, and not another that has taken its name.
    table_uuid: String,
    /// Each is a start and an end, in microseconds since 1970.
    ranges: Vec<[i64; 2]>,
}

impl Intervals {
    pub(super) fn check(&self, table: &Table, branch: Option<&str>) -> Result<()> {
        if branch.is_some()
            || !self.property.starts_with(PROPERTY_PREFIX)
            || self.ranges.iter().any(|[start, end]| start >= end)
        {
            return Err(ErrorKind::InvalidInput.error(format!(
                "intervals need a table without a branch, a property that starts with \
                 {PROPERTY_PREFIX}, and ranges that start before they end"
            )));
        }
        if !table.metadata.uuid().to_string().eq_ignore_ascii_case(&self.table_uuid) {
            return Err(ErrorKind::Conflict.error(format!(
                "{} was created again, so {} describes another table",
                table.name, self.property
            )));
        }
        Ok(())
    }

    /// The property's value after the commit.
    pub(super) fn added_to(&self, table: &Table) -> String {
        let stored = table.metadata.properties().get(&self.property);
        let mut all: Vec<[i64; 2]> =
            stored.and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default();
        all.extend(&self.ranges);
        all.sort_unstable();
        all.dedup_by(|next, earlier| {
            let is_joined = next[0] <= earlier[1];
            if is_joined {
                earlier[1] = earlier[1].max(next[1]);
            }
            is_joined
        });
        serde_json::json!(all[all.len().saturating_sub(RANGES_MAX)..]).to_string()
    }
}
