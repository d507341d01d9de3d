//! Removes the files of a statement if it fails, conflicts or is cancelled.
//! While a commit may have happened, its files are taken off the list, so nothing can delete them.

use std::mem;
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt, stream};
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt};
use tokio::sync::RwLock;
use tokio::task::JoinHandle;

use crate::error::Result;
use crate::lakehouse::Table;

/// How long a response waits for the removal, which then continues in the background.
const WAIT_MAX: Duration = Duration::from_secs(5);
const DELETES_IN_FLIGHT_MAX: usize = 16;

/// What a statement has created and no snapshot refers to. Dropping it starts the removal.
#[derive(Default)]
pub(crate) struct Uncommitted(Created);

/// A list of files. Dropping it removes nothing.
#[derive(Default)]
pub(crate) struct Created {
    store: Option<Arc<dyn ObjectStore>>,
    files: Vec<Path>,
    /// Background uploads hold it for reading, so that no file arrives after its deletion.
    uploads: Arc<RwLock<()>>,
}

impl Uncommitted {
    /// Lists a file that is about to be written, and returns its path in the table's store.
    pub(crate) fn add(&mut self, table: &Table, location: &str) -> Result<Path> {
        let path = table.path(location)?;
        self.0.store = Some(table.store());
        self.0.files.push(path.clone());
        Ok(path)
    }

    /// Runs the upload of a listed file to its end, even if the statement is dropped.
    pub(crate) async fn spawn_upload(
        &self,
        upload: impl Future<Output = Result<()>> + Send + 'static,
    ) -> JoinHandle<Result<()>> {
        let running = self.0.uploads.clone().read_owned().await;
        tokio::spawn(async move {
            let _running = running;
            upload.await
        })
    }

    /// The number of listed files.
    pub(crate) fn count(&self) -> usize {
        self.0.files.len()
    }

    /// Empties the list, before a commit is sent.
    pub(crate) fn protect(&mut self) -> Created {
        mem::take(&mut self.0)
    }

    /// Undoes [`Self::protect`], once the table's history has shown that the commit did not happen.
    pub(crate) fn restore(&mut self, created: Created) {
        self.0 = created;
    }

    /// Deletes the listed files after the first `count`, which are all uploaded, in the background.
    pub(crate) fn discard_after(&mut self, count: usize) {
        let files = self.0.files.split_off(count.min(self.count()));
        Created { store: self.0.store.clone(), files, ..Created::default() }.remove();
    }

    /// Removes everything that is listed.
    pub(crate) async fn discard(mut self) {
        if let Some(removal) = self.protect().remove() {
            _ = tokio::time::timeout(WAIT_MAX, removal).await;
        }
    }
}

impl Drop for Uncommitted {
    fn drop(&mut self) {
        self.protect().remove();
    }
}

impl Created {
    fn remove(self) -> Option<JoinHandle<()>> {
        if self.files.is_empty() {
            return None;
        }
        Some(tokio::runtime::Handle::try_current().ok()?.spawn(async move {
            drop(self.uploads.write().await);
            if let Some(store) = self.store
                && let Err(error) = delete_files(store, self.files).await
            {
                tracing::warn!(
                    "files of an abandoned write remain in the table's location: {error}"
                );
            }
        }))
    }
}

/// Deletes files, and stops at the first failure. A missing file counts as deleted.
pub(crate) async fn delete_files(store: Arc<dyn ObjectStore>, files: Vec<Path>) -> Result<()> {
    let deletes = stream::iter(files).map(move |path| {
        let store = store.clone();
        async move { store.delete(&path).await }
    });
    let mut deletes = deletes.buffer_unordered(DELETES_IN_FLIGHT_MAX).boxed();
    while let Some(result) = deletes.next().await {
        match result {
            Ok(()) | Err(object_store::Error::NotFound { .. }) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}
