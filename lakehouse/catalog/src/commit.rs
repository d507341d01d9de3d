//! Commits to one or several tables. The new metadata files are written first, and then all entries are swapped in one
//! change of the state. If another commit to one of the tables came between, the requirements are checked again.

mod correction;
mod locks;

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::FutureExt;
use futures::future::{join, join_all};
use nilas_http::caller::NodeKey;
use nilas_iceberg::catalog::TableName;
use nilas_service::access::Mode;
use object_store::path::Path;

pub(crate) use self::locks::TableLocks;
use crate::error::{Kind, Result, bad_request};
use crate::files::MetadataFile;
use crate::forks::Mark;
use crate::journal::{Action, Actor, Event};
use crate::location::Location;
use crate::metadata::{AddedFiles, Changes, Metadata};
use crate::state::{Entry, State, Swap};
use crate::table_files::TableFiles;
use crate::tables::Table;
use crate::{Catalog, access, folders, size};

const TABLES_PER_TRANSACTION_MAX: usize = 100;
/// How often commits through other processes may come between, before the client gets 409.
const ATTEMPTS_MAX: usize = 10;
/// Scoped credentials list them all.
const OTHER_FOLDERS_MAX: usize = 16;

/// One table's part of a commit, before its metadata file is written.
pub(crate) struct Prepared {
    pub(crate) swap: Swap,
    file: Arc<MetadataFile>,
    /// Metadata files to delete once the commit is stored.
    expired: Vec<Location>,
    /// The files of a rebase, to delete if the commit fails.
    rebased: Vec<Location>,
    /// What to check against deletions.
    added: AddedFiles,
    removed_snapshots: Vec<i64>,
}

impl Prepared {
    fn new(swap: Swap, file: Arc<MetadataFile>) -> Self {
        Self {
            swap,
            file,
            expired: Vec::new(),
            rebased: Vec::new(),
            added: AddedFiles::default(),
            removed_snapshots: Vec::new(),
        }
    }

    fn has_new_file(&self) -> bool {
        self.swap.expected.as_ref() != Some(&self.swap.next)
    }

    pub(crate) fn into_table(self) -> Table {
        Table { entry: self.swap.next, file: self.file }
    }
}

impl Catalog {
    /// Applies all changes or none. Returns the tables as they were committed, in the same order.
    pub(crate) async fn commit(
        &self,
        key: &NodeKey,
        actor: &Actor,
        changes: &[(TableName, Changes)],
    ) -> Result<Vec<Table>> {
        let names: BTreeSet<_> = changes.iter().map(|(name, _)| name).collect();
        if names.len() < changes.len() || names.len() > TABLES_PER_TRANSACTION_MAX {
            return Err(bad_request(format!(
                "a transaction can change at most {TABLES_PER_TRANSACTION_MAX} tables, and must \
                 name each only once"
            )));
        }
        let locks = self.locks.lock(&names).await;
        let outcome = self.attempt_until_decided(key, actor, changes).await;
        drop(locks);
        let mut prepared = match outcome {
            Err(error) if error.kind == Kind::CommitFailed || error.may_have_applied() => {
                return self.load_if_applied(key, changes).await.ok_or(error);
            }
            outcome => outcome?,
        };
        let mut files = Vec::new();
        for Prepared { swap, expired, .. } in
            prepared.iter_mut().filter(|it| !it.expired.is_empty())
        {
            // Most commits delete one, and it holds no rows, so they do not wait for the journal.
            let event = self.event(Action::DeleteFile, actor, &swap.name, &swap.next.location);
            let event = event.with(expired.iter().map(|file| (file.to_string(), None)));
            self.journal.defer(event.because("left the metadata log"));
            files.append(expired);
        }
        self.files.delete(files).await;
        Ok(prepared.into_iter().map(Prepared::into_table).collect())
    }

    /// The node's copy of the state can lack what was committed through another node. A write reveals that, so a
    /// commit that writes nothing by itself is decided only after one.
    async fn attempt_until_decided(
        &self,
        key: &NodeKey,
        actor: &Actor,
        changes: &[(TableName, Changes)],
    ) -> Result<Vec<Prepared>> {
        // The swap checks a commit against the stored state. Any other outcome needs a state that was read.
        if let Some(state) = self.state.while_busy() {
            match self.attempt(key, actor, changes, &state).await {
                Ok(prepared) if prepared.iter().any(Prepared::has_new_file) => return Ok(prepared),
                Err(error) if error.may_have_applied() || error.kind == Kind::Unavailable => {
                    return Err(error);
                }
                _ => {}
            }
        }
        let attempt =
            || async { self.attempt(key, actor, changes, &*self.state.current().await?).await };
        let mut outcome = attempt().await;
        let is_unconfirmed = match &outcome {
            Ok(prepared) => !prepared.is_empty() && !prepared.iter().any(Prepared::has_new_file),
            Err(error) => error.kind == Kind::CommitFailed,
        };
        if is_unconfirmed {
            self.state.change(|_: &mut State| Ok(())).await?;
            outcome = attempt().await;
        }
        for _ in 1..ATTEMPTS_MAX {
            if !outcome.as_ref().is_err_and(|error| error.kind == Kind::Overtaken) {
                break;
            }
            outcome = attempt().await;
        }
        outcome
    }

    /// The tables, if their snapshots show that this very commit has been applied.
    async fn load_if_applied(
        &self,
        key: &NodeKey,
        changes: &[(TableName, Changes)],
    ) -> Option<Vec<Table>> {
        if !changes.iter().any(|(_, changes)| changes.adds_snapshots()) {
            return None;
        }
        let mut tables = Vec::new();
        for (name, changes) in changes {
            let table = self.load(key, name).await.ok();
            tables.push(table.filter(|table| changes.has_snapshots_in(&table.file.metadata))?);
        }
        Some(tables)
    }

    async fn attempt(
        &self,
        key: &NodeKey,
        actor: &Actor,
        changes: &[(TableName, Changes)],
        state: &State,
    ) -> Result<Vec<Prepared>> {
        let mut prepared = Vec::new();
        let outcome = async {
            for (name, changes) in changes {
                prepared.push(self.prepare(key, state, name, changes).await?);
            }
            let swaps: Vec<Swap> = prepared.iter().map(|it| it.swap.clone()).collect();
            // Before any metadata file is written, since a refused location can be another table's.
            state.check_swaps(&swaps)?;
            let changed: Vec<&Prepared> = prepared.iter().filter(|it| it.has_new_file()).collect();
            if changed.is_empty() { Ok(()) } else { self.store(key, actor, &changed, swaps).await }
        };
        let outcome = outcome.await;
        if outcome.as_ref().is_err_and(|error| !error.may_have_applied()) {
            let unused = prepared.drain(..).flat_map(|it| it.rebased).collect();
            self.files.delete(unused).await;
        }
        outcome.map(|()| prepared)
    }

    async fn store(
        &self,
        key: &NodeKey,
        actor: &Actor,
        changed: &[&Prepared],
        swaps: Vec<Swap>,
    ) -> Result<()> {
        let (mut checks, mut writes) = (Vec::new(), Vec::new());
        for Prepared { swap, file, added, .. } in changed {
            let files = TableFiles { storage: &self.storage, key, table: &swap.next };
            checks.push(self.deletions.check(files, added).boxed());
            writes.push(self.files.write(&swap.next.metadata, file));
        }
        let (checks, writes) = join(join_all(checks), join_all(writes)).await;
        let mut outcome: Result<()> = checks.into_iter().chain(writes).collect();
        if outcome.is_ok() {
            let names = changed.iter().map(|it| it.swap.name.clone()).collect();
            let swap = self.change_tables(names, move |state: &mut State| state.swap(&swaps));
            let expiries = changed.iter().filter_map(|it| self.expiry(actor, it)).collect();
            outcome = self.journal.record(expiries, swap).await;
        }
        let mut unused = Vec::new();
        for Prepared { swap, .. } in changed {
            match (&outcome, &swap.expected) {
                (Ok(()), Some(previous)) => self.files.forget(previous).await,
                (Err(error), _) if !error.may_have_applied() => {
                    self.files.forget(&swap.next).await;
                    unused.push(swap.next.metadata.clone());
                }
                _ => {}
            }
        }
        self.files.delete(unused).await;
        outcome
    }

    fn expiry(&self, actor: &Actor, prepared: &Prepared) -> Option<Event> {
        let Prepared { swap, removed_snapshots, .. } = prepared;
        if removed_snapshots.is_empty() {
            return None;
        }
        // `nilas-query` names its caller, and removes snapshots for no other reason.
        let reason = match actor.through {
            Some(_) => "past the table's retention",
            None => "removed by an engine's commit",
        };
        let event = self.event(Action::ExpireSnapshot, actor, &swap.name, &swap.next.location);
        Some(event.because(reason).with(removed_snapshots.iter().map(|id| (id.to_string(), None))))
    }

    /// Checks one table's changes against a state, and works out their result.
    pub(crate) async fn prepare(
        &self,
        key: &NodeKey,
        state: &State,
        name: &TableName,
        changes: &Changes,
    ) -> Result<Prepared> {
        let now_ms = i64::try_from(self.clock.wall().0).unwrap_or(i64::MAX);
        let root = &self.storage.root;
        if changes.creates_table() && state.find(name).is_none() {
            access::check_new_name(key, root, name)?;
            state.check_vacant(name)?;
            let metadata = changes
                .create(now_ms, |uuid| folders::default_location(root, state, name, uuid))?;
            let prepared = self.with_new_file(key, state, name, metadata).await?;
            size::check_growth(0, prepared.file.json.len(), changes.adds_snapshots())?;
            return Ok(prepared);
        }
        let table = self.open(key, state, name, Mode::ReadWrite).await?;
        let (metadata, rebased) = self.apply_or_rebase(key, &table, changes, now_ms).await?;
        let Table { entry, file } = table;
        let Some(mut metadata) = metadata else {
            let swap = Swap { name: name.clone(), expected: Some(Arc::clone(&entry)), next: entry };
            return Ok(Prepared::new(swap, file));
        };
        let expired = metadata.log_previous(entry.metadata.to_string(), &file.metadata);
        let removed_snapshots = metadata.removed_snapshots(&file.metadata);
        metadata.record_times(&file.metadata, &removed_snapshots, self.lake_clock.latest_ms());
        let mut prepared = Prepared {
            rebased,
            removed_snapshots,
            ..self.with_new_file(key, state, name, metadata).await?
        };
        size::check_growth(file.json.len(), prepared.file.json.len(), changes.adds_snapshots())?;
        if prepared.swap.next.has_deletions {
            prepared.added = changes.added_files(&file.metadata, &prepared.file.metadata);
        }
        // The log of a registered table can name any file, and another catalog may still point to one that it wrote.
        let expired = expired.iter().filter(|file| file.contains(".metadata.json"));
        let expired = expired.filter_map(|file| Location::parse(file).ok());
        let is_own = |file: &Location| {
            entry.owns(file) && (!entry.is_registered(root) || Mark::of(root).is_on(file.path()))
        };
        prepared.expired = expired.filter(is_own).collect();
        Ok(prepared)
    }

    async fn with_new_file(
        &self,
        key: &NodeKey,
        state: &State,
        name: &TableName,
        metadata: Metadata,
    ) -> Result<Prepared> {
        let expected = state.find(name).cloned();
        let previous = expected.as_ref().map(|it| it.metadata.path());
        let file_name = Mark::of(&self.storage.root).next_name(previous);
        let location = format!("{}/{file_name}", metadata.metadata_folder());
        let file = MetadataFile::encode(metadata);
        let next = self.new_entry(key, expected.as_deref(), &location, &file)?;
        let mut swap = Swap { name: name.clone(), expected, next: Arc::new(next) };
        folders::check_leaves_room(&self.storage.root, state, &swap)?;
        Box::pin(self.inspect_new_folders(&mut swap, &file.metadata)).await?;
        Ok(Prepared::new(swap, file))
    }

    /// The entry for a metadata file. Credentials are vended for its folders, so gaining one counts as a move.
    pub(crate) fn new_entry(
        &self,
        key: &NodeKey,
        previous: Option<&Entry>,
        file_location: &str,
        file: &MetadataFile,
    ) -> Result<Entry> {
        let parse = |text| Location::parse(text).map_err(bad_request);
        let location = parse(file.metadata.location())?;
        if previous.is_none_or(|previous| previous.location != location) {
            access::check_new_folder(key, &self.storage.root, &location)?;
        }
        let mut folders: Vec<Location> =
            previous.into_iter().flat_map(Entry::folders).cloned().collect();
        for folder in file.metadata.folders_in_properties() {
            let folder = parse(folder)?;
            if previous.is_none_or(|previous| !previous.owns(&folder)) {
                access::check_new_folder(key, &self.storage.root, &folder)?;
                folders.push(folder);
            }
        }
        let (metadata, digest) = (parse(file_location)?, file.digest.clone());
        let mut entry = Entry {
            location,
            other_folders: Vec::new(),
            metadata,
            digest,
            registered: Some(previous.is_some_and(|it| it.is_registered(&self.storage.root))),
            prior_content: Vec::new(),
            has_deletions: previous.is_some_and(|it| it.has_deletions)
                || file.metadata.deletion_lists().next().is_some(),
        };
        for folder in folders {
            if !entry.owns(&folder) {
                entry.other_folders.push(folder);
            }
        }
        if entry.other_folders.len() > OTHER_FOLDERS_MAX {
            return Err(bad_request(format!(
                "a table can have had at most {OTHER_FOLDERS_MAX} folders outside its location; \
                 use one of those"
            )));
        }
        if let Some(previous) = previous {
            entry.inherit_content(previous, &file.metadata);
        }
        Ok(entry)
    }
}

/// Files are named `00007-UUID.metadata.json`, so that the newest of a table can be found without the catalog.
pub(crate) fn version_after(file: &Path) -> u64 {
    let name = file.filename().unwrap_or_default().trim_start_matches('v');
    let digits = name.split(['-', '.']).next().unwrap_or_default();
    digits.parse::<u64>().map_or(0, |version| version.saturating_add(1))
}
