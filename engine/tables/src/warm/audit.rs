//! Keeps a table's status true when the cache evicts its metadata. What is no longer resident counts as left out, and
//! is fetched again by a later pass.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use nilas_base::{HashMap, Monotonic};

use super::{WarmedTable, Warmer};
use crate::plan::Item;
use crate::reader::Extent;
use crate::registry::TableId;

/// How often the warmer checks whether any metadata has been evicted.
const INTERVAL: Duration = Duration::from_secs(5);
/// An audit is followed by a pause of this many times its duration, so that a large catalog costs little.
const PAUSE_FACTOR: u32 = 20;

/// When the tables are audited next.
pub(super) struct Audit {
    pub(super) due_at: Monotonic,
    /// The node's count of evictions when the last audit began.
    evictions: u64,
}

impl Audit {
    pub(super) fn new(now: Monotonic) -> Audit {
        Audit { due_at: now.after(INTERVAL), evictions: 0 }
    }
}

impl Warmer {
    /// Audits one table, so that commits do not wait for all. Returns false if none is due.
    pub(super) async fn audit_next(
        &self,
        audit: &mut Audit,
        warmed: &mut BTreeMap<TableId, WarmedTable>,
    ) -> bool {
        let began = self.clock.now();
        if let Some((id, own)) = warmed.iter_mut().find(|(_, it)| it.needs_audit) {
            own.needs_audit = false;
            self.audit_table(id, own).await;
            audit.due_at = audit.due_at.after(self.clock.now().since(began) * PAUSE_FACTOR);
            return true;
        }
        if began < audit.due_at || warmed.is_empty() {
            return false;
        }
        audit.due_at = began.after(INTERVAL);
        let evictions = self.footers.reader.metadata_evictions().await;
        let Some(evictions) = evictions.filter(|it| *it != audit.evictions) else { return false };
        audit.evictions = evictions;
        warmed.values_mut().for_each(|it| it.needs_audit = true);
        true
    }

    async fn audit_table(&self, id: &TableId, own: &mut WarmedTable) {
        let Some(state) = own.state.as_ref().map(Arc::clone) else { return };
        let (plan, _) = self.plan((None, state), self.room_bytes, HashMap::default()).await;
        if self.forget_evicted(id, own, &plan.items).await && own.retry_at.is_none() {
            own.plan_retry(self.clock.now());
        }
    }

    /// Counts those of `items` as left out that were warmed and are no longer resident. Returns whether there are any.
    pub(super) async fn forget_evicted(
        &self,
        id: &TableId,
        own: &mut WarmedTable,
        items: &[Item],
    ) -> bool {
        let reader = &self.footers.reader;
        if items.is_empty() || reader.metadata_evictions().await.is_none_or(|count| count == 0) {
            return false;
        }
        let (mut count, mut bytes) = (0, 0);
        for item in items {
            // A manifest may be wrong about a file's size, but a footer is always at the end.
            let extent = if item.footer_of.is_some() { Extent::Last(1) } else { item.piece.extent };
            if own.cached.contains_key(&item.hash)
                && reader.holds(&item.location, extent).await == Ok(false)
            {
                count += 1;
                bytes += own.cached.remove(&item.hash).unwrap_or(0);
            }
        }
        own.cached_bytes = own.cached_bytes.saturating_sub(bytes);
        own.failed.has_evicted |= count > 0;
        self.update(id, own, |warmth| {
            warmth.done = warmth.done.saturating_sub(count);
            warmth.done_bytes = warmth.done_bytes.saturating_sub(bytes);
            warmth.left_out += count;
        });
        count > 0
    }
}
