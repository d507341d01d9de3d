//! Loading, creating, replacing and renaming views. As for a table, a commit writes a metadata file and then
//! swaps the entry. Every change needs the mode `admin`, since a view's SQL runs with the rights of its readers.
//! Only a purge deletes a committed file: a restored state, or a catalog to which the view has moved, may name it.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use nilas_http::caller::NodeKey;
use nilas_iceberg::catalog::TableName;
use nilas_service::access::Mode;
use uuid::Uuid;

use crate::access::{check_new_folder, check_new_name, covers};
use crate::commit::version_after;
use crate::error::{Kind, Result, bad_request};
use crate::files::digest;
use crate::location::Location;
use crate::metadata::{ViewChanges, ViewCreation, ViewMetadata};
use crate::state::{Entry, State, Swap};
use crate::{Catalog, folders};

/// How often commits through other processes may come between, before the client gets 409.
const ATTEMPTS_MAX: usize = 10;
/// Each load parses the file.
const FILE_BYTES_MAX: usize = 16 << 20;

/// A view at one moment.
pub(crate) struct View {
    pub(crate) entry: Arc<Entry>,
    pub(crate) metadata: ViewMetadata,
}

/// A view's entry, if the key covers its location with this mode. The error does not reveal the location.
pub(crate) fn view_entry(
    key: &NodeKey,
    state: &State,
    name: &TableName,
    mode: Mode,
) -> Result<Arc<Entry>> {
    let entry = state.view(name)?;
    if !covers(key, &entry.location, mode) {
        return Err(Kind::Forbidden.error(format!(
            "the buckets and prefixes of these credentials do not cover the view {name}"
        )));
    }
    Ok(Arc::clone(entry))
}

impl Catalog {
    pub(crate) async fn open_view(&self, entry: Arc<Entry>) -> Result<View> {
        let (metadata, digest) = self.read_view(&entry.metadata).await?;
        if digest != entry.digest {
            return Err(Kind::DamagedTable.error(format!(
                "the metadata file {} was altered after its commit; restore it, or drop the view",
                entry.metadata
            )));
        }
        Ok(View { entry, metadata })
    }

    pub(crate) async fn create_view(
        &self,
        key: &NodeKey,
        name: &TableName,
        creation: ViewCreation,
    ) -> Result<View> {
        check_new_name(key, &self.storage.root, name)?;
        let (state, uuid) = (self.state.current().await?, Uuid::new_v4());
        state.check_vacant(name)?;
        let location = folders::default_location(&self.storage.root, &state, name, uuid);
        let metadata = creation.into_metadata(uuid, location, self.clock.wall().0.cast_signed());
        self.store_view(key, &state, name, metadata.map_err(bad_request)?).await
    }

    /// Adds a view whose metadata file exists.
    pub(crate) async fn register_view(
        &self,
        key: &NodeKey,
        name: &TableName,
        file: &str,
    ) -> Result<View> {
        check_new_name(key, &self.storage.root, name)?;
        let state = self.state.current().await?;
        state.check_vacant(name)?;
        let file = Location::parse(file).map_err(bad_request)?;
        if !key.allows(file.bucket(), file.path().as_ref(), Mode::Admin) {
            let message = format!("the buckets and prefixes of this key do not cover {file}");
            return Err(Kind::Forbidden.error(message));
        }
        let (metadata, digest) = self.read_view(&file).await.map_err(|error| match error.kind {
            Kind::DamagedTable => bad_request(error.message),
            _ => error,
        })?;
        let entry = new_entry(&metadata, file, digest)?;
        let swap = self.checked_view_swap(key, &state, name, &entry)?;
        self.swap_view(swap).await?;
        Ok(View { entry, metadata })
    }

    pub(crate) async fn commit_view(
        &self,
        key: &NodeKey,
        name: &TableName,
        changes: &ViewChanges,
    ) -> Result<View> {
        if key.mode() < Mode::Admin {
            return Err(
                Kind::Forbidden.error("changing a view needs an access key with the mode admin")
            );
        }
        let _locks = self.locks.lock(&BTreeSet::from([name])).await;
        for _ in 1..ATTEMPTS_MAX {
            match self.attempt_view_commit(key, name, changes).await {
                Err(error) if error.kind == Kind::Overtaken => {}
                outcome => return outcome,
            }
        }
        self.attempt_view_commit(key, name, changes).await
    }

    pub(crate) async fn rename_view(
        &self,
        key: NodeKey,
        from: TableName,
        to: TableName,
    ) -> Result<()> {
        let (keys, root) = (self.keys.all(), self.storage.root.clone());
        check_new_name(&key, &root, &to)?;
        let rename = move |state: &mut State| {
            let entry = view_entry(&key, state, &from, Mode::Admin)?;
            state.check_vacant(&to)?;
            if let Some(problem) = folders::rename_problem(&keys, &root, &entry, &from, &to) {
                return Err(bad_request(format!(
                    "a rename does not move the view's folder, so {problem}; create the view {to}, \
                     and drop the original"
                )));
            }
            state.rename_view(&from, &to)
        };
        self.state.change(rename).await
    }

    async fn attempt_view_commit(
        &self,
        key: &NodeKey,
        name: &TableName,
        changes: &ViewChanges,
    ) -> Result<View> {
        let state = self.state.current().await?;
        let view = self.open_view(view_entry(key, &state, name, Mode::Admin)?).await?;
        if !changes.are_for(&view.metadata) {
            return Err(Kind::CommitFailed
                .error(format!("another view has taken the name {name}; load it again")));
        }
        let metadata = changes
            .apply(&view.metadata, self.clock.wall().0.cast_signed())
            .map_err(bad_request)?;
        if metadata != view.metadata {
            return self.store_view(key, &state, name, metadata).await;
        }
        // Only a write reveals that the node's copy of the state lacks a commit through another node.
        self.swap_view(self.checked_view_swap(key, &state, name, &view.entry)?).await?;
        Ok(view)
    }

    async fn store_view(
        &self,
        key: &NodeKey,
        state: &State,
        name: &TableName,
        metadata: ViewMetadata,
    ) -> Result<View> {
        let json = Bytes::from(serde_json::to_vec(&metadata).expect("all keys are strings"));
        if json.len() > FILE_BYTES_MAX {
            return Err(bad_request(format!(
                "the view's metadata would exceed {FILE_BYTES_MAX} bytes; shorten its SQL, or lower \
                 version.history.num-entries"
            )));
        }
        let number = state.view(name).map_or(0, |it| version_after(it.metadata.path()));
        let folder = Location::parse(&metadata.location).map_err(bad_request)?;
        let file = format!("{folder}/metadata/{number:05}-{}.metadata.json", Uuid::new_v4());
        let entry =
            new_entry(&metadata, Location::parse(&file).map_err(bad_request)?, digest(&json))?;
        // Before the file is written, since a refused location can be a table's.
        let swap = self.checked_view_swap(key, state, name, &entry)?;
        self.files.write_json(&entry.metadata, json).await?;
        let outcome = self.swap_view(swap).await;
        if outcome.as_ref().is_err_and(|error| !error.may_have_applied()) {
            self.files.delete(vec![entry.metadata.clone()]).await;
        }
        outcome.map(|()| View { entry, metadata })
    }

    fn checked_view_swap(
        &self,
        key: &NodeKey,
        state: &State,
        name: &TableName,
        next: &Arc<Entry>,
    ) -> Result<Swap> {
        check_new_folder(key, &self.storage.root, &next.location)?;
        let swap = Swap {
            name: name.clone(),
            expected: state.view(name).ok().cloned(),
            next: Arc::clone(next),
        };
        folders::check_leaves_room(&self.storage.root, state, &swap)?;
        state.check_view_swap(&swap)?;
        Ok(swap)
    }

    async fn swap_view(&self, swap: Swap) -> Result<()> {
        self.state.change(move |state: &mut State| state.swap_view(&swap)).await
    }

    /// Also returns the file's digest.
    async fn read_view(&self, file: &Location) -> Result<(ViewMetadata, String)> {
        let json = self.files.read_json(file).await?;
        let metadata = ViewMetadata::parse(&json).map_err(|problem| {
            Kind::DamagedTable.error(format!("{file} is not the metadata of a view: {problem}"))
        })?;
        Ok((metadata, digest(&json)))
    }
}

/// A view keeps no earlier folders. Its one file is complete, and Trino moves a view with each replacement.
fn new_entry(view: &ViewMetadata, file: Location, digest: String) -> Result<Arc<Entry>> {
    let location = Location::parse(&view.location).map_err(bad_request)?;
    if !location.contains(&file) {
        return Err(bad_request(format!(
            "the metadata file lies outside its view's location; copy it into {location}/metadata"
        )));
    }
    Ok(Arc::new(Entry {
        location,
        other_folders: Vec::new(),
        metadata: file,
        digest,
        registered: None,
        prior_content: Vec::new(),
        has_deletions: false,
    }))
}
