//! Keeps the journal short. A checkpoint appends all live state again, and then discards the earlier entries.
//!
//! It runs in steps between the shard's other work. Each step appends the state of that instant, so any later
//! invalidation follows it in the log.

use std::rc::{Rc, Weak};
use std::time::Duration;

use nilas_base::Monotonic;
use nilas_shards::journal::{ENTRY_BYTES_MAX, JournalFailed};

use super::entry::{Entry, Learnt, Reach};
use super::mirror::Mirror;
use super::{Persist, writes};
use crate::home::open;
use crate::object::freshness::Voucher;
use crate::object::mapping::{CheckpointNumber, Entry as Known, Freshness, Walk};
use crate::shard::Shard;

/// How often to check whether a checkpoint is due.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Mappings visited before yielding to other tasks.
const MAPPINGS_PER_STEP: usize = 128;
const PAUSE: Duration = Duration::from_micros(200);
/// A checkpoint's mappings take at most this fraction of the journal. The rest is for the log that it replaces, and for
/// entries that are appended meanwhile.
const LIVE_DIVISOR: u64 = 4;

/// Runs a checkpoint whenever one is due, until the shard stops or the journal fails.
pub(crate) async fn keep_short(shard: Weak<Shard>) {
    while let Some(shard) = shard.upgrade() {
        let Some(persist) = &shard.home.persist else { return };
        let journal = persist.journal().clone();
        journal.drop_failed().await;
        if journal.has_failed() {
            return log_if_full(&shard, &journal);
        }
        let now = shard.reactor.clock().now();
        let are_holds_over = persist.holds_until.get().is_some_and(|until| until <= now);
        if journal.wants_checkpoint() || persist.wants_checkpoint.get() || are_holds_over {
            // A failure shows in `has_failed`.
            let _ = checkpoint(&shard, persist, &journal).await;
        }
        deferred(&shard, persist).await;
        let pause = shard.reactor.sleep(POLL_INTERVAL);
        drop(shard);
        pause.await;
    }
}

/// Logs an error if the journal is full. `disk::watch` reports unwritable devices, once for all shards.
fn log_if_full(shard: &Shard, journal: &Mirror) {
    if journal.usages().any(|usage| usage.is_full) {
        tracing::error!(
            shard = shard.id.0,
            "the mapping journal is full; reads continue, but new mappings will not survive a \
             restart; raise disk.mapping_bytes or lower cache.mapping_bytes, then restart the \
             node"
        );
    }
}

/// Appends all live state, and discards the earlier entries.
pub async fn checkpoint(
    shard: &Rc<Shard>,
    persist: &Persist,
    journal: &Mirror,
) -> Result<(), JournalFailed> {
    let checkpoint = journal.begin_checkpoint();
    persist.wants_checkpoint.set(false);
    let are_holds_over = |until: &Monotonic| *until <= shard.reactor.clock().now();
    persist.holds_until.set(persist.holds_until.get().filter(|until| !are_holds_over(until)));
    persist.kept.borrow_mut().begin();
    persist.checkpoint.set(CheckpointNumber(persist.checkpoint.get().0 + 1));
    put_all(journal, journal.term_entry()).await?;
    put_all(journal, purge_entries(shard)).await?;
    writes(persist, journal).await?;
    put_all(journal, hold_entries(shard)).await?;
    mappings(shard, persist, journal).await?;
    journal.finish_checkpoint(checkpoint).await?;
    persist.kept.borrow_mut().finish();
    Ok(())
}

pub(super) fn purge_entries(shard: &Shard) -> Vec<Vec<u8>> {
    let mut entries = Vec::new();
    // The order of these entries relative to later purges does not matter.
    shard
        .home
        .purges
        .borrow()
        .each(|era, purged| entries.extend(Entry::Purged(era, purged).encode()));
    shard.home.purges.borrow().each_inherited(|home, era, purged| {
        entries.extend(Entry::Inherited(home, era, purged).encode());
    });
    entries
}

async fn put_all(
    journal: &Mirror,
    entries: impl IntoIterator<Item = Vec<u8>>,
) -> Result<(), JournalFailed> {
    for entry in entries {
        put(journal, || Some(entry.clone())).await?;
    }
    Ok(())
}

/// Appends the starts of the open writes, skipping those that end meanwhile.
async fn writes(persist: &Persist, journal: &Mirror) -> Result<(), JournalFailed> {
    let open: Vec<_> = persist.writes.borrow().iter().map(|(write, _)| write).collect();
    for write in open {
        for number in 0.. {
            if number >= persist.beginnings(write).len() {
                break;
            }
            put(journal, || persist.beginnings(write).into_iter().nth(number)).await?;
        }
    }
    Ok(())
}

pub(super) fn hold_entries(shard: &Shard) -> Vec<Vec<u8>> {
    let (holds, now) = (shard.home.holds.borrow(), shard.reactor.clock().now());
    let keys = holds.keys_at(now);
    let mut reaches = writes::reaches(&keys);
    let of_bucket = |bucket: Box<str>| Reach::Bucket(bucket.into_string().into());
    reaches.extend(holds.buckets_at(now).into_iter().map(of_bucket));
    reaches.extend(holds.holds_all_at(now).then_some(Reach::All));
    reaches.into_iter().filter_map(|reach| Entry::Held(reach).encode()).collect()
}

/// All mappings, or as many of the newest as leave room for what comes until the next checkpoint has ended. The
/// others are fetched from the origin again after a restart.
pub(super) async fn mappings(
    shard: &Rc<Shard>,
    persist: &Persist,
    journal: &Mirror,
) -> Result<(), JournalFailed> {
    let bytes_max = journal.area_bytes() / LIVE_DIVISOR;
    // The walk begins at the oldest mapping.
    let mut skip_bytes = excess_bytes(shard, bytes_max).await;
    let mut appended_bytes = 0;
    shard.home.mappings.borrow_mut().begin_walk(Walk::Checkpoint);
    loop {
        journal.room(ENTRY_BYTES_MAX).await?;
        let before = persist.kept_bytes.get();
        let is_done = step(shard, persist, &mut skip_bytes);
        appended_bytes += persist.kept_bytes.get() - before;
        if is_done || appended_bytes > bytes_max {
            return Ok(());
        }
        shard.reactor.sleep(PAUSE).await;
    }
}

/// By how many bytes the entries of all mappings exceed `bytes_max`.
async fn excess_bytes(shard: &Shard, bytes_max: u64) -> u64 {
    // An unpacked mapping is larger than its entry in the journal.
    if shard.home.mappings.borrow().unpacked_bytes_max() <= bytes_max {
        return 0;
    }
    let mut bytes = 0;
    let mut add = |known: &mut Known| {
        bytes += entry_bytes(shard, known);
        true
    };
    shard.home.mappings.borrow_mut().begin_walk(Walk::Checkpoint);
    while !shard.home.mappings.borrow_mut().walk(Walk::Checkpoint, MAPPINGS_PER_STEP, &mut add) {
        shard.reactor.sleep(PAUSE).await;
    }
    bytes.saturating_sub(bytes_max)
}

/// The length of a mapping's entry; 0 for one that is not journaled.
fn entry_bytes(shard: &Shard, known: &Known) -> u64 {
    if known.freshness != Freshness::Immutable || known.is_foreign || open::is_void(shard, known) {
        return 0;
    }
    // All vouchers have the same length.
    let entry = Entry::Learnt(Learnt::of(&known.mapping, Voucher::Catalog));
    entry.encode().map_or(0, |bytes| bytes.len() as u64)
}

/// Appends the next mappings, and returns whether all were visited. Nothing yields between reading a mapping and
/// appending it, so no invalidation can come between them.
fn step(shard: &Shard, persist: &Persist, skip_bytes: &mut u64) -> bool {
    let mut mappings = shard.home.mappings.borrow_mut();
    mappings.walk(Walk::Checkpoint, MAPPINGS_PER_STEP, |known| {
        if *skip_bytes > 0 {
            *skip_bytes = skip_bytes.saturating_sub(entry_bytes(shard, known));
            return true;
        }
        open::is_void(shard, known) || persist.keep(shard, known)
    })
}

/// Appends the mappings that found the journal's queue full, as they are now.
pub(super) async fn deferred(shard: &Shard, persist: &Persist) {
    let count = persist.deferred.borrow().len();
    for _ in 0..count {
        if persist.journal().room(ENTRY_BYTES_MAX).await.is_err() {
            return;
        }
        let Some(mapping) = persist.deferred.borrow_mut().pop_front() else { return };
        if let Some(mapping) = mapping.upgrade()
            && let Some(known) =
                shard.home.mappings.borrow_mut().peek(mapping.name.as_ref().as_ref())
            && !open::is_void(shard, known)
        {
            persist.keep(shard, known);
        }
    }
}

/// Waits for room, and then builds and appends an entry. Appends nothing if `entry` returns `None`.
async fn put(journal: &Mirror, entry: impl Fn() -> Option<Vec<u8>>) -> Result<(), JournalFailed> {
    loop {
        journal.room(ENTRY_BYTES_MAX).await?;
        if entry().is_none_or(|bytes| journal.append(&bytes)) {
            return Ok(());
        }
    }
}
