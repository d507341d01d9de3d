//! Corrects the times that a wrong clock has left in a table.
//! Java's writers refuse to commit after a time in the future, and nothing would expire before it. Such a writer sends
//! no commit that could repair the table, so its load does.

use nilas_http::caller::NodeKey;
use nilas_iceberg::catalog::TableName;
use nilas_service::access::Mode;

use crate::Catalog;
use crate::access::covers;
use crate::error::Result;
use crate::journal::Actor;
use crate::lake_clock::Reading;
use crate::tables::Table;

impl Catalog {
    /// As [`Self::load`]. A correction that fails is left to the next load.
    pub(crate) async fn load_corrected(&self, key: &NodeKey, name: &TableName) -> Result<Table> {
        let table = self.load(key, name).await?;
        if !table.file.metadata.is_from_future(self.clock.wall().0.cast_signed())
            || !covers(key, &table.entry.location, Mode::ReadWrite)
            || table.entry.is_registered(&self.storage.root)
        {
            return Ok(table);
        }
        if let Err(error) = Box::pin(self.correct(key, name)).await {
            tracing::debug!("the times of {name} were not corrected: {}", error.message);
        }
        self.load(key, name).await
    }

    async fn correct(&self, key: &NodeKey, name: &TableName) -> Result<()> {
        let _locks = self.locks.lock(&[name].into()).await;
        let state = self.state.current().await?;
        let Table { entry, file } = self.open(key, &state, name, Mode::ReadWrite).await?;
        let Reading { system_ms, trusted_ms } = self.lake_clock.read().await?;
        // It may be this clock that is wrong, and moving the table's times back would shorten their grace.
        if system_ms < trusted_ms || !file.metadata.is_from_future(system_ms) {
            return Ok(());
        }
        let mut metadata = file.metadata.clone();
        // A file that leaves the log here is found by the next sweep.
        metadata.log_previous(entry.metadata.to_string(), &file.metadata);
        metadata.correct_times(system_ms);
        let prepared = self.with_new_file(key, &state, name, metadata).await?;
        self.store(key, &Actor::of(key), &[&prepared], vec![prepared.swap.clone()]).await?;
        tracing::warn!("{name} had times in the future, which were moved to the present");
        Ok(())
    }
}
