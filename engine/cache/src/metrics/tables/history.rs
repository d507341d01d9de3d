//! The readers' side of the tables' counters: what each hour added, and which table gives up its slot.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{MutexGuard, PoisonError};

use nilas_base::UnixMillis;
use nilas_service::balance::{HOURS, Reads, TableBalance};

use super::{FREE, SLOTS_PER_SET, TableCounters};

const HOUR_MS: u64 = 3_600_000;

#[derive(Default)]
pub(super) struct History {
    /// Hours since 1970 at the last tick.
    hour: Option<u64>,
    /// By slot, for those that were ever claimed.
    marks: BTreeMap<usize, Marks>,
}

/// Snapshots of a slot's counts.
#[derive(Clone, Copy, Default)]
struct Marks {
    /// When it was last freed.
    freed: Reads,
    /// At the start of each hour, from the current one backwards; or when it was freed, if that is later.
    hours: [Reads; HOURS + 1],
    /// The seconds for which the current table has had the slot.
    ticks: u64,
}

impl TableCounters {
    /// Notes the start of an hour, and frees a slot in each full set. Call it once a second.
    pub(crate) fn tick(&self, now: UnixMillis) {
        let history = &mut *self.history();
        let hour = now.0 / HOUR_MS;
        let is_new_hour = history.hour.replace(hour).is_some_and(|before| before != hour);
        for (set, ids) in self.ids.chunks(SLOTS_PER_SET).enumerate() {
            let slots = (set * SLOTS_PER_SET..).zip(ids);
            let claimed = slots.filter(|(_, id)| id.load(Relaxed) != FREE).map(|(index, _)| index);
            let claimed: Vec<usize> = claimed.collect();
            for &index in &claimed {
                let marks = history.marks.entry(index).or_default();
                marks.ticks += 1;
                if is_new_hour {
                    marks.hours.rotate_right(1);
                    marks.hours[0] = self.counts(index);
                }
            }
            if claimed.len() == SLOTS_PER_SET {
                self.free_least_busy(history, &claimed);
            }
        }
    }

    /// Compares rates and not totals, so that a busy new table can displace an old one.
    fn free_least_busy(&self, history: &mut History, claimed: &[usize]) {
        let bytes_per_hour = |index: &&usize| {
            let marks = &history.marks[*index];
            let recent = self.counts(**index).combine(marks.hours[HOURS], u64::saturating_sub);
            let seconds = marks.ticks.min(HOURS as u64 * 3600);
            (recent.served_bytes + recent.origin_bytes).saturating_mul(3600) / seconds
        };
        let Some(&index) = claimed.iter().min_by_key(bytes_per_hour) else { return };
        let freed = self.counts(index);
        history.marks.insert(index, Marks { freed, hours: [freed; HOURS + 1], ticks: 0 });
        self.ids[index].store(FREE, Relaxed);
    }

    /// The tables of which any byte was read, by location.
    pub(crate) fn balances(&self) -> Vec<TableBalance> {
        let history = self.history();
        // Two shards can claim a slot each for one table, if a slot is freed between their searches.
        let mut tables: BTreeMap<String, TableBalance> = BTreeMap::new();
        for index in 0..self.ids.len() {
            let Some(location) = self.location(index) else { continue };
            let marks = history.marks.get(&index).copied().unwrap_or_default();
            let (mut table, mut end) = (TableBalance::default(), self.counts(index));
            table.location.clone_from(&location);
            table.total = end.combine(marks.freed, u64::saturating_sub);
            for (hour, start) in table.hours.iter_mut().zip(marks.hours) {
                *hour = end.combine(start, u64::saturating_sub);
                end = start;
            }
            if table.total.served_bytes + table.total.origin_bytes > 0 {
                tables.entry(location).or_default().add(&table);
            }
        }
        tables.into_values().collect()
    }

    fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
