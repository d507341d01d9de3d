//! The real [`Host`]: the bucket, the node, and a running supervisor.
//! It only carries out what `claim` has decided.

use async_trait::async_trait;
use nilas_service::access::Mode;

use super::instance::Instance;
use super::{CHECK_INTERVAL, CopySource};
use crate::databases::Databases;
use crate::databases::archives::{self, Location};
use crate::databases::claim::{Change, Claim, Host};
use crate::databases::inventory::Inventory;
use crate::databases::ledger::{self, Archive, Ledger};
use crate::databases::stream::{self, Method, Stream};
use crate::shared::error::Result;
use crate::shared::logs::Kind;
use crate::shared::record::Record;
use crate::shared::supervisor::protocol::{
    Order, Predecessor, Preparation, Segment, Settings, Volume, WalRelation,
};

pub(super) struct Machine<'a> {
    pub databases: &'a Databases,
    pub record: &'a Record,
    pub instance: &'a Instance,
    /// That of the current archive, if it was taken while the supervisor started.
    pub early_inventory: Option<Inventory>,
}

impl Machine<'_> {
    fn id(&self) -> &str {
        &self.record.database().id
    }

    fn location(&self, archive: &Archive) -> Location {
        Location::new(self.databases, self.id(), archive.number)
    }

    fn stream(&self, archive: &Archive) -> Option<Stream> {
        archives::stream_of(self.databases, self.record, archive)
    }

    pub(super) async fn build(&self, generation: u64, source: CopySource) -> Result<()> {
        let order = Order::Prepare { generation, preparation: Preparation::Replay(source.replay) };
        self.instance.order_with(&source.location.grant(Mode::ReadOnly), order).await
    }
}

#[async_trait]
impl Host for Machine<'_> {
    async fn read_ledger(&self) -> Result<Ledger> {
        ledger::read(self.databases, self.id()).await
    }

    async fn update_ledger(&self, change: Change<'_>) -> Result<Ledger> {
        ledger::update(self.databases, self.id(), |ledger| change(ledger)).await
    }

    fn registered_generation(&self) -> u64 {
        self.record.database().generation
    }

    async fn inventory(&self, archive: &Archive) -> Result<Inventory> {
        match self.early_inventory {
            Some(inventory) => Ok(inventory),
            None => archives::inventory(self.databases, self.id(), archive).await,
        }
    }

    async fn highest_archive(&self) -> Result<u64> {
        Ok(archives::numbers(self.databases, self.id()).await?.into_iter().max().unwrap_or(0))
    }

    async fn delete_unlisted(&self, ledger: &Ledger) -> Result<()> {
        archives::delete_unlisted(self.databases, ledger).await
    }

    async fn flush_stream(&self, archive: &Archive) -> Result<()> {
        let Some(stream) = self.stream(archive) else { return Ok(()) };
        stream::flush(self.databases, &stream).await
    }

    async fn detach_stream(&self, archive: &Archive) -> Result<bool> {
        let Some(stream) = self.stream(archive) else { return Ok(false) };
        stream::detach(self.databases, &stream).await.map(|()| true)
    }

    async fn inspect(&self, generation: u64, run: u64) -> Result<Volume> {
        self.instance.order(Order::Inspect { generation, run }).await
    }

    async fn compare_wal(&self, ledger: &Ledger, newest: Segment) -> Result<WalRelation> {
        let (generation, location) = (ledger.generation, self.location(ledger.current()?));
        let order = Order::CompareWal { generation, location: location.url(), newest };
        self.instance.order_with(&location.grant(Mode::ReadOnly), order).await
    }

    async fn record_run(&self, claim: &Claim) -> Result<u64> {
        let order = Order::RecordRun { generation: claim.generation, id: claim.id.clone() };
        self.instance.order(order).await
    }

    async fn prepare(&self, generation: u64, preparation: Preparation) -> Result<()> {
        self.instance.order(Order::Prepare { generation, preparation }).await
    }

    async fn replay(&self, generation: u64, archive: &Archive, old: Predecessor) -> Result<()> {
        let mut source = CopySource::new(self.databases, self.id(), archive, None).await?;
        source.replay.predecessor = Some(old);
        self.build(generation, source).await
    }

    async fn start_postgres(&self, claim: &Claim) -> Result<()> {
        let location = self.location(&claim.archive);
        let order = Order::Start(Settings {
            generation: claim.generation,
            location: location.url(),
            standby: self.stream(&claim.archive).map(|stream| stream.name),
            memory_bytes: self.record.memory_bytes,
        });
        match claim.archive.method {
            Method::Archiving => {
                self.instance.order_with(&location.grant(Mode::ReadWrite), order).await
            }
            Method::Streaming => self.instance.order(order).await,
        }
    }

    async fn wait_for_servers(&self) {
        tokio::time::sleep(2 * CHECK_INTERVAL).await;
    }

    fn warn(&self, message: &str) {
        self.instance.log.write(Kind::Warning, message);
    }
}
