//! Loading, creating, registering and renaming tables.
//! Each checks its caller against the same entry that it then reads or changes.

use std::sync::Arc;

use nilas_http::caller::NodeKey;
use nilas_iceberg::catalog::TableName;
use nilas_service::access::Mode;

use crate::Catalog;
use crate::access::{check_admin, check_new_name, check_table};
use crate::error::{Kind, Result, bad_request};
use crate::files::MetadataFile;
use crate::folders::check_rights_follow;
use crate::journal::Actor;
use crate::location::Location;
use crate::metadata::Changes;
use crate::size::REGISTERED_BYTES_MAX;
use crate::state::{Entry, State, Swap, already_exists};

/// How often commits may delete the file that a load is about to read.
const LOAD_ATTEMPTS_MAX: usize = 10;

/// A table at one moment.
pub(crate) struct Table {
    pub(crate) entry: Arc<Entry>,
    pub(crate) file: Arc<MetadataFile>,
}

impl Catalog {
    pub(crate) async fn load(&self, key: &NodeKey, name: &TableName) -> Result<Table> {
        for _ in 0..LOAD_ATTEMPTS_MAX {
            let state = self.state.current().await?;
            match self.open(key, &state, name, Mode::ReadOnly).await {
                Err(error) if error.kind == Kind::Overtaken => {}
                outcome => return outcome,
            }
        }
        Err(Kind::Unavailable.error(format!(
            "commits delete the metadata files of {name} faster than they can be read; raise its \
             write.metadata.previous-versions-max"
        )))
    }

    /// A table as `state` has it. [`Kind::Overtaken`] means that a later commit has deleted that version.
    pub(crate) async fn open(
        &self,
        key: &NodeKey,
        state: &State,
        name: &TableName,
        mode: Mode,
    ) -> Result<Table> {
        let entry = state.table(name)?;
        check_table(key, name, entry, mode)?;
        let error = match self.files.of(entry).await {
            Ok(file) => return Ok(Table { entry: Arc::clone(entry), file }),
            Err(error) => error,
        };
        if error.kind == Kind::DamagedTable && self.state.current().await?.find(name) != Some(entry)
        {
            return Err(Kind::Overtaken.error(format!("the table {name} has changed; try again")));
        }
        Err(error)
    }

    /// Works out a new table without storing anything. Its client writes files, and then creates it with a commit.
    pub(crate) async fn stage(
        &self,
        key: &NodeKey,
        name: &TableName,
        creation: &Changes,
    ) -> Result<Table> {
        check_admin(key)?;
        let state = self.state.current().await?;
        state.check_vacant(name)?;
        let prepared = self.prepare(key, &state, name, creation).await?;
        state.check_swaps(std::slice::from_ref(&prepared.swap))?;
        Ok(self.seal_staged(prepared.into_table()))
    }

    pub(crate) async fn create(
        &self,
        key: &NodeKey,
        name: &TableName,
        creation: Changes,
    ) -> Result<Table> {
        check_admin(key)?;
        self.state.current().await?.check_vacant(name)?;
        match self.commit(key, &Actor::of(key), &[(name.clone(), creation)]).await {
            Ok(mut tables) => Ok(tables.swap_remove(0)),
            Err(error) if error.kind == Kind::CommitFailed => Err(already_exists(name)),
            Err(error) => Err(error),
        }
    }

    /// Adds a table whose metadata file exists. With `overwrite`, it replaces one of that name.
    pub(crate) async fn register(
        &self,
        key: &NodeKey,
        name: &TableName,
        file_location: &str,
        overwrite: bool,
    ) -> Result<Table> {
        check_new_name(key, &self.storage.root, name)?;
        let state = self.state.current().await?;
        let expected = state.find(name).filter(|_| overwrite).cloned();
        match &expected {
            Some(replaced) => check_table(key, name, replaced, Mode::Admin)?,
            None => state.check_vacant(name)?,
        }
        let location = Location::parse(file_location).map_err(bad_request)?;
        if !key.allows(location.bucket(), location.path().as_ref(), Mode::Admin) {
            let message = format!("the buckets and prefixes of this key do not cover {location}");
            return Err(Kind::Forbidden.error(message));
        }
        let file = self.files.read(&location).await.map_err(|error| match error.kind {
            Kind::DamagedTable => bad_request(error.message),
            _ => error,
        })?;
        if file.json.len() > REGISTERED_BYTES_MAX {
            return Err(bad_request(format!(
                "{location} has more than {REGISTERED_BYTES_MAX} bytes; expire snapshots first"
            )));
        }
        let entry = self.new_entry(key, expected.as_deref(), file_location, &file)?;
        let entry = Arc::new(Entry { registered: Some(true), ..entry });
        if !entry.owns(&location) {
            return Err(bad_request(format!(
                "the metadata file lies outside its table's location; copy it into {}",
                file.metadata.metadata_folder()
            )));
        }
        let swaps = [Swap { name: name.clone(), expected, next: Arc::clone(&entry) }];
        let swap = move |state: &mut State| state.swap(&swaps);
        match self.change_tables(vec![name.clone()], swap).await {
            Err(error) if error.kind == Kind::Overtaken && !overwrite => Err(already_exists(name)),
            outcome => outcome.map(|()| Table { entry, file }),
        }
    }

    pub(crate) async fn rename(&self, key: NodeKey, from: TableName, to: TableName) -> Result<()> {
        let (keys, root) = (self.keys.all(), self.storage.root.clone());
        check_new_name(&key, &root, &to)?;
        let names = vec![from.clone(), to.clone()];
        let rename = move |state: &mut State| {
            check_table(&key, &from, state.table(&from)?, Mode::Admin)?;
            state.check_vacant(&to)?;
            check_rights_follow(&keys, &root, state.table(&from)?, &from, &to)?;
            state.rename_table(&from, &to)
        };
        self.change_tables(names, rename).await
    }
}
