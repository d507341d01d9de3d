//! Begins and ends a run at the destination.
//!
//! A run takes effect with the conditional write of its inventory. Only then does it write the catalog's state and
//! remove what the lake no longer has, so that the destination can be started as that backup.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::{StreamExt, TryStreamExt, stream};
use nilas_base::Clock;

use super::destination::Destination;
use super::identity::{self, Status};
use super::inventory::{
    self, ALL_TABLES, Backup, Entry, Groups, Inventory, OTHER_OBJECTS, PAGES, PROGRESS,
};
use super::layout::{DATABASES, Layout, Part};
use super::report::Outcome;
use super::state::{self, State};
use super::store::{Condition, unless_damaged};
use super::transfer::TRANSFERS_MAX;
use super::{Result, retention};
use crate::exit::Exit;

/// What the destination has at the start of a run.
pub(super) struct Series {
    /// The number of the latest inventory, even if that is lost. 0 if there was none.
    last_number: u64,
    keep_ms: u64,
    /// `None` if there is none, or if it cannot be read.
    pub(super) latest: Option<Backup>,
}

impl Series {
    /// Lists the destination, and compares it with the latest inventory and with the progress of unfinished runs.
    pub(super) async fn read(destination: &Destination) -> Result<Series> {
        let Destination { store, objects, .. } = destination;
        destination.set_step("comparing the destination with its inventory");
        let numbers = Inventory::numbers(store).await?;
        objects.load(store).await?;
        let last_number =
            numbers.last().copied().max(destination.identity().inventory).unwrap_or(0);
        let latest = match last_number {
            0 => None,
            number => unless_damaged(Backup::read(store, number).await)?,
        };
        latest.iter().flat_map(Backup::entries).for_each(|entry| objects.learn(entry));
        for id in objects.names().iter().filter_map(|name| inventory::page_id(PROGRESS, name)) {
            let page = unless_damaged(inventory::read_page(store, PROGRESS, id).await)?;
            page.iter().flatten().for_each(|entry| objects.learn(entry));
        }
        let mut keep_ms = latest.as_ref().map(|it| it.inventory.keep_ms);
        for number in numbers.into_iter().rev() {
            if keep_ms.is_none() {
                keep_ms =
                    unless_damaged(Inventory::read(store, number).await)?.map(|it| it.keep_ms);
            }
        }
        Ok(Series { last_number, keep_ms: keep_ms.unwrap_or(retention::DEFAULT_KEEP_MS), latest })
    }

    /// The destination's objects may be a backup that no inventory describes: an earlier release wrote them, or the
    /// inventory is damaged. They get one before this run changes any of them.
    pub(super) async fn describe_existing(
        &mut self,
        destination: &Destination,
        outcome: &mut Outcome,
    ) -> Result<()> {
        let (store, mut identity) = (&destination.store, destination.identity());
        let is_damaged =
            self.last_number > 0 && self.latest.as_ref().is_none_or(|it| !it.damage.is_empty());
        if is_damaged {
            outcome.notes.push(format!("the inventory of backup {} was damaged", self.last_number));
        } else if identity.inventory.is_some() {
            return Ok(());
        }
        if let Some(state) = unless_damaged(State::read(store).await)?.flatten() {
            destination.set_step("reading the existing copy, to write its inventory");
            let groups = identify_all(destination, &state.value).await?;
            let head = store.head(&store.path(state::OBJECT)).await?;
            let mut inventory = self.next_inventory(state.value, &groups);
            inventory.time_ms = head.and_then(|it| it.modified_ms).unwrap_or(inventory.time_ms);
            inventory.databases = groups.keys().filter(|it| it.starts_with(DATABASES)).count();
            outcome.notes.push(format!("the existing copy is now backup {}", inventory.number));
            self.append(destination, inventory, groups).await?;
        }
        identity.inventory = Some(self.last_number);
        destination.set_identity(identity).await
    }

    /// A shorter retention takes effect before the run, which may need the space.
    pub(super) async fn set_retention(
        &mut self,
        destination: &Destination,
        keep_ms: u64,
        outcome: &mut Outcome,
    ) -> Result<()> {
        let is_shorter = keep_ms < std::mem::replace(&mut self.keep_ms, keep_ms);
        if let Some(latest) = self.latest.as_ref().filter(|_| is_shorter) {
            // The end of the run repeats the notes, also that of a refusal.
            let mut early = Outcome::default();
            match retention::clean_up(destination, latest, keep_ms, &mut early).await {
                Err(failure) if failure.exit != Exit::Denied => return Err(failure),
                _ => outcome.files_deleted += early.files_deleted,
            }
        }
        Ok(())
    }

    /// Writes the run's inventory, and makes the destination that backup.
    pub(super) async fn finish(
        mut self,
        destination: &Destination,
        state: State,
        groups: Groups,
        outcome: &mut Outcome,
    ) -> Result<()> {
        destination.set_step("writing the inventory");
        let mut inventory = self.next_inventory(state, &groups);
        inventory.databases = outcome.databases;
        inventory.incomplete.clone_from(&outcome.problems);
        if let Some(previous) = &self.latest {
            compare(destination, previous, &inventory, outcome);
        }
        outcome.backup = Some(inventory.number);
        let backup = self.append(destination, inventory, groups).await?;
        activate(destination, backup, outcome).await
    }

    /// Makes the destination its latest backup again, after an unfinished run.
    pub(super) async fn roll_back(
        self,
        destination: &Destination,
        outcome: &mut Outcome,
    ) -> Result<()> {
        let Some(backup) = self.latest.filter(|it| it.damage.is_empty()) else {
            return Err(format!(
                "the inventory of backup {} is damaged; repeat `nilas lake copy`, or restore an earlier backup",
                self.last_number
            )
            .into());
        };
        for entries in backup.groups.values() {
            destination.reinstate(entries).await?;
        }
        activate(destination, &backup, outcome).await
    }

    fn next_inventory(&self, catalog: State, groups: &Groups) -> Inventory {
        let sizes = BTreeMap::from_iter(groups.values().flatten().map(|it| (&*it.name, it.bytes)));
        Inventory {
            version: inventory::VERSION,
            number: self.last_number + 1,
            time_ms: Clock::system().wall().0.cast_signed(),
            keep_ms: self.keep_ms,
            incomplete: Vec::new(),
            databases: 0,
            files: sizes.len(),
            bytes: sizes.values().sum(),
            catalog,
            groups: BTreeMap::new(),
        }
    }

    /// Writes the pages of the groups, and then the inventory.
    async fn append(
        &mut self,
        destination: &Destination,
        mut inventory: Inventory,
        groups: Groups,
    ) -> Result<&Backup> {
        let store = &destination.store;
        let existing = &self.latest.take().map(|it| it.sound_pages()).unwrap_or_default();
        let pages = groups.iter().flat_map(|(key, entries)| {
            inventory::split_into_pages(entries).map(move |page| (key, page))
        });
        let mut written = stream::iter(pages)
            .map(|(key, page)| async move {
                inventory::write_page(store, PAGES, page, existing).await.map(|id| (key, id))
            })
            .buffered(TRANSFERS_MAX);
        while let Some((key, id)) = written.try_next().await? {
            destination.objects.observe(&inventory::page_name(PAGES, id), 0, "");
            inventory.groups.entry(key.clone()).or_default().push(id);
        }
        drop(written);
        destination.confirm().await?;
        inventory.write(store).await?;
        destination.discard_progress();
        self.last_number = inventory.number;
        Ok(self.latest.insert(Backup { inventory, groups, damage: BTreeMap::new() }))
    }
}

/// All objects that a copy may have written, by what their names say.
async fn identify_all(destination: &Destination, state: &State) -> Result<Groups> {
    let (layout, names) = (Layout::of(state, &destination.store), destination.objects.names());
    let identity = format!("/{}", identity::OBJECT);
    let inner_lakes = Vec::from_iter(names.iter().filter_map(|name| name.strip_suffix(&identity)));
    let keyed = names.iter().filter_map(|name| {
        let is_in = |lake: &&str| name.strip_prefix(lake).is_some_and(|it| it.starts_with('/'));
        let key = match layout.part(name) {
            Part::Tables => ALL_TABLES,
            Part::Other if !inner_lakes.iter().any(is_in) => OTHER_OBJECTS,
            // An interrupted run may have left a part of a new database.
            Part::Database(folder) => {
                destination.objects.get(&format!("{folder}state.json")).map(|_| folder)?
            }
            Part::Other | Part::NotCopied => return None,
        };
        Some((key, name))
    });
    let mut entries = stream::iter(keyed)
        .map(|(key, name)| async move { destination.identify(name).await.map(|it| (key, it)) })
        .buffered(TRANSFERS_MAX);
    let mut groups = Groups::new();
    while let Some((key, entry)) = entries.try_next().await? {
        groups.entry(key.to_owned()).or_default().extend(entry);
    }
    Ok(groups)
}

/// Notes what the user should know about the step from `previous` to `new`.
fn compare(destination: &Destination, previous: &Backup, new: &Inventory, outcome: &mut Outcome) {
    let is_repaired = |entry: &&Entry| {
        let object = destination.objects.get(&entry.name).filter(|it| it.is_written);
        object.and_then(|it| it.entry).is_some_and(|it| it.digest == entry.digest)
    };
    let repaired = BTreeSet::from_iter(previous.entries().filter(is_repaired).map(|it| &*it.name));
    outcome.note_all("objects that were missing or damaged here, and were copied again", repaired);
    let Inventory { number, time_ms, catalog, .. } = &previous.inventory;
    let oddity = if new.catalog.counter < catalog.counter {
        Some("the source is older than")
    } else if new.catalog.tables.is_empty() && !catalog.tables.is_empty() {
        Some("the source has no tables, unlike")
    } else {
        None
    };
    outcome.notes.extend(oddity.map(|oddity| {
        format!("{oddity} backup {number}; until that expires, --backup {number} restores it")
    }));
    if new.time_ms < *time_ms {
        outcome.notes.push(format!(
            "backup {number} has a later time than this one, so a clock is wrong; choose backups with --backup instead of --at"
        ));
    }
}

/// All of the backup's objects must be at their names.
async fn activate(destination: &Destination, backup: &Backup, outcome: &mut Outcome) -> Result<()> {
    let Backup { inventory, .. } = backup;
    let store = &destination.store;
    let etag = store.head(&store.path(state::OBJECT)).await?.map(|it| it.etag);
    destination.confirm().await?;
    inventory.catalog.write(store, &Condition::replacing(etag)).await?;
    match retention::clean_up(destination, backup, inventory.keep_ms, outcome).await {
        // A key may be allowed only to add.
        Err(failure) if failure.exit == Exit::Denied => outcome.notes.push(format!(
            "objects that are no longer needed stay, and this copy has them if it is started: {}",
            failure.message
        )),
        result => result?,
    }
    destination.discard_progress();
    let mut identity = destination.identity();
    identity.status = Status::Copied;
    identity.copied_counter = Some(inventory.catalog.counter);
    identity.inventory = Some(inventory.number);
    destination.set_identity(identity).await
}
