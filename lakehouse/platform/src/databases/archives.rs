//! A database's archives in the bucket: their locations, credentials and streams, and their removal.

use std::time::Duration;

use futures::TryStreamExt;
use nilas_base::UnixMillis;
use nilas_service::access::{Mode, PrefixGrant, ScopedSession};
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt};

use super::inventory::{self, Inventory, StoredBackup};
use super::ledger::{Archive, Ledger};
use super::stream::{self, Method, Stream};
use crate::databases::Databases;
use crate::shared::error::{ApiError, ErrorKind, Result};
use crate::shared::record::Record;
use crate::shared::supervisor::protocol::Key;

const ROOT: &str = "_nilas/databases";
const CREDENTIALS_LIFETIME: Duration = Duration::from_secs(3600);
const DELETIONS_IN_FLIGHT_MAX: usize = 16;

/// Where one archive is.
#[derive(Clone)]
pub(super) struct Location {
    bucket: String,
    folder: Path,
}

impl Location {
    pub(super) fn new(databases: &Databases, id: &str, number: u64) -> Location {
        let bucket = databases.platform.storage.bucket().to_owned();
        Location { bucket, folder: folder(databases, id).join(number.to_string()) }
    }

    pub(super) fn url(&self) -> String {
        format!("s3://{}/{}", self.bucket, self.folder)
    }

    pub(super) fn grant(&self, mode: Mode) -> PrefixGrant {
        PrefixGrant::new(self.bucket.clone(), format!("{}/", self.folder), mode)
    }
}

pub(super) fn folder(databases: &Databases, id: &str) -> Path {
    databases.platform.storage.path(ROOT).join(id)
}

/// The IDs of all databases that have objects, also of deleted and unfinished ones.
pub(super) async fn database_ids(databases: &Databases) -> Result<Vec<String>> {
    subfolders(databases, &databases.platform.storage.path(ROOT)).await
}

pub(super) fn credentials(databases: &Databases, id: &str, grant: &PrefixGrant) -> Result<Key> {
    let issuer = databases.platform.issuer.as_ref().ok_or_else(|| {
        ErrorKind::Unavailable.error("databases need scoped credentials; set auth.session_secret")
    })?;
    let lifetime_ms = CREDENTIALS_LIFETIME.as_millis() as u64;
    let expires_at = UnixMillis(databases.platform.clock.wall().0 + lifetime_ms);
    let session = ScopedSession::new(format!("database/{id}"), expires_at, vec![grant.clone()]);
    let key = issuer.issue_scoped(&session).map_err(|error| {
        ErrorKind::Internal.error(format!("cannot grant a database its archive: {error}"))
    })?;
    Ok(Key {
        access_key: key.access_key,
        secret_key: key.secret_key,
        session_token: key.session_token.unwrap_or_default(),
    })
}

/// The archive's stream, if it has one and the node can still run it.
pub(super) fn stream_of(
    databases: &Databases,
    record: &Record,
    archive: &Archive,
) -> Option<Stream> {
    let database = record.database();
    let is_possible = !matches!(stream::method(databases, record), Ok(Method::Archiving));
    (archive.method == Method::Streaming && is_possible).then(|| Stream {
        name: format!("wal_{}_{}", database.id, archive.number),
        password: archive.password.clone(),
        location: Location::new(databases, &database.id, archive.number).url(),
        durability: database.chosen_durability(),
    })
}

pub(super) async fn inventory(
    databases: &Databases,
    id: &str,
    archive: &Archive,
) -> Result<Inventory> {
    let folder = Location::new(databases, id, archive.number).folder;
    Inventory::take(databases.platform.storage.store(), &folder, archive).await
}

pub(super) async fn newest_backup(
    databases: &Databases,
    ledger: &Ledger,
) -> Result<Option<StoredBackup>> {
    let folder = Location::new(databases, ledger.id(), ledger.current()?.number).folder;
    inventory::newest_backup(databases.platform.storage.store(), &folder).await
}

/// Those of the archives that have objects.
pub(super) async fn numbers(databases: &Databases, id: &str) -> Result<Vec<u64>> {
    let names = subfolders(databases, &folder(databases, id)).await?;
    Ok(names.iter().filter_map(|name| name.parse().ok()).collect())
}

/// Deletes the archives that the ledger does not list, and that no server can still enter into it.
pub(super) async fn delete_unlisted(databases: &Databases, ledger: &Ledger) -> Result<()> {
    for number in numbers(databases, ledger.id()).await? {
        if ledger.has_dropped(number) {
            delete(databases, &ledger.record, number).await?;
        }
    }
    Ok(())
}

async fn delete(databases: &Databases, record: &Record, number: u64) -> Result<()> {
    // A node that still has WAL for it could neither upload nor discard that afterwards.
    if let Some(stream) = stream_of(databases, record, &Archive::new(number, Method::Streaming)) {
        stream::detach(databases, &stream).await?;
    }
    let store = databases.platform.storage.store();
    let objects = store.list(Some(&Location::new(databases, &record.database().id, number).folder));
    let deleting = objects.try_for_each_concurrent(DELETIONS_IN_FLIGHT_MAX, |object| async move {
        store.delete(&object.location).await
    });
    deleting.await.map_err(unavailable)
}

async fn subfolders(databases: &Databases, folder: &Path) -> Result<Vec<String>> {
    let listing = databases.platform.storage.store().list_with_delimiter(Some(folder)).await;
    let folders = listing.map_err(unavailable)?.common_prefixes;
    Ok(folders.iter().filter_map(|it| it.filename().map(str::to_owned)).collect())
}

pub(super) fn unavailable(error: object_store::Error) -> ApiError {
    ErrorKind::Unavailable
        .error(format!("the bucket cannot be used; check the node and its origin ({error})"))
}
