//! Recovers a shard's state from its journal at startup, while the node serves reads.
//!
//! Recovery reads the log twice, because one pass would need memory for all of it. The first pass builds an outline,
//! and puts the purges and holds into force. Until it ends, writes wait, and new mappings get a provisional era. The
//! second pass installs as many of the newest valid mappings as fit.
//!
//! The outline takes its memory from the mapping budget, and the log is read through a few buffers.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use super::entry::{Entry, Learnt};
use super::mirror::Mirror;
use super::outline::{Holds, Outline, Place};
use super::replay::{self, Found, Source, Succession};
use super::{OVERTAKEN_MAX, Persist, checkpoint};
use crate::object::freshness::Voucher;
use crate::object::identity::{Digest16, HomeHash};
use crate::object::mapping::{Basis, Entry as Known, Freshness, Mapping};
use crate::shard::Shard;

/// Mappings installed before yielding to other tasks: those of one or two batches.
const MAPPINGS_PER_STEP: usize = 256;
const PAUSE: Duration = Duration::from_micros(200);
/// The share of the mapping budget that the journal's outline may use during recovery. A mapping takes three
/// times as much in the table, so the outline has room for the keys of all mappings that fit.
const OUTLINE_DIVISOR: u64 = 3;

/// The outcome of recovery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Recovered {
    /// The journal was read completely.
    Whole,
    /// Neither mappings nor purges were recovered. New versions get a new era, so blocks from before the start are
    /// never found again and can be discarded.
    BlocksMayBePurged,
}

/// Reads the journal of a shard, one copy per device, then keeps it short.
pub(crate) async fn recover(shard: Rc<Shard>) {
    let (Some(persist), Some(disk)) = (&shard.home.persist, &shard.owner.disk) else { return };
    let lent = shard.home.mappings.borrow().room_bytes() / OUTLINE_DIVISOR;
    shard.home.mappings.borrow_mut().lend(lent);
    let (journal, mut found, succession) =
        replay::read(&shard, persist, disk.devices(), lent).await;
    restore(&shard, persist, &journal, &mut found);
    if let Some(succession) = succession {
        begin_term(&shard, persist, &journal, &succession).await;
    }
    if journal.has_failed() {
        // A later start may be able to write the journal, and would then trust its content.
        persist.kept.borrow_mut().set_unknown();
    }
    let source = begin(&shard, persist, journal, found);
    persist.replayed.set(source.map_or(0, |source| source.span.entries()));
    let (read, worth) = (persist.replayed.get(), persist.recovered.get());
    tracing::info!(shard = shard.id.0, read, ?worth, "read the mapping journal");
    // Journal the mappings that were fetched during the first pass and are still valid.
    let _ = checkpoint::mappings(&shard, persist, persist.journal()).await;
    if let Some(source) = source {
        install(&shard, persist, source).await;
    }
    if persist.is_copying.get() {
        let _ = checkpoint::checkpoint(&shard, persist, persist.journal()).await;
    }
    *persist.outline.borrow_mut() = None;
    shard.home.mappings.borrow_mut().lend(0);
    checkpoint::keep_short(Rc::downgrade(&shard)).await;
}

/// Puts the journal's purges and holds into force.
fn restore(shard: &Shard, persist: &Persist, journal: &Mirror, found: &mut Found) {
    if let Found::Whole(outline, _) = found {
        shard.home.purges.borrow_mut().resume(std::mem::take(&mut outline.purges));
        return hold(shard, persist, &outline.end());
    }
    // If the journal was lost, any write from before the start may still take effect.
    let all = matches!(found, Found::Lost);
    if all {
        // Such a write may replace a version that was fetched during recovery, whose mapping would outlast the hold.
        shard.home.purges.borrow_mut().begin_anew();
    }
    hold(shard, persist, &Holds { all, ..Holds::default() });
    append_purges(shard, persist, journal);
}

/// Brings the purges and holds to every copy of the journal.
async fn begin_term(shard: &Shard, persist: &Persist, journal: &Mirror, succession: &Succession) {
    persist.is_copying.set(succession.lacks_mappings);
    let purges = checkpoint::purge_entries(shard);
    let state = [purges.clone(), checkpoint::hold_entries(shard)].concat();
    // A failure shows in `has_failed`.
    let _ = journal.begin(&succession.earlier, &succession.is_current, state).await;
    // Reads go on meanwhile, and can reserve eras.
    if checkpoint::purge_entries(shard) != purges {
        append_purges(shard, persist, journal);
    }
}

fn append_purges(shard: &Shard, persist: &Persist, journal: &Mirror) {
    shard
        .home
        .purges
        .borrow()
        .each(|era, purged| append(persist, journal, &Entry::Purged(era, purged)));
}

/// Ends the first pass and opens the journal for appends. Returns the location of the mappings to install.
fn begin(shard: &Shard, persist: &Persist, journal: Mirror, found: Found) -> Option<Source> {
    let (recovered, source) = match found {
        Found::Whole(mut outline, source) => {
            overtake(persist, &journal, &mut outline);
            shard.home.mappings.borrow_mut().lend(outline.shrink());
            *persist.outline.borrow_mut() = Some(*outline);
            (Recovered::Whole, Some(source))
        }
        Found::Nothing | Found::Lost => (Recovered::BlocksMayBePurged, None),
    };
    append(persist, &journal, &Entry::Started);
    let _ = persist.journal.set(journal);
    persist.recovered.set(Some(recovered));
    persist.is_known.notify_waiters();
    source
}

pub(super) fn append(persist: &Persist, journal: &Mirror, entry: &Entry<'_>) {
    if !entry.encode().is_some_and(|bytes| journal.append(&bytes)) {
        // A checkpoint discards the entries that this one should have invalidated.
        persist.wants_checkpoint.set(true);
    }
}

/// Holds the keys of the writes whose outcome the journal does not record.
fn hold(shard: &Shard, persist: &Persist, lost: &Holds) {
    if *lost == Holds::default() {
        return;
    }
    let now = shard.reactor.clock().now();
    let until = now.after(shard.settings.ambiguous_write_hold);
    let mut holds = shard.home.holds.borrow_mut();
    lost.keys.iter().for_each(|hash| holds.hold_hash(HomeHash(*hash), until));
    lost.buckets.iter().for_each(|bucket| holds.hold_bucket(bucket, now, until));
    if lost.all {
        holds.hold_all(until);
    }
    // Only a checkpoint removes a hold from the journal.
    persist.holds_until.set(Some(until));
}

/// Invalidates the journaled mappings of keys that were fetched, found missing or written since the start.
fn overtake(persist: &Persist, journal: &Mirror, outline: &mut Outline) {
    // These writes append their own start entries, and wait for them.
    persist.writes.borrow().iter().for_each(|(_, written)| written.overtake(outline));
    let overtaken = std::mem::take(&mut *persist.overtaken.borrow_mut());
    if overtaken.len() > OVERTAKEN_MAX {
        outline.overtake_everything();
        persist.wants_checkpoint.set(true);
    }
    for hash in overtaken.into_iter().map(HomeHash) {
        if outline.believes_any(hash) {
            outline.overtake(hash);
            append(persist, journal, &Entry::Gone(hash));
        }
    }
}

/// Installs the mappings, the oldest first, so that those are evicted if there is no room for all.
async fn install(shard: &Rc<Shard>, persist: &Persist, source: Source) {
    let mut reread = persist.journal().copy(source.device).reread(source.span);
    let freshness = if source.is_doubted { Freshness::Never } else { Freshness::Immutable };
    let (mut place, mut made) = (0, 0);
    let mut install_next = |bytes: &[u8]| {
        if let Ok(Entry::Learnt(learnt)) = Entry::decode_again(bytes) {
            install_one(shard, persist, place, &learnt, freshness);
            made += 1;
        }
        place += 1;
        made
    };
    let mut paused_at = 0;
    loop {
        let mut made = paused_at;
        if !reread.batch(|bytes| made = install_next(bytes)).await {
            return;
        }
        if made - paused_at >= MAPPINGS_PER_STEP {
            paused_at = made;
            shard.reactor.sleep(PAUSE).await;
        }
    }
}

/// Installs a mapping if it is still valid.
fn install_one(
    shard: &Shard,
    persist: &Persist,
    place: Place,
    learnt: &Learnt<'_>,
    freshness: Freshness,
) {
    let (name, hash) = (learnt.name(), shard.geometry.home_hash(learnt.name()));
    let outline = persist.outline.borrow();
    let is_believed = outline.as_ref().is_some_and(|it| it.believes(place, name, hash))
        && shard.geometry.home(hash) == shard.id
        && !shard.home.purges.borrow().is_purged(name, learnt.era);
    let mut mappings = shard.home.mappings.borrow_mut();
    if !is_believed || mappings.peek(name).is_some() {
        return;
    }
    if !shard.home.judge.borrow().still_believes(name, learnt.voucher) {
        // The mapping must not return if the rules are changed back.
        append(persist, persist.journal(), &Entry::Gone(hash));
        return;
    }
    let mapping = unversioned_mapping(learnt, hash);
    // Earlier releases journaled such mappings.
    let freshness = if mapping.is_in_transition() { Freshness::Never } else { freshness };
    let generation = shard.home.epochs.borrow().bucket_generation(name.bucket);
    let mut known = Known::new(Arc::new(mapping), freshness, generation);
    known.journaled = (freshness == Freshness::Immutable).then(|| persist.checkpoint.get());
    known.basis = Basis::Recovered;
    // Releases up to 0.3.0 also journaled what a client's own key had fetched.
    known.is_foreign = shard.access.current().has_other_identities();
    known.is_hearsay = learnt.voucher == Voucher::Catalog;
    mappings.install_unversioned(known, shard.geometry);
}

pub(super) fn unversioned_mapping(learnt: &Learnt<'_>, home_hash: HomeHash) -> Mapping {
    Mapping {
        name: learnt.name().to_name(),
        home_hash,
        version: Digest16::default(),
        etag: learnt.etag.into(),
        length: learnt.length,
        last_modified: learnt.last_modified.map(Into::into),
        headers: learnt.headers.into(),
        checksums: learnt.checksums.map(Into::into),
        era: learnt.era,
        class: learnt.class,
        tail_start: learnt.tail_start,
    }
}
