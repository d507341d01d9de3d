//! Write allocation: caches the body of an upload.
//!
//! After the origin has accepted a write, the key's home shard keeps the body and sends a HEAD for the headers that
//! readers need. The writer does not wait for the HEAD, and readers that arrive meanwhile share it. The body is then
//! stored like a fill, provided that the HEAD returns the write's ETag and length, and that no other write to the key
//! has overlapped. If the node has saved no request to pay for the HEAD, `open::unconfirmed` stores a data file without it.

use std::cell::Cell;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use nilas_base::HashMap;
use nilas_net::range::{RangeForm, SingleRange};
use nilas_origin::Signer;
use nilas_shards::Delivered;

use crate::call::{Brought, Call, NameCall, Requester, Stage, WriteId, WrittenCall};
use crate::home::open::unconfirmed;
use crate::home::persist::End;
use crate::home::{broadcast, invalidate, open, residency};
use crate::metrics::WriteAllocation;
use crate::mutation::Mutation;
use crate::object::epoch::Moment;
use crate::object::identity::{NameRef, ObjectName};
use crate::object::mapping::{Mapping, StoreClass};
use crate::owner::protect::WRITTEN_USES;
use crate::port::read::{self, ReadRequest};
use crate::shard::Shard;
use crate::upload::ShardUploads;

/// Concurrent write allocations per home shard. The bodies of further writes are not cached.
pub const WRITTEN_MAX: usize = 64;

/// How long readers wait for the HEAD after a write before they send their own request.
const RESPONSE_TIME_MAX: Duration = Duration::from_secs(1);

/// How much of a multipart upload is read back into the cache.
const READ_BACK_BYTES_MAX: u64 = 64 << 20;

/// The body of one write.
pub struct Written {
    brought: Brought,
    /// The key's moment when the write ended. A different moment means that another write has begun.
    moment: Moment,
    /// The outcome so far.
    end: Cell<WriteAllocation>,
}

/// The bodies of recent writes to the keys of one home shard.
#[derive(Default)]
pub(crate) struct WrittenTable {
    by_name: HashMap<Arc<ObjectName>, Rc<Written>>,
    /// Origin requests in flight, including those for writes that have been superseded.
    asking: usize,
    /// The state of the writes that are staged instead.
    pub(crate) uploads: Option<Rc<ShardUploads>>,
}

/// Reports a successful write and its body to the key's home shard. The writer may get its response once this returns.
/// `began` is the key's moment after the write's first invalidation.
pub async fn settle(
    shard: &Rc<Shard>,
    name: NameRef<'_>,
    (write, stage): (WriteId, Stage),
    (brought, began): (Brought, Moment),
    signer: &Signer,
) {
    let home = shard.geometry.home(shard.geometry.home_hash(name));
    let call = WrittenCall {
        name: NameCall { bucket: name.bucket.to_owned(), key: name.key.to_owned() },
        write,
        stage,
        began,
        brought: Some(brought),
        signer: signer.clone(),
    };
    shard.call(home, Box::new(Call::Written(call))).await;
    broadcast::end(shard, write, stage);
}

/// Handles [`Call::Written`].
pub(crate) fn serve(shard: &Rc<Shard>, mut delivered: Delivered<Call>) {
    let Call::Written(call) = &mut *delivered else { return };
    let name = NameRef { bucket: &call.name.bucket, key: &call.name.key };
    let hash = shard.geometry.home_hash(name);
    let is_alone = shard.moment(name, hash) == call.began && !shard.is_held(name, hash);
    invalidate::key_here(shard, name.bucket, name.key);
    if let Some(persist) = shard.home.persist.as_ref().filter(|_| call.stage == Stage::Settled) {
        persist.end(call.write, End::Settled);
    }
    if let Some(brought) = call.brought.take() {
        match skip_reason(shard, name, is_alone) {
            Some(reason) => shard.counters.write_allocation(reason),
            None => keep(shard, name, brought, call.signer.clone()),
        }
    }
    delivered.reply();
}

fn skip_reason(shard: &Shard, name: NameRef<'_>, is_alone: bool) -> Option<WriteAllocation> {
    if !is_alone {
        return Some(WriteAllocation::Overtaken);
    }
    let is_crowded = shard.home.written.borrow().asking >= WRITTEN_MAX;
    (is_crowded || !shard.origin.of(name.bucket).is_at_ease(name))
        .then_some(WriteAllocation::NoRoom)
}

fn keep(shard: &Rc<Shard>, name: NameRef<'_>, mut brought: Brought, signer: Signer) {
    let moment = shard.moment(name, shard.geometry.home_hash(name));
    let headers = brought.headers.take().filter(|_| !is_head_affordable(shard, name));
    let (name, length) = (name.to_name(), brought.bytes.len() as u64);
    let written = Rc::new(Written { brought, moment, end: Cell::new(WriteAllocation::Unproven) });
    let mut table = shard.home.written.borrow_mut();
    table.by_name.insert(Arc::clone(&name), Rc::clone(&written));
    table.asking += 1;
    drop(table);
    let keeping = Rc::clone(shard);
    if let Some(mapping) = headers.and_then(|it| unconfirmed::mapping_of(shard, &name, it, length))
    {
        return shard.spawn(async move {
            unconfirmed::keep(&keeping, mapping, &written, &signer).await;
            finish(&keeping, &name, &written);
        });
    }
    let (asked, asking) = open::ask_beforehand(shard, &name, signer);
    shard.spawn(async move {
        let mut asking = pin!(asking);
        if keeping.reactor.timeout(RESPONSE_TIME_MAX, asking.as_mut()).await.is_err() {
            // Readers must not wait long for a request that none of them sent.
            forget(&keeping, &name, &written);
            open::let_go(&keeping, &name, &asked);
            asking.await;
        }
        finish(&keeping, &name, &written);
    });
}

/// The next query reads new table metadata anyway, and under a write-back policy the node itself responds.
fn is_head_affordable(shard: &Shard, name: NameRef<'_>) -> bool {
    open::class_of(name.key) == StoreClass::Metadata
        || shard.home.judge.borrow().is_strict(name)
        || shard.counters.has_saved_request()
}

fn finish(shard: &Shard, name: &ObjectName, written: &Rc<Written>) {
    forget(shard, name, written);
    shard.home.written.borrow_mut().asking -= 1;
    shard.counters.write_allocation(written.end.get());
}

/// Reads an object that was just written into the cache, in the background and unless the node or the origin is busy.
pub(crate) fn read_back(shard: &Rc<Shard>, name: NameRef<'_>) {
    if skip_reason(shard, name, true).is_some() {
        return;
    }
    let request = ReadRequest {
        bucket: name.bucket.to_owned(),
        key: name.key.to_owned(),
        range: RangeForm::Single(SingleRange::FromTo { first: 0, last: READ_BACK_BYTES_MAX - 1 }),
        tail_start: None,
        gives_bytes: false,
    };
    shard.home.written.borrow_mut().asking += 1;
    let reading = Rc::clone(shard);
    shard.spawn_caller(async move {
        // After a failure, the first client's read fills the cache.
        drop(read::read(&reading, &request, WRITTEN_USES, Requester::Local).await);
        reading.home.written.borrow_mut().asking -= 1;
    });
}

/// Removes a write's body, unless that of a later write has replaced it.
fn forget(shard: &Shard, name: &ObjectName, written: &Rc<Written>) {
    let mut table = shard.home.written.borrow_mut();
    if table.by_name.get(&name.as_ref()).is_some_and(|kept| Rc::ptr_eq(kept, written)) {
        table.by_name.remove(&name.as_ref());
    }
}

/// The body of the last write to a key, if the key's moment is still `moment`.
pub(crate) fn find(shard: &Shard, name: &ObjectName, moment: Moment) -> Option<Rc<Written>> {
    let table = shard.home.written.borrow();
    table.by_name.get(&name.as_ref()).filter(|written| written.moment == moment).map(Rc::clone)
}

impl Written {
    /// The written bytes, if they belong to the version in `mapping` and no other write has begun.
    pub fn bytes_of(&self, shard: &Shard, mapping: &Mapping) -> Option<Bytes> {
        let is_late = !self.is_latest(shard, mapping);
        let Brought { etag, bytes, .. } = &self.brought;
        let is_same = *etag == mapping.etag && bytes.len() as u64 == mapping.length;
        let is_believed = Mutation::WrittenUnmatched.is_planted()
            && bytes.len() as u64 >= mapping.length
            && mapping.length > 0;
        let how = match (is_late, is_same || is_believed) {
            (true, _) => WriteAllocation::Overtaken,
            (false, false) => WriteAllocation::Unproven,
            (false, true) => WriteAllocation::Kept,
        };
        self.end.set(how);
        (how == WriteAllocation::Kept).then(|| bytes.slice(..mapping.length as usize))
    }

    /// Whether no other write to the key has begun since this one.
    pub(crate) fn is_latest(&self, shard: &Shard, mapping: &Mapping) -> bool {
        shard.moment(mapping.name.as_ref().as_ref(), mapping.home_hash) == self.moment
    }

    /// Corrects the outcome if the owners of the blocks have found no memory for some of the bytes.
    pub(crate) async fn check_kept(&self, shard: &Shard, mapping: &Arc<Mapping>) {
        if self.end.get() == WriteAllocation::Kept && !residency::has_all(shard, mapping).await {
            self.end.set(WriteAllocation::NoRoom);
        }
    }
}
