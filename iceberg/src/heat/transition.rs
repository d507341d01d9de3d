//! Moves heat whose key changes: when rows are rewritten under another partition spec, and when a table is replaced by
//! another one.

use nilas_base::{HashMap, UnixMillis};

use super::partition::{agree, data_bytes};
use super::{FieldHeat, Ledger};
use crate::change::{Commit, FileRef};
use crate::metadata::TableMetadata;
use crate::state::TableState;

/// Limit on the pairs of old and new partitions that are examined for one commit.
pub(super) const PAIRS_MAX: usize = 4 << 20;

/// Moves heat with the rows that a commit rewrote under another partition spec. Within one spec
/// the key is unchanged, so nothing moves. Manifests do not record where rows went, so an old
/// partition's heat is divided by size among the new partitions that match it in their common
/// fields.
pub fn transfer(ledger: &mut Ledger, state: &TableState, commit: &Commit, now: UnixMillis) {
    if !commit.is_on_main() {
        return;
    }
    let new = data_bytes(commit.added.iter().map(FileRef::file));
    let mut old = data_bytes(commit.removed.iter().map(FileRef::file));
    old.retain(|partition, _| !new.contains_key(partition));
    if old.is_empty() || new.is_empty() {
        return;
    }
    let (table, staying) = (state.metadata().identity(), data_bytes(state.current_files()));
    for (source, _) in ledger.hottest(table, PAIRS_MAX / new.len(), now) {
        let Some(moved_bytes) = old.get(&*source) else { continue };
        let targets: Vec<_> = new.iter().filter(|(name, _)| agree(&source, name)).collect();
        if targets.is_empty() {
            continue;
        }
        let all_bytes: f64 = targets.iter().map(|(_, bytes)| **bytes as f64).sum();
        let staying_bytes = staying.get(&*source).map_or(0.0, |bytes| *bytes as f64);
        let share = *moved_bytes as f64 / (*moved_bytes as f64 + staying_bytes);
        let Some(heat) = ledger.take(table, &source, share, now) else { continue };
        for (target, bytes) in targets {
            let mut part = heat.clone();
            part.scale(*bytes as f64 / all_bytes);
            ledger.add(table, target, &part, now);
        }
    }
}

/// What is needed of a table to give its heat to the next table of the same name.
#[derive(Clone, Debug)]
pub struct Predecessor {
    pub identity: Box<str>,
    /// The paths of its columns by field ID.
    columns: HashMap<i32, Box<str>>,
}

impl Predecessor {
    pub fn of(table: &TableMetadata) -> Predecessor {
        let current = table.fields.iter().filter(|field| field.current);
        let columns = current.map(|field| (field.id, field.path.clone())).collect();
        Predecessor { identity: table.identity().into(), columns }
    }

    /// Adds its heat to that of `successor`. Columns are matched by name, because a new table has new field IDs.
    pub fn copy_heat(&self, ledger: &mut Ledger, successor: &TableMetadata, now: UnixMillis) {
        let current = successor.fields.iter().filter(|field| field.current);
        let ids: HashMap<&str, i32> = current.map(|field| (&*field.path, field.id)).collect();
        for (partition, _) in ledger.hottest(&self.identity, usize::MAX, now) {
            let Some(old) = ledger.partition(&self.identity, &partition, now) else { continue };
            let mut new = FieldHeat { total: old.total, fields: Vec::new() };
            for (id, heat) in old.fields {
                let renumbered = || ids.get(&**self.columns.get(&id)?).copied();
                if let Some(id) = if id < 0 { Some(id) } else { renumbered() } {
                    *new.field_mut(id) += heat;
                }
            }
            ledger.add(successor.identity(), &partition, &new, now);
        }
    }
}
