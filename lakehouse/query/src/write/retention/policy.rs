//! The periods and counts by which a table's snapshots expire and its files are deleted.
//! They are Iceberg's properties where those exist. A malformed one is an error, since a default could delete too early.

use iceberg::spec::TableMetadata;

use crate::error::{ErrorKind, Result};

pub(crate) const SNAPSHOTS_MAX: &str = "nilas.maintenance.max-snapshots";
const SNAPSHOT_AGE_MIN: &str = "nilas.maintenance.min-snapshot-age-ms";
const DELETE_AFTER: &str = "nilas.maintenance.delete-after-ms";
const ORPHAN_AGE: &str = "nilas.maintenance.orphan-age-ms";
pub(crate) const WRITER_IDLE_MAX: &str = "nilas.maintenance.max-writer-idle-ms";
/// The properties that hold milliseconds.
pub(crate) const PERIODS: [&str; 4] = [SNAPSHOT_AGE_MIN, DELETE_AFTER, ORPHAN_AGE, WRITER_IDLE_MAX];
const SNAPSHOT_AGE_MAX: &str = "history.expire.max-snapshot-age-ms";

const HOUR_MS: i64 = 3_600_000;
pub(crate) const DAY_MS: i64 = 24 * HOUR_MS;
const SNAPSHOTS_MAX_DEFAULT: usize = 1000;

/// What a table's properties say.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Policy {
    /// The table's retention, which a branch can override.
    pub snapshots: Limits,
    pub reference_age_max_ms: i64,
    /// How long automatic expiry keeps a snapshot after it was last current, for those who still use it.
    pub snapshot_age_min_ms: i64,
    /// How long a file waits on a deletion list.
    pub delete_after_ms: i64,
    /// How long a writer has to commit a file.
    pub orphan_age_ms: i64,
    pub writer_idle_max_ms: i64,
    explicit_count_max: Option<usize>,
}

/// The retention of one branch.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Limits {
    pub age_max_ms: i64,
    pub count_min: usize,
    pub count_max: usize,
}

impl Policy {
    pub(crate) fn of(metadata: &TableMetadata) -> Result<Self> {
        let number = |name: &str| -> Result<Option<i64>> {
            let Some(text) = metadata.properties().get(name) else { return Ok(None) };
            match text.parse::<i64>() {
                Ok(number) if number >= 0 => Ok(Some(number)),
                _ => Err(ErrorKind::InvalidInput.error(format!(
                    "the table property {name} must be a whole number from 0, not '{text}'; \
                     correct it with ALTER TABLE ... SET TBLPROPERTIES"
                ))),
            }
        };
        // The library's errors name neither the property nor its value.
        for name in [
            SNAPSHOT_AGE_MAX,
            "history.expire.min-snapshots-to-keep",
            "history.expire.max-ref-age-ms",
        ] {
            number(name)?;
        }
        let properties = metadata.table_properties();
        let age_max_ms = properties.max_snapshot_age_ms()?;
        let explicit_count_max = number(SNAPSHOTS_MAX)?.map(|count| count as usize);
        // An age that the owner has chosen is a promise, which the default count must not break.
        let has_age = metadata.properties().contains_key(SNAPSHOT_AGE_MAX);
        let count_default = if has_age { usize::MAX } else { SNAPSHOTS_MAX_DEFAULT };
        Ok(Self {
            snapshots: Limits {
                age_max_ms,
                count_min: properties.min_snapshots_to_keep()?,
                count_max: explicit_count_max.unwrap_or(count_default),
            },
            reference_age_max_ms: properties.max_ref_age_ms()?,
            snapshot_age_min_ms: number(SNAPSHOT_AGE_MIN)?.unwrap_or(HOUR_MS.min(age_max_ms)),
            delete_after_ms: number(DELETE_AFTER)?.unwrap_or(DAY_MS),
            orphan_age_ms: number(ORPHAN_AGE)?.unwrap_or(3 * DAY_MS),
            writer_idle_max_ms: number(WRITER_IDLE_MAX)?.unwrap_or(i64::MAX),
            explicit_count_max,
        })
    }

    /// The limits of a branch with these settings of its own.
    pub(crate) fn of_branch(&self, count_min: Option<i32>, age_max_ms: Option<i64>) -> Limits {
        let mut limits = self.snapshots;
        if let Some(count_min) = count_min {
            limits.count_min = count_min as usize;
        }
        if let Some(age_max_ms) = age_max_ms {
            limits.age_max_ms = age_max_ms;
            limits.count_max = self.explicit_count_max.unwrap_or(usize::MAX);
        }
        limits
    }
}
