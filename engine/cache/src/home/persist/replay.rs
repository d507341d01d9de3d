//! The first pass of recovery: opens every copy of a shard's journal, elects one (`term`), and reads it into an outline.
//! Nothing of it is trusted until all of it has been read.

use std::ops::Range;

use nilas_base::ShardId;
use nilas_shards::journal::{Journal, JournalConfig, Replay, Span};

use super::Persist;
use super::entry::Entry;
use super::mirror::Mirror;
use super::outline::Outline;
use super::term::{self, Candidate, Election, Survey, Term};
use crate::join;
use crate::owner::disk::DeviceAreas;
use crate::shard::Shard;

/// What a journal held.
pub(super) enum Found {
    Whole(Box<Outline>, Source),
    /// The journal has never had entries.
    Nothing,
    /// The journal cannot be trusted.
    Lost,
}

/// Where the mappings are.
#[derive(Clone, Copy)]
pub(super) struct Source {
    pub(super) device: usize,
    pub(super) span: Span,
    /// Whether the origin must confirm each before it is used.
    pub(super) is_doubted: bool,
}

/// What the copies need before they take entries; see [`Mirror::begin`].
pub(super) struct Succession {
    pub(super) earlier: Vec<Term>,
    pub(super) is_current: Vec<bool>,
    /// Whether a copy lacks mappings of the elected one.
    pub(super) lacks_mappings: bool,
}

/// One copy that has been read.
struct Opened {
    device: u64,
    journal: Journal,
    span: Option<Span>,
    candidate: Candidate,
    was_mirrored: bool,
    outline: Option<Outline>,
}

/// Reads the copies. There is no succession for a device that has always been alone.
pub(super) async fn read(
    shard: &Shard,
    persist: &Persist,
    devices: &[DeviceAreas],
    outline_bytes: u64,
) -> (Mirror, Found, Option<Succession>) {
    // There is memory for one outline, so the elected one of several copies is read again.
    let is_alone = devices.len() == 1;
    let outline = || is_alone.then(|| Outline::new(outline_bytes));
    let mut copies = join::all(devices.iter().map(|it| open(shard, persist, it, outline()))).await;
    let candidates: Vec<_> = copies.iter().map(|copy| copy.candidate.clone()).collect();
    let election = term::elect(&candidates);
    warn(shard, election);
    let found = match election {
        Election::Blank => Found::Nothing,
        Election::Broken | Election::Diverged | Election::Minority => Found::Lost,
        Election::Half(device) | Election::Majority(device) => {
            let copy = &mut copies[device];
            let span = copy.span.expect("an elected copy is whole");
            let source = Source { device, span, is_doubted: election == Election::Half(device) };
            let outline = match copy.outline.take() {
                Some(outline) => Some(outline),
                None => reread(shard, &copy.journal, span, outline_bytes).await,
            };
            outline.map_or(Found::Lost, |outline| Found::Whole(Box::new(outline), source))
        }
    };
    let is_mirrored = !is_alone || copies[0].was_mirrored;
    let succession = is_mirrored.then(|| succession(&candidates, &found));
    let journals = copies.into_iter().map(|copy| (copy.device, copy.journal)).collect();
    (Mirror::new(&shard.reactor, journals), found, succession)
}

async fn open(
    shard: &Shard,
    persist: &Persist,
    areas: &DeviceAreas,
    mut outline: Option<Outline>,
) -> Opened {
    let (file, place, owner) = (areas.file.clone(), areas.mappings, super::owner(&shard.geometry));
    let config = JournalConfig { reactor: shard.reactor.clone(), file, place, owner };
    let device = term::member(place.device);
    let (mut survey, mut is_understood) = (Survey::default(), true);
    let look = |bytes: &[u8]| {
        let Ok(entry) = Entry::decode(bytes) else { return is_understood = false };
        // Of every copy, since a later start may elect another.
        if let Entry::Learnt(learnt) = &entry {
            persist.kept.borrow_mut().add(shard.geometry.home_hash(learnt.name()), learnt.bucket);
        }
        survey.pass(&entry);
        if let Some(outline) = &mut outline {
            outline.pass(bytes.len(), entry, &shard.geometry);
        }
    };
    let (journal, replay) = Journal::open(config, extents(shard, areas), look).await;
    let outcome = match outline {
        Some(_) => "this shard discards its mappings and revalidates objects with the origin",
        None => "this shard relies on the copies on its other devices",
    };
    let (was_mirrored, mut span) = (survey.was_mirrored(), None);
    let candidate = match replay {
        Replay::Whole(whole) if is_understood => {
            span = Some(whole);
            survey.candidate(device)
        }
        Replay::Whole(_) => {
            tracing::error!(
                shard = shard.id.0,
                device = areas.name,
                "the journal on the cache device has a malformed entry; {outcome}"
            );
            persist.kept.borrow_mut().set_unknown();
            persist.wants_checkpoint.set(true);
            Candidate::Broken
        }
        Replay::Fresh => Candidate::Blank,
        Replay::Another => {
            // The same applies to every shard's journal, so only one shard logs it.
            if shard.id == ShardId(0) {
                tracing::warn!(
                    device = areas.name,
                    "the cache device was written for a different origin or different mapping \
                     rules; its contents are ignored and will be overwritten as space is needed"
                );
            }
            Candidate::Blank
        }
        Replay::Damaged(damage) => {
            tracing::warn!(
                shard = shard.id.0,
                device = areas.name,
                "the journal on the cache device is damaged ({damage}); {outcome}; check the disk \
                 if this recurs"
            );
            if outline.is_some() {
                persist.kept.borrow_mut().clear();
            }
            persist.is_damaged.set(true);
            Candidate::Broken
        }
    };
    Opened { device, journal, span, candidate, was_mirrored, outline }
}

/// The ranges of a device that the shard's journal consists of.
fn extents(shard: &Shard, areas: &DeviceAreas) -> Vec<Range<u64>> {
    match shard.owner.disk.as_ref().and_then(|disk| areas.pools(&disk.pools)) {
        Some(pools) => pools.layout().journal(shard.id.0).1,
        None => areas.mappings.extents(),
    }
}

/// `None` if the copy cannot be read to its end any more.
async fn reread(shard: &Shard, journal: &Journal, span: Span, bytes_max: u64) -> Option<Outline> {
    let (mut outline, mut entries) = (Outline::new(bytes_max), 0);
    let mut look = |bytes: &[u8]| {
        if let Ok(entry) = Entry::decode_again(bytes) {
            outline.pass(bytes.len(), entry, &shard.geometry);
            entries += 1;
        }
    };
    let mut reread = journal.reread(span);
    while reread.batch(&mut look).await {}
    if entries != span.entries() {
        tracing::warn!(
            shard = shard.id.0,
            "a cache device failed while its journal was read; this shard starts with an empty \
             disk cache; check the kernel log"
        );
        return None;
    }
    Some(outline)
}

fn succession(candidates: &[Candidate], found: &Found) -> Succession {
    let elected = match found {
        Found::Whole(_, source) if !source.is_doubted => Some(&candidates[source.device]),
        _ => None,
    };
    let is_current = |it: &Candidate| elected.is_some_and(|elected| elected.term() == it.term());
    let lacks_mappings = elected.is_some_and(|elected| {
        candidates.iter().any(|it| !is_current(it) || it.mappings() < elected.mappings())
    });
    // The newest ancestors come first, so that the oldest are forgotten.
    let terms = elected.into_iter().chain(candidates).filter_map(Candidate::term);
    Succession {
        earlier: terms.cloned().collect(),
        is_current: candidates.iter().map(is_current).collect(),
        lacks_mappings,
    }
}

fn warn(shard: &Shard, election: Election) {
    let text = match election {
        Election::Diverged => {
            "the cache devices were used without each other, so each may have missed writes and \
             purges; starting with an empty disk cache. Wipe a used device before adding it"
        }
        Election::Minority => {
            "too many of the cache devices that were used together are missing or damaged, so the \
             rest may have missed writes and purges; starting with an empty disk cache"
        }
        Election::Half(_) => {
            "half of the cache devices that were used together are missing, so the rest may have \
             missed writes; their data is kept, and each object is revalidated with the origin"
        }
        Election::Blank | Election::Broken | Election::Majority(_) => return,
    };
    tracing::warn!(shard = shard.id.0, "{text}");
}
