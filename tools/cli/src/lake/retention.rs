//! Expires old inventories, and deletes what the others do not name. This is the only place where a copy deletes.
//!
//! Inventories go first and pages last. An interruption thus leaves no inventory without its objects, and the next run
//! still finds the pages which show that an object is this command's own.

use std::collections::BTreeSet;
use std::rc::Rc;

use futures_util::future::try_join_all;
use futures_util::{StreamExt, TryStreamExt, stream};

use super::Result;
use super::destination::Destination;
use super::inventory::{self, Backup, INVENTORIES, Inventory, PAGES, PROGRESS};
use super::layout::{Layout, Part, is_managed, without_empty_segments};
use super::report::Outcome;
use super::store::is_damage;
use super::survey::Survey;
use super::transfer::TRANSFERS_MAX;

pub(super) const DEFAULT_KEEP_MS: u64 = 30 * 24 * 3_600_000;
/// The time between two runs counts for at most this part of the retention, so no clock can expire a backup sooner
/// than after this many runs.
const RUNS_MIN: u64 = 7;
/// A run confirms that it still has the destination before each batch.
const DELETES_PER_BATCH: usize = 64;

/// Decides on the backups from the latest to the oldest.
struct Expiry {
    keep_ms: u64,
    seen: usize,
    /// For how long the next backup has had a successor.
    age_ms: u64,
    successor_ms: Option<i64>,
    /// Whether a whole backup stays besides the latest, whose source may have been wrong.
    has_spare: bool,
}

impl Expiry {
    fn new(keep_ms: u64) -> Expiry {
        Expiry { keep_ms, seen: 0, age_ms: 0, successor_ms: None, has_spare: false }
    }

    /// `time_ms` is unknown if the inventory is damaged.
    fn is_next_expired(&mut self, time_ms: Option<i64>, is_whole: bool) -> bool {
        let is_spare = self.seen > 0 && is_whole && !self.has_spare;
        let is_expired = self.seen > 1 && !is_spare && self.age_ms >= self.keep_ms;
        self.seen += 1;
        self.has_spare |= is_spare;
        if let Some((later, earlier)) = self.successor_ms.zip(time_ms) {
            let passed_ms = later.saturating_sub(earlier).max(0).cast_unsigned();
            self.age_ms =
                self.age_ms.saturating_add(passed_ms.min(self.keep_ms.div_ceil(RUNS_MIN)));
        }
        self.successor_ms = time_ms.or(self.successor_ms);
        is_expired
    }
}

/// What the inventories that stay need.
#[derive(Default)]
struct Needs {
    names: BTreeSet<Rc<str>>,
    /// Whether one of them cannot be read, and so may need any object.
    is_unknown: bool,
}

/// Afterwards, only the objects of `latest` and the tables' files of earlier backups are at their own names.
pub(super) async fn clean_up(
    destination: &Destination,
    latest: &Backup,
    keep_ms: u64,
    outcome: &mut Outcome,
) -> Result<()> {
    let Destination { store, objects, .. } = destination;
    destination.set_step("deleting what has expired");
    let layout = Layout::of(&latest.inventory.catalog, store);
    let mut unused = BTreeSet::from_iter(objects.names());
    for entry in latest.entries() {
        unused.remove(&entry.name);
        if let Some(name) = without_empty_segments(&entry.name) {
            unused.remove(name.as_str());
        }
    }
    let survey = Survey::read(store, objects, &unused).await?;
    let needs = expire(destination, keep_ms, &survey, outcome).await?;

    let (mut moved, mut deleted, mut pages, mut foreign) = (vec![], vec![], vec![], vec![]);
    for name in unused {
        let is_needed = needs.is_unknown || needs.names.contains(&name);
        let is_own = is_managed(&name) || objects.get(&name).is_some_and(|it| it.is_recorded);
        match layout.part(&name) {
            Part::NotCopied if name.starts_with(PROGRESS) => pages.push(name),
            Part::NotCopied if is_needed || name.starts_with(INVENTORIES) => {}
            Part::NotCopied if name.starts_with(PAGES) => pages.push(name),
            Part::NotCopied if name.starts_with(inventory::FOLDER) => deleted.push(name),
            Part::NotCopied => {}
            _ if !is_own => foreign.push(name),
            _ if !is_needed => deleted.push(name),
            // A started lake does not see a table's file that no snapshot names.
            Part::Tables => {}
            Part::Database(_) | Part::Other => moved.push(name),
        }
    }
    delete(destination, &deleted).await?;
    // In small batches, so that a nearly full destination has room for them.
    for batch in moved.chunks(TRANSFERS_MAX) {
        try_join_all(batch.iter().map(|name| destination.preserve(name))).await?;
        delete(destination, batch).await?;
    }
    delete(destination, &pages).await?;
    outcome.files_deleted += deleted.len();
    outcome.note_all("objects that no copy has written are left alone", foreign);
    Ok(())
}

async fn expire(
    destination: &Destination,
    keep_ms: u64,
    survey: &Survey,
    outcome: &mut Outcome,
) -> Result<Needs> {
    let store = &destination.store;
    let (mut expiry, mut needs) = (Expiry::new(keep_ms), Needs::default());
    let (mut expired, mut damaged) = (Vec::<Rc<str>>::new(), Vec::new());
    let numbers = Inventory::numbers(store).await?;
    let mut inventories = stream::iter(numbers.into_iter().rev())
        .map(|number| async move { (number, Inventory::read(store, number).await) })
        .buffered(TRANSFERS_MAX);
    while let Some((number, result)) = inventories.next().await {
        let (inventory, damage) = match result {
            Ok(inventory) => {
                let damage = survey.damage(store, &inventory);
                (Some(inventory), damage)
            }
            Err(failure) if is_damage(&failure) => (None, Some(failure.message)),
            Err(failure) => return Err(failure),
        };
        let is_whole = damage.is_none() && inventory.iter().all(|it| it.incomplete.is_empty());
        if expiry.is_next_expired(inventory.as_ref().map(|it| it.time_ms), is_whole) {
            expired.push(Inventory::name(number).into());
            continue;
        }
        damaged.extend(damage.map(|damage| format!("backup {number} ({damage})")));
        let Some(inventory) = inventory else {
            needs.is_unknown = true;
            continue;
        };
        needs.is_unknown |= survey.unreadable_page(store, &inventory).is_some();
        needs.names.extend(survey.needs(&inventory).cloned());
        let pages = inventory.groups.values().flatten();
        needs.names.extend(pages.map(|id| inventory::page_name(PAGES, *id).into()));
    }
    outcome.note_all("backups that cannot be restored in full", damaged);
    if needs.is_unknown {
        outcome
            .notes
            .push("no file is deleted until the damaged inventories have expired".to_owned());
    }
    delete(destination, &expired).await?;
    Ok(needs)
}

async fn delete(destination: &Destination, names: &[Rc<str>]) -> Result<()> {
    for batch in names.chunks(DELETES_PER_BATCH) {
        destination.confirm().await?;
        let deletes = stream::iter(batch).map(|name| destination.store.delete(name));
        deletes.buffer_unordered(TRANSFERS_MAX).try_collect::<()>().await?;
        batch.iter().for_each(|name| destination.objects.remove(name));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const DAY_MS: i64 = 24 * 3_600_000;

    /// Both are from the latest to the oldest.
    fn kept(keep_ms: u64, backups: &[(Option<i64>, bool)]) -> Vec<bool> {
        let mut expiry = Expiry::new(keep_ms);
        backups.iter().map(|it| !expiry.is_next_expired(it.0, it.1)).collect()
    }

    #[test]
    fn any_moment_of_the_retention_can_be_restored_and_a_jump_of_the_clock_costs_a_seventh() {
        let mut nightly = Vec::from_iter((0..99).rev().map(|day| (Some(day * DAY_MS), true)));
        let count = |all: &[_]| kept(DEFAULT_KEEP_MS, all).into_iter().filter(|it| *it).count();
        assert_eq!(count(&nightly), 31);
        nightly[0].0 = Some(9999 * DAY_MS);
        assert_eq!(count(&nightly), 28);
        nightly[0].0 = Some(0);
        assert_eq!(count(&nightly), 32);
    }

    proptest! {
        #[test]
        fn no_clock_or_source_expires_the_last_whole_backup(keep_ms: u64, is_zero: bool, backups: Vec<(Option<i64>, bool)>) {
            let keep_ms = if is_zero { 0 } else { keep_ms.max(1000) };
            let kept = kept(keep_ms, &backups);
            let count_min = if is_zero { 2 } else { RUNS_MIN as usize + 1 };
            prop_assert!(kept.iter().take(count_min).all(|it| *it));
            if let Some(spare) = (1..backups.len()).find(|it| backups[*it].1) {
                prop_assert!(kept[spare]);
            }
        }
    }
}
