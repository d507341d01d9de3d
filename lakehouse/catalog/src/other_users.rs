//! Decides whether anything but a table itself may need the files in its folders.
//! Sweeps, `VACUUM`, purges and the expiry of vector tables all ask just before they delete, so commits pay nothing.

use nilas_iceberg::catalog::TableName;

use crate::Catalog;
use crate::error::{Kind, Result, bad_request};
use crate::location::Location;
use crate::metadata::Metadata;
use crate::state::Entry;

/// Why no file of a table may be deleted.
pub(crate) enum OtherUser {
    /// This table of the catalog uses some.
    Importer(String),
    /// A table may use some, but the file that would show it is unreadable.
    Damaged { table: String, file: String },
    /// Another catalog has written this metadata file.
    Fork(Location),
}

impl OtherUser {
    /// The cause, and what the owner can do about it.
    pub(crate) fn describe(&self) -> String {
        match self {
            Self::Importer(table) => format!(
                "{table} uses files in its folders; copy that table's rows to a new table, and purge it"
            ),
            Self::Damaged { table, file } => format!(
                "{table} may use files in its folders, and cannot be checked: {file} is missing, damaged \
                 or outside that table's folders; restore the file, or drop that table"
            ),
            Self::Fork(file) => format!(
                "another catalog seems to commit to it, as {file} shows; once no other catalog has the \
                 table, delete the metadata files of those commits"
            ),
        }
    }
}

impl Catalog {
    /// Why no file of this table may be deleted automatically, if another table uses some. Fails if that is unknown.
    pub async fn shared_files(&self, name: &TableName) -> Result<Option<String>, String> {
        let state = self.state.current().await.map_err(|error| error.message)?;
        let owner = state.table(name).map_err(|error| error.message)?;
        match self.find_other_user(owner).await.map_err(|error| error.message)? {
            Some(user @ OtherUser::Importer(_)) => Ok(Some(user.describe())),
            Some(user) => Err(user.describe()),
            None => Ok(None),
        }
    }

    pub(crate) async fn check_purgeable(&self, owner: &Entry) -> Result<()> {
        let Some(user) = self.find_other_user(owner).await? else { return Ok(()) };
        Err(bad_request(format!(
            "this table can be dropped but not purged, because {}",
            user.describe()
        )))
    }

    pub(crate) async fn find_other_user(&self, owner: &Entry) -> Result<Option<OtherUser>> {
        let file = match self.files.of(owner).await {
            Err(error) if error.kind == Kind::DamagedTable => None,
            file => Some(file?),
        };
        let metadata = file.as_ref().map(|it| &it.metadata);
        let created_ms = metadata.and_then(Metadata::created_ms).unwrap_or(i64::MIN);
        if let Some(user) = Box::pin(self.find_importer(owner, created_ms)).await? {
            return Ok(Some(user));
        }
        Ok(Box::pin(self.find_fork(owner, metadata)).await?.map(OtherUser::Fork))
    }
}
