//! Serves the requests of a [`super::ScanPort`] on a shard, through the same mappings and fills as clients' reads. Each
//! request has its own task, because it waits for other shards. The origin's scheduler queues what does not fit.

use std::rc::Rc;
use std::sync::Arc;

use nilas_base::ByteRange;
use nilas_net::range::{RangeForm, SingleRange};
use nilas_origin::Signer;
use tokio::sync::mpsc;

use super::{Credit, FileEnd, Order, ScanQueue, Skipped};
use crate::call::{OpenAnswer, OpenWant, Requester};
use crate::home::open::table::listing::list_page;
use crate::home::{open, residency};
use crate::object::identity::{NameRef, ObjectName};
use crate::object::mapping::Mapping;
use crate::object::naming::table_roots;
use crate::owner::fill;
use crate::port::read;
use crate::shard::Shard;
use crate::telemetry::scan_feed::is_parquet;
use crate::{join, prefetch};

const LISTED_KEYS_MAX: usize = 100;
/// The approximate size of a listing of `LISTED_KEYS_MAX` keys.
const LISTING_COST_BYTES: u64 = 32 << 10;

/// Serves requests until the port is dropped.
pub async fn serve(shard: Rc<Shard>, queue: ScanQueue) {
    let ScanQueue { orders, credit } = queue;
    join::all(orders.into_iter().map(|orders| serve_share(&shard, &credit, orders))).await;
}

async fn serve_share(
    shard: &Rc<Shard>,
    credit: &Arc<Credit>,
    mut orders: mpsc::Receiver<(Order, Signer)>,
) {
    while let Some((order, signer)) = orders.recv().await {
        let job = Job { shard: Rc::clone(shard), credit: Arc::clone(credit), signer };
        match order {
            Order::Fetch(name, range, reply) => shard.spawn_caller(async move {
                let _ = reply.send(job.fetch(name, range).await);
            }),
            Order::ReadEnd(name, count, reply) => shard.spawn_caller(async move {
                let _ = reply.send(job.read_end(name, count).await);
            }),
            Order::List(name, folder, reply) => shard.spawn_caller(async move {
                let _ = reply.send(job.list_after(&name, &folder).await);
            }),
        }
    }
}

struct Job {
    shard: Rc<Shard>,
    credit: Arc<Credit>,
    signer: Signer,
}

impl Job {
    /// A listing or a manifest also names other clients' files, and those that other members follow. If every read of
    /// a file asks the origin anyway, a prefetch would only add a request.
    fn check(&self, name: &ObjectName) -> Result<(), Skipped> {
        if !prefetch::may_sign(&self.shard, &self.signer, name.as_ref())
            || !self.shard.home.judge.borrow().may_share(name.as_ref())
            || !prefetch::is_followed_here(&self.shard, name)
        {
            return Err(Skipped::Failed);
        }
        Ok(())
    }

    async fn fetch(&self, name: Arc<ObjectName>, range: ByteRange) -> Result<u64, Skipped> {
        self.check(&name)?;
        let mapping = residency::peek(&self.shard, name).await.ok_or(Skipped::Failed)?;
        let whole = ByteRange::new(0, mapping.length);
        let range = range.intersection(whole).ok_or(Skipped::Failed)?;
        let cost_bytes = self.pay_for_missing(&mapping, range).await?;
        if cost_bytes > 0
            && let Some(mut first) = fill::block_want(&self.shard, &mapping, &self.signer, range)
        {
            first.is_own = true;
            let parts = fill::ahead::parts_of(&self.shard, mapping.class, range, range.len());
            fill::ahead::prepare_parts(&self.shard, &first, parts);
        }
        Ok(cost_bytes)
    }

    async fn read_end(&self, name: Arc<ObjectName>, count: u64) -> Result<FileEnd, Skipped> {
        self.check(&name)?;
        let end_of = |it: &Mapping| ByteRange::new(it.length.saturating_sub(count), it.length);
        let (cost_bytes, mapping) = match residency::peek(&self.shard, Arc::clone(&name)).await {
            Some(mapping) => (self.pay_for_missing(&mapping, end_of(&mapping)).await?, mapping),
            None => {
                // With a sector more, most footers need no second request.
                let sector_bytes = self.shard.settings.data_sector_bytes;
                let cost_bytes = self.pay(&name, count + 2 * sector_bytes)?;
                (cost_bytes, self.open_end(&name, count + sector_bytes).await?)
            }
        };
        let (version, range) = (Arc::clone(&mapping), end_of(&mapping));
        match read::read_range(&self.shard, version, range, &self.signer, true).await {
            Some(Ok(bytes)) => Ok(FileEnd { mapping, bytes, cost_bytes }),
            Some(Err(_)) | None => Err(Skipped::Failed),
        }
    }

    async fn open_end(&self, name: &ObjectName, length: u64) -> Result<Arc<Mapping>, Skipped> {
        let want = OpenWant {
            body: true,
            range: RangeForm::Single(SingleRange::Last { length }),
            checksums: false,
            tail_start: None,
            // An internal read would mark the mapping as confirmed by a catalog.
            is_own: false,
            requester: Requester::Local,
            pinned: None,
        };
        match open::open(&self.shard, name.as_ref(), want, &self.signer).await {
            OpenAnswer::Found(found) => Ok(found.mapping),
            _ => Err(Skipped::Failed),
        }
    }

    async fn list_after(&self, name: &ObjectName, folder: &str) -> Result<Vec<String>, Skipped> {
        let is_table = |root| self.shard.home.judge.borrow().knows_table(&name.bucket, root);
        if table_roots(&name.key).any(is_table) || self.check(name).is_err() {
            return Err(Skipped::Failed);
        }
        // A client may be confined to one partition of the folder.
        let may_list = |key: &&str| {
            prefetch::may_sign(&self.shard, &self.signer, NameRef { bucket: &name.bucket, key })
        };
        let parents = name.key.match_indices('/').map(|(slash, _)| &name.key[..=slash]);
        let partitions = parents.filter(|parent| parent.len() > folder.len());
        let folder =
            [folder].into_iter().chain(partitions).find(may_list).ok_or(Skipped::Failed)?;
        self.pay(name, LISTING_COST_BYTES)?;
        let page = list_page(&self.shard, name.as_ref(), folder, LISTED_KEYS_MAX, &self.signer);
        let objects = page.await.map_err(|_| Skipped::Failed)?.objects;
        let keys = objects.into_iter().take(LISTED_KEYS_MAX).map(|it| it.name);
        Ok(keys.filter(|key| is_parquet(key)).collect())
    }

    /// Pays for the sectors of a range that are not in memory, on the device or being fetched.
    async fn pay_for_missing(
        &self,
        mapping: &Arc<Mapping>,
        range: ByteRange,
    ) -> Result<u64, Skipped> {
        let mut held = residency::resident_or_filling(&self.shard, mapping, range).await;
        held.sort_by_key(|part| part.start);
        held.push(ByteRange::new(range.end, range.end));
        let (mut cost_bytes, mut reached) = (0, range.start);
        for part in held {
            if part.start > reached {
                let gap = ByteRange::new(reached, part.start);
                cost_bytes += gap.rounded_out(self.shard.settings.data_sector_bytes).len();
            }
            reached = part.end;
        }
        if cost_bytes == 0 { Ok(0) } else { self.pay(&mapping.name, cost_bytes) }
    }

    fn pay(&self, name: &ObjectName, bytes: u64) -> Result<u64, Skipped> {
        if !self.shard.counters.has_saved_request() {
            self.credit.suspend();
        }
        let origin = self.shard.origin.of(&name.bucket);
        if origin.has_spare_capacity(name.as_ref()) && self.credit.spend(bytes) {
            Ok(bytes)
        } else {
            Err(Skipped::Declined)
        }
    }
}
