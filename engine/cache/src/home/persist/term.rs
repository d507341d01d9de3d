//! Decides which of a shard's journal copies to trust at startup, without I/O.
//!
//! A **term** is a period in which the same devices receive every entry. It is durable on all of them before a write or
//! purge is acknowledged, so a copy of the newest term lacks nothing. A term lists its ancestors instead of having a
//! number, because two devices that ran without each other would count to the same numbers.

use nilas_shards::disk::DeviceId;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::entry::Entry;
use crate::object::purge_log::{Era, Purged};

/// Ancestors that a term lists. A device that has missed more starts than this counts as unrelated.
pub(crate) const ANCESTORS_MAX: usize = 1024;

/// A period in which the same devices receive every entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Term {
    pub id: u64,
    /// The devices; see [`member`].
    pub members: Vec<u64>,
    /// The terms that it supersedes, the newest first.
    pub ancestors: Vec<u64>,
}

/// A device's ID in terms.
pub(crate) fn member(device: DeviceId) -> u64 {
    xxh3_64(&device.0)
}

impl Term {
    /// The term that supersedes `earlier` ones.
    pub fn after<'a>(
        earlier: impl Iterator<Item = &'a Term> + Clone,
        members: Vec<u64>,
        wall_ms: u64,
    ) -> Term {
        let older = earlier.clone().flat_map(|term| term.ancestors.iter().copied());
        Term::superseding(earlier.map(|term| term.id).chain(older), members, wall_ms)
    }

    /// The term that supersedes those with these IDs, the newest first.
    pub(crate) fn superseding(
        ids: impl Iterator<Item = u64>,
        members: Vec<u64>,
        wall_ms: u64,
    ) -> Term {
        let mut seen = nilas_base::HashSet::default();
        let ids = ids.filter(|id| seen.insert(*id));
        let ancestors: Vec<u64> = ids.take(ANCESTORS_MAX).collect();
        let mix = |hash, number: &u64| xxh3_64_with_seed(&number.to_le_bytes(), hash);
        Term { id: ancestors.iter().chain(&members).fold(wall_ms, mix), members, ancestors }
    }

    pub fn covers(&self, other: &Term) -> bool {
        self.id == other.id || self.ancestors.contains(&other.id)
    }
}

/// What the entries of one copy say about its age.
#[derive(Debug, Default)]
pub(crate) struct Survey {
    term: Option<Term>,
    /// The era in which the journal began.
    first_era: Option<Era>,
    was_reset: bool,
    mappings: u64,
}

/// One copy at startup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Candidate {
    /// It has never held entries of this node.
    Blank,
    /// It is damaged, or was given up.
    Broken,
    /// It holds all entries of a term, including this number of mappings.
    Whole { device: u64, term: Term, mappings: u64 },
}

impl Survey {
    /// Takes the next entry.
    pub(crate) fn pass(&mut self, entry: &Entry<'_>) {
        match entry {
            Entry::Reset => *self = Survey { was_reset: true, ..Survey::default() },
            // Terms that wait for room in the queue can overtake each other.
            Entry::Term(term) if !self.term.as_ref().is_some_and(|it| it.covers(term)) => {
                self.term = Some(term.clone());
            }
            Entry::Purged(era, Purged::All) => self.first_era = self.first_era.max(Some(*era)),
            Entry::Learnt(_) => self.mappings += 1,
            _ => {}
        }
    }

    /// Whether the journal has been one of several.
    pub(crate) fn was_mirrored(&self) -> bool {
        self.term.is_some() || self.was_reset
    }

    /// The journal of a device that has always been alone has no term entry, and gets an implicit term.
    pub(crate) fn candidate(self, device: u64) -> Candidate {
        let term = match (self.term, self.first_era) {
            (Some(term), _) => term,
            (None, _) if self.was_reset => return Candidate::Broken,
            (None, Some(era)) => Term::after([].iter(), vec![device], era.0),
            (None, None) => return Candidate::Blank,
        };
        Candidate::Whole { device, term, mappings: self.mappings }
    }
}

impl Candidate {
    pub(crate) fn term(&self) -> Option<&Term> {
        match self {
            Candidate::Whole { term, .. } => Some(term),
            Candidate::Blank | Candidate::Broken => None,
        }
    }

    pub(crate) fn mappings(&self) -> u64 {
        match self {
            Candidate::Whole { mappings, .. } => *mappings,
            Candidate::Blank | Candidate::Broken => 0,
        }
    }
}

/// Which copy to recover from, by its position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Election {
    /// All are blank.
    Blank,
    /// None is whole.
    Broken,
    /// Some have run without each other, so each may lack the other's purges and writes.
    Diverged,
    /// Too few of the newest term's devices are here: the others may have run without them.
    Minority,
    /// Exactly half are here. The origin must confirm each mapping, but the data is kept.
    Half(usize),
    /// More than half are here.
    Majority(usize),
}

pub(crate) fn elect(candidates: &[Candidate]) -> Election {
    let terms = || candidates.iter().filter_map(Candidate::term);
    let has_broken = candidates.contains(&Candidate::Broken);
    if terms().next().is_none() {
        return if has_broken { Election::Broken } else { Election::Blank };
    }
    let newest = candidates.iter().enumerate().filter_map(|(number, candidate)| {
        let term = candidate.term().filter(|term| terms().all(|other| term.covers(other)))?;
        Some((number, term, candidate.mappings()))
    });
    let Some((number, term, _)) = newest.max_by_key(|(_, _, mappings)| *mappings) else {
        return Election::Diverged;
    };
    let is_member = |candidate: &&Candidate| match candidate {
        Candidate::Whole { device, .. } => term.members.contains(device),
        Candidate::Blank | Candidate::Broken => false,
    };
    let present = candidates.iter().filter(is_member).count();
    match (2 * present).cmp(&term.members.len()) {
        std::cmp::Ordering::Greater => Election::Majority(number),
        // A broken copy may be the one that went on alone.
        std::cmp::Ordering::Equal if !has_broken => Election::Half(number),
        _ => Election::Minority,
    }
}
