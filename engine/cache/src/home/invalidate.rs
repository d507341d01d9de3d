//! Invalidates the cache for writes.
//!
//! The key's home shard drops the mapping and increments the write epoch before the write is relayed, and again before
//! the client gets the response. Blocks need no invalidation, because they are found only under their version. A write
//! with an unknown outcome also holds its keys; see `hold`. With a cache device, the home shard journals the start of
//! the write first; see `persist`. In a cluster, `broadcast` notifies the other nodes.

use std::rc::Rc;

use nilas_origin::IdentityId;
use nilas_shards::{Delivered, Lane};

use crate::call::{BucketCall, Call, KeysCall, NameCall, Stage, WriteId};
use crate::home::broadcast;
use crate::home::open::by_table;
use crate::home::persist::{End, NotDurable, Persist, Written};
use crate::join::all;
use crate::object::epoch::Moment;
use crate::object::hold::Held;
use crate::object::identity::{HomeHash, NameRef};
use crate::shard::Shard;

/// What a relayed request may have changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Touched<'a> {
    Nothing,
    Key(NameRef<'a>),
    /// These keys of a bucket.
    Keys(&'a str, Vec<String>),
    /// Any object of a bucket.
    Bucket(&'a str),
}

impl nilas_service::access::KeysInBody for Touched<'_> {
    fn keys_in_body(&self) -> Option<&[String]> {
        match self {
            Touched::Keys(_, keys) => Some(keys),
            Touched::Bucket(_) => None,
            Touched::Key(_) | Touched::Nothing => Some(&[]),
        }
    }
}

/// A relayed request and the objects that it may change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Write<'a> {
    /// The request's ID.
    pub id: WriteId,
    pub touched: Touched<'a>,
}

impl Write<'_> {
    /// A request that changes nothing.
    pub const NONE: Write<'static> = Write { id: WriteId(0), touched: Touched::Nothing };

    pub fn is_none(&self) -> bool {
        self.touched == Touched::Nothing
    }
}

/// Invalidates the affected keys, journals the start of the write, and announces it to the cluster. For a single key,
/// returns its moment after the invalidation.
///
/// # Errors
/// If a home shard cannot journal the start. The write must not be relayed.
pub async fn begin(shard: &Rc<Shard>, write: &Write<'_>) -> Result<Option<Moment>, NotDurable> {
    let (moment, is_refused) = notify(shard, write, Stage::Begins, Lane::Journal).await;
    if !is_refused {
        broadcast::begin(shard, write).await;
        return Ok(moment);
    }
    // Shards that have recorded the start must not wait for an end.
    end(shard, write, Stage::Settled).await;
    Err(NotDurable)
}

/// Reports a write's stage to the affected home shards, waits for them, and announces an end to the cluster.
pub async fn announce(shard: &Rc<Shard>, write: &Write<'_>, stage: Stage) {
    notify(shard, write, stage, Lane::Journal).await;
    broadcast::end(shard, write.id, stage);
}

/// As [`announce`], for a write that has begun. Its home shards need no device for that, so the call does not queue
/// behind writes that wait for one. Until it arrives, they would serve what was read during the write.
pub(crate) async fn end(shard: &Rc<Shard>, write: &Write<'_>, stage: Stage) {
    notify(shard, write, stage, Lane::Immediate).await;
    broadcast::end(shard, write.id, stage);
}

async fn notify(
    shard: &Rc<Shard>,
    write: &Write<'_>,
    stage: Stage,
    lane: Lane,
) -> (Option<Moment>, bool) {
    let id = write.id;
    match &write.touched {
        Touched::Nothing => (None, false),
        Touched::Key(name) => {
            let home = shard.geometry.home(shard.geometry.home_hash(*name));
            let keys = KeysCall::new(name.bucket, vec![name.key.to_owned()], id);
            match *shard.call_on(lane, home, Box::new(Call::InvalidateKeys(keys, stage))).await {
                Call::InvalidateKeys(keys, _) => (keys.moment, keys.is_refused),
                _ => (None, false),
            }
        }
        Touched::Keys(bucket, keys) => {
            (None, notify_homes(shard, (bucket, keys), id, stage, lane).await)
        }
        Touched::Bucket(bucket) => {
            let call = || Call::InvalidateBucket(BucketCall::new(bucket, id), stage);
            let mut is_refused = false;
            let note = |told: &Call| {
                is_refused |= matches!(told, Call::InvalidateBucket(it, _) if it.is_refused);
            };
            shard.call_all_then(call, note).await;
            (None, is_refused)
        }
    }
}

/// Reports to the home shard that the origin has denied an identity access to an object.
pub(crate) async fn refuse(shard: &Rc<Shard>, name: NameRef<'_>, identity: IdentityId) {
    let home = shard.geometry.home(shard.geometry.home_hash(name));
    let name = NameCall { bucket: name.bucket.to_owned(), key: name.key.to_owned() };
    shard.call(home, Box::new(Call::Refuse(name, identity))).await;
}

/// Sends one call per home shard, concurrently, because each may wait for its disk. Returns whether any refuses the
/// write.
async fn notify_homes(
    shard: &Rc<Shard>,
    (bucket, keys): (&str, &[String]),
    write: WriteId,
    stage: Stage,
    lane: Lane,
) -> bool {
    let mut by_home = vec![Vec::new(); usize::from(shard.geometry.shards)];
    for key in keys {
        let home = shard.geometry.home(shard.geometry.home_hash(NameRef { bucket, key }));
        by_home[home.index()].push(key.clone());
    }
    let by_home = (0..).map(nilas_base::ShardId).zip(by_home);
    let calls = by_home.filter(|(_, keys)| !keys.is_empty()).map(|(home, keys)| {
        let keys = KeysCall::new(bucket, keys, write);
        shard.call_on(lane, home, Box::new(Call::InvalidateKeys(keys, stage)))
    });
    let told = all(calls).await;
    told.iter().any(|call| matches!(&**call, Call::InvalidateKeys(keys, _) if keys.is_refused))
}

/// Handles [`Call::InvalidateKeys`]. Replies once any required journal entries are durable.
pub(crate) fn serve_keys(shard: &Rc<Shard>, mut delivered: Delivered<Call>) {
    let Call::InvalidateKeys(keys, stage) = &mut *delivered else { return };
    let (stage, write) = (*stage, keys.write);
    keys_here(shard, keys, stage);
    let Some(persist) = &shard.home.persist else { return delivered.reply() };
    let hash = |key: &String| shard.geometry.home_hash(NameRef { bucket: &keys.bucket, key });
    let hashes: Box<[HomeHash]> = keys.keys.iter().map(hash).collect();
    if stage == Stage::Begins {
        return begin_here(shard, write, Written::Keys(hashes), delivered);
    }
    // An invalidation without an open write means that the objects were found to be gone.
    if !end_here(persist, write, stage) && persist.must_know_gone(&hashes) {
        let (shard, told) = (Rc::clone(shard), delivered);
        return Rc::clone(&shard).spawn(async move {
            if let Some(persist) = &shard.home.persist {
                persist.gone(&hashes).await;
            }
            told.reply();
        });
    }
    delivered.reply();
}

/// Handles [`Call::InvalidateBucket`]. Replies once any required journal entries are durable.
pub(crate) fn serve_bucket(shard: &Rc<Shard>, delivered: Delivered<Call>) {
    let Call::InvalidateBucket(call, stage) = &*delivered else { return };
    let (stage, write) = (*stage, call.write);
    bucket_here(shard, &call.bucket, stage);
    let Some(persist) = &shard.home.persist else { return delivered.reply() };
    if stage == Stage::Begins {
        let written = Written::Bucket((*call.bucket).into());
        return begin_here(shard, write, written, delivered);
    }
    end_here(persist, write, stage);
    delivered.reply();
}

fn begin_here(shard: &Rc<Shard>, id: WriteId, written: Written, mut delivered: Delivered<Call>) {
    let Some(persist) = &shard.home.persist else { return };
    if persist.begin(id, written) {
        return delivered.reply();
    }
    let waiting = Rc::clone(shard);
    shard.spawn(async move {
        let Some(persist) = &waiting.home.persist else { return };
        let is_refused = persist.have_begun(id).await.is_err();
        // Invalidate again: origin requests that were sent during the wait precede the write.
        match &mut *delivered {
            Call::InvalidateKeys(keys, stage) => {
                keys_here(&waiting, keys, *stage);
                keys.is_refused = is_refused;
            }
            Call::InvalidateBucket(call, stage) => {
                bucket_here(&waiting, &call.bucket, *stage);
                call.is_refused = is_refused;
            }
            _ => {}
        }
        delivered.reply();
    });
}

/// Journals the end of a write, if `stage` is one. Returns whether the write was or still is open.
fn end_here(persist: &Persist, write: WriteId, stage: Stage) -> bool {
    match stage {
        Stage::Begins | Stage::GoesOn => true,
        Stage::Settled => persist.end(write, End::Settled),
        Stage::Unknown => persist.end(write, End::Unknown),
    }
}

/// Invalidates keys on their home shard, and holds them if the write's outcome is unknown.
fn keys_here(shard: &Shard, keys: &mut KeysCall, stage: Stage) {
    for key in &keys.keys {
        let name = NameRef { bucket: &keys.bucket, key };
        key_here(shard, &keys.bucket, key);
        if stage == Stage::Unknown {
            hold_key(shard, name);
        }
        keys.moment = Some(shard.moment(name, shard.geometry.home_hash(name)));
    }
}

/// Invalidates a key on its home shard.
pub(crate) fn key_here(shard: &Shard, bucket: &str, key: &str) {
    let name = NameRef { bucket, key };
    supersede_requests(shard, name);
    forget(shard, name);
}

/// Keeps the origin requests in flight for a name from installing a mapping, and later readers from joining them.
fn supersede_requests(shard: &Shard, name: NameRef<'_>) {
    shard.home.epochs.borrow_mut_for_dropped_key().bump_key(shard.geometry.home_hash(name));
    shard.home.flights.borrow_mut().remove(&name);
}

fn hold_key(shard: &Shard, name: NameRef<'_>) {
    let hash = shard.geometry.home_hash(name);
    let now = shard.reactor.clock().now();
    let until = now.after(shard.settings.ambiguous_write_hold);
    if shard.home.holds.borrow_mut().hold_key(hash, name.bucket, now, until) == Held::Wider {
        tracing::warn!(
            bucket = name.bucket,
            "too many writes with an unknown outcome to track by key; every read of this bucket \
             goes to the origin until cache.ambiguous_write_hold has passed"
        );
    }
}

/// Invalidates a bucket on this shard, and holds it if the write's outcome is unknown.
fn bucket_here(shard: &Shard, bucket: &str, stage: Stage) {
    all_of_bucket_here(shard, bucket);
    if stage == Stage::Unknown {
        let now = shard.reactor.clock().now();
        let until = now.after(shard.settings.ambiguous_write_hold);
        shard.home.holds.borrow_mut().hold_bucket(bucket, now, until);
    }
}

/// Voids this shard's mappings of a bucket, and the requests in flight for them.
pub(super) fn all_of_bucket_here(shard: &Shard, bucket: &str) {
    shard.home.epochs.borrow_mut().bump_bucket(bucket);
    shard.home.flights.borrow_mut().retain(|name, _| &*name.bucket != bucket);
}

/// Handles [`Call::Forget`]: drops the mapping of a version that is gone, unless another version has replaced it.
pub(crate) fn serve_forget(shard: &Rc<Shard>, delivered: Delivered<Call>) {
    let Call::Forget(gone) = &*delivered else { return };
    let name = gone.name.as_ref().as_ref();
    let current = shard.home.mappings.borrow_mut().get(name).map(|entry| entry.mapping.version);
    let is_newer_known = current.is_some_and(|version| version != gone.version);
    if !is_newer_known {
        shard.counters.folders().count_change(name);
        forget(shard, name);
        shard.cluster.iter().for_each(|local| local.doubt(gone.home_hash));
    }
    reply_when_gone(shard, (!is_newer_known).then_some(gone.home_hash), delivered);
}

/// Handles [`Call::Refuse`]. Other identities may stay authorised.
pub(crate) fn serve_refuse(shard: &Rc<Shard>, delivered: Delivered<Call>) {
    let Call::Refuse(name, identity) = &*delivered else { return };
    let name = NameRef { bucket: &name.bucket, key: &name.key };
    by_table::refuse(shard, name, *identity);
    let is_forgotten = refuse_here(shard, name, *identity);
    if *identity == IdentityId::NODE {
        // A response that was requested before the refusal must not bring the mapping back.
        supersede_requests(shard, name);
    }
    let gone = is_forgotten.then(|| shard.geometry.home_hash(name));
    reply_when_gone(shard, gone, delivered);
}

fn reply_when_gone(shard: &Rc<Shard>, gone: Option<HomeHash>, delivered: Delivered<Call>) {
    let is_known =
        |hash: &HomeHash| shard.home.persist.as_ref().is_some_and(|it| it.must_know_gone(&[*hash]));
    let Some(hash) = gone.filter(is_known) else { return delivered.reply() };
    let telling = Rc::clone(shard);
    shard.spawn(async move {
        gone_here(&telling, hash).await;
        delivered.reply();
    });
}

/// Journals that a mapping was dropped, so that a restart does not restore it.
pub(crate) async fn gone_here(shard: &Shard, hash: HomeHash) {
    if let Some(persist) = shard.home.persist.as_ref().filter(|it| it.must_know_gone(&[hash])) {
        persist.gone(&[hash]).await;
    }
}

/// Withdraws the authorisation of an identity that the origin has denied. Drops the mapping and returns true if that
/// is the node's own identity and has fetched the mapping, or if no other may still be authorised.
pub(crate) fn refuse_here(shard: &Shard, name: NameRef<'_>, identity: IdentityId) -> bool {
    let is_shared = identity == IdentityId::NODE
        && shard.home.mappings.borrow().entry(name).is_some_and(|it| !it.is_foreign);
    let is_left = !is_shared && shard.home.mappings.borrow_mut().refuse(name, identity);
    if !is_left {
        forget(shard, name);
    }
    !is_left
}

/// Drops an object's mapping, for example because the origin has denied access or no longer has the object.
pub(crate) fn forget(shard: &Shard, name: NameRef<'_>) {
    if shard.home.mappings.borrow_mut().forget(name) {
        shard.counters.mappings_invalidated(1);
    }
}
