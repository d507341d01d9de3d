//! How large a commit may make a table's metadata.
//! Clients take responses of up to 64 MiB (`catalog.answer_bytes_max`), which hold credentials too. Writes stop well
//! before that, so that a full table can still be read, and has room for the commits that repair it.

use crate::error::{Result, bad_request};

/// For new snapshots, and any other large addition.
const WRITABLE_BYTES_MAX: usize = 60 << 20;
const LOADABLE_BYTES_MAX: usize = 63 << 20;
/// Registration and earlier releases allow 64 MiB, and such a table needs room too. `nilas-query` can load it.
pub(crate) const FILE_BYTES_MAX: usize = 65 << 20;
pub(crate) const REGISTERED_BYTES_MAX: usize = 64 << 20;
/// Enough to change the retention or to drop a tag, with the new entry of the metadata log.
const REPAIR_BYTES_MAX: usize = 16 << 10;

pub(crate) fn check_growth(before: usize, after: usize, adds_snapshots: bool) -> Result<()> {
    let limit = if adds_snapshots || after > before + REPAIR_BYTES_MAX {
        WRITABLE_BYTES_MAX
    } else if before <= LOADABLE_BYTES_MAX {
        LOADABLE_BYTES_MAX
    } else {
        FILE_BYTES_MAX
    };
    if after > limit.max(before) {
        return Err(bad_request(format!(
            "the table's metadata would exceed {limit} bytes; expire snapshots first, with VACUUM"
        )));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_table_stays_loadable_and_can_be_repaired() {
        for full in [WRITABLE_BYTES_MAX, REGISTERED_BYTES_MAX] {
            assert!(check_growth(full, full + 1, true).is_err());
            assert!(check_growth(full, full + 100_000, false).is_err());
            assert!(check_growth(full, full + 1000, false).is_ok());
        }
        for limit in [LOADABLE_BYTES_MAX, FILE_BYTES_MAX] {
            assert!(check_growth(limit, limit + 1, false).is_err());
            assert!(check_growth(limit, limit - 1, true).is_ok());
        }
    }
}
