//! `_nilas/maintenance.json`: the records of all tables, and a lease on the work.
//! The records spare a restarted process from opening every table. The lease spares two processes from compacting the
//! same files, and is no lock: a process that cannot write it goes on, so that a full disk can still be freed.

use std::collections::{BTreeMap, BTreeSet};

use object_store::ObjectStoreExt;
use serde::{Deserialize, Serialize};

use super::Maintenance;
use super::record::Record;
use super::target::Target;
use crate::shared::document::{Document, Format};
use crate::shared::error::{ErrorKind, Result};

const OBJECT: &str = "_nilas/maintenance.json";
/// A table that has missed a daily pass is no longer one of the workers'.
const DAILY_RECORD_AGE_MAX_MS: i64 = 2 * 86_400_000;

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
struct Ledger {
    lease: Option<Lease>,
    tables: BTreeMap<String, Record>,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct Lease {
    process_id: String,
    until_ms: i64,
    /// Its holder can expire nothing, so a process that reaches the workers' Postgres may take it.
    lacks_holds: bool,
}

impl Format for Ledger {
    const VERSION: u32 = 1;
}

impl Lease {
    fn yields_to(&self, wanted: &Lease, now_ms: i64) -> bool {
        /// A lease that ends this much later than a new one was written by a wrong clock.
        const LEAD_MAX_MS: i64 = 600_000;
        self.process_id == wanted.process_id
            || !(now_ms..wanted.until_ms + LEAD_MAX_MS).contains(&self.until_ms)
            || (self.lacks_holds && !wanted.lacks_holds)
    }
}

fn document(maintenance: &Maintenance) -> Document<'_, Ledger> {
    maintenance.platform.documents.at(maintenance.platform.storage.path(OBJECT))
}

/// Takes the later record of each table, and forgets the tables that are gone.
fn merge(
    records: &mut BTreeMap<String, Record>,
    others: &BTreeMap<String, Record>,
    targets: &[Target],
    now_ms: i64,
) {
    for (key, other) in others {
        if records.get(key).is_none_or(|it| it.checked_ms < other.checked_ms) {
            records.insert(key.clone(), other.clone());
        }
    }
    let keys: BTreeSet<&String> = targets.iter().map(|it| &it.key).collect();
    records.retain(|key, record| {
        let is_outdated = record.is_daily && now_ms - record.checked_ms > DAILY_RECORD_AGE_MAX_MS;
        !is_outdated && (keys.contains(key) || record.metadata_location.is_empty())
    });
}

/// Learns what other processes have recorded. `targets` are all tables of the built-in catalog.
pub(super) async fn read(maintenance: &Maintenance, targets: &[Target]) {
    // Without the ledger, this process's own records remain.
    let ledger = document(maintenance).read().await.ok().flatten().unwrap_or_default();
    merge(&mut maintenance.state().records, &ledger.tables, targets, maintenance.now_ms());
}

/// Also stores this process's records, and asks for a lease of `lease_ms`. Returns whether this process has the lease.
pub(super) async fn exchange(
    maintenance: &Maintenance,
    targets: &[Target],
    lease_ms: Option<i64>,
) -> Result<bool> {
    let now_ms = maintenance.now_ms();
    let (records, lacks_holds) = {
        let mut state = maintenance.state();
        state.is_dirty = false;
        merge(&mut state.records, &BTreeMap::new(), targets, now_ms);
        (state.records.clone(), state.lacks_holds)
    };
    let process_id = maintenance.process_id.clone();
    let wanted = lease_ms.map(|it| Lease { process_id, until_ms: now_ms + it, lacks_holds });
    let change = |stored: Option<Ledger>| {
        let mut ledger = stored.unwrap_or_default();
        merge(&mut ledger.tables, &records, targets, now_ms);
        if let Some(wanted) = &wanted
            && ledger.lease.as_ref().is_none_or(|it| it.yields_to(wanted, now_ms))
        {
            ledger.lease = Some(wanted.clone());
        }
        Ok(ledger)
    };
    let mut stored = document(maintenance).update(change).await;
    if stored.as_ref().is_err_and(|error| error.kind == ErrorKind::Conflict) {
        // It is damaged, and holds nothing that passes cannot find again.
        let storage = &maintenance.platform.storage;
        if storage.store().delete(&storage.path(OBJECT)).await.is_ok() {
            stored = document(maintenance).update(change).await;
        }
    }
    let ledger = stored?;
    merge(&mut maintenance.state().records, &ledger.tables, targets, now_ms);
    Ok(ledger.lease.is_some_and(|it| it.process_id == maintenance.process_id))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lease_is_taken_only_if_it_is_over_implausible_or_held_without_postgres() {
        let lease = |id: &str, until_ms, lacks_holds| Lease {
            process_id: id.into(),
            until_ms,
            lacks_holds,
        };
        for (held, lacks_holds, expected) in [
            (lease("other", 150, false), false, false),
            (lease("other", 150, true), true, false),
            (lease("other", 150, true), false, true),
            (lease("other", 99, false), true, true),
            (lease("other", i64::MAX, false), false, true),
            (lease("own", 150, false), true, true),
        ] {
            assert_eq!(held.yields_to(&lease("own", 200, lacks_holds), 100), expected);
        }
    }
}
