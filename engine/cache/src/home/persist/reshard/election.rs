//! Elects among journal copies that may have been written for different shard counts.
//! A copy can win only if its term supersedes that of every journal with which it shares keys.

use nilas_shards::journal::{OfflineJournals, Replay};

use crate::home::persist::entry::Entry;
use crate::home::persist::owner;
use crate::home::persist::term::{self, ANCESTORS_MAX, Candidate, Election, Survey, Term};
use crate::join;
use crate::object::identity::Geometry;
use crate::object::purge_log::Home;

/// The journals of all devices.
pub(super) struct Copies(Vec<Device>);

struct Device {
    /// The device's ID in terms.
    member: u64,
    /// By shard.
    journals: Vec<Candidate>,
}

impl Device {
    async fn survey(device: &OfflineJournals, geometry: Geometry) -> Device {
        let (member, shards) =
            (term::member(device.layout().superblock.device), device.layout().shards());
        let mut journals = Vec::new();
        for shard in 0..shards {
            let (mut survey, mut is_valid) = (Survey::default(), true);
            let mut look = |bytes: &[u8]| match Entry::decode(bytes) {
                Ok(entry) => survey.pass(&entry),
                Err(_) => is_valid = false,
            };
            let replay =
                device.read(shard, owner(&Geometry { shards, ..geometry }), &mut look).await;
            journals.push(match replay {
                Replay::Whole(_) if is_valid => survey.candidate(member),
                Replay::Fresh | Replay::Another => Candidate::Blank,
                Replay::Whole(_) | Replay::Damaged(_) => Candidate::Broken,
            });
        }
        Device { member, journals }
    }

    fn shards(&self) -> u16 {
        self.journals.len() as u16
    }

    fn has_term(&self) -> bool {
        self.journals.iter().any(|journal| journal.term().is_some())
    }

    /// The journals that share keys with `home`.
    fn overlapping(&self, home: Home) -> impl Iterator<Item = &Candidate> {
        let shards = self.shards();
        let numbers = (0..shards).filter(move |&shard| home.overlaps(Home { shard, shards }));
        numbers.map(|shard| &self.journals[usize::from(shard)])
    }

    /// One candidate for all of those: a broken one if there is any, and a blank one only if all are blank.
    fn candidate(&self, home: Home) -> Candidate {
        let rank =
            |journal: &&Candidate| (**journal == Candidate::Broken, journal.term().is_some());
        let mut candidate =
            self.overlapping(home).max_by_key(rank).cloned().unwrap_or(Candidate::Blank);
        if let Candidate::Whole { mappings, .. } = &mut candidate {
            // Within a term, the copy with most mappings wins. That must be one for the same shard count.
            *mappings = if self.shards() == home.shards { *mappings + 1 } else { 0 };
        }
        candidate
    }
}

impl Copies {
    /// Reads every journal.
    pub(super) async fn survey(devices: &[OfflineJournals], geometry: Geometry) -> Copies {
        Copies(join::all(devices.iter().map(|device| Device::survey(device, geometry))).await)
    }

    /// The device whose journal of `home` is to be replayed.
    pub(super) fn elect(&self, home: Home) -> Election {
        let candidates: Vec<_> = self.0.iter().map(|device| device.candidate(home)).collect();
        let election = term::elect(&candidates);
        let (Election::Half(winner) | Election::Majority(winner)) = election else {
            return election;
        };
        let newest = candidates[winner].term().expect("an elected copy has a term");
        let mut terms =
            self.0.iter().flat_map(|it| it.overlapping(home)).filter_map(Candidate::term);
        if self.0[winner].shards() != home.shards || !terms.all(|term| newest.covers(term)) {
            return Election::Diverged;
        }
        election
    }

    /// Excludes a copy that could not be read again.
    pub(super) fn reject(&mut self, device: usize, home: Home) {
        self.0[device].journals[usize::from(home.shard)] = Candidate::Broken;
    }

    /// The shard count for which the largest share of elections has a winner. Any other would be safe too, but lose more.
    pub(super) fn newest_shard_count(&self) -> u16 {
        let share = |&shards: &u16| {
            let elections = (0..shards).map(|shard| self.elect(Home { shard, shards }));
            let won =
                elections.filter(|it| matches!(it, Election::Half(_) | Election::Majority(_)));
            (won.count() << 16) / usize::from(shards)
        };
        self.0.iter().map(Device::shards).max_by_key(share).unwrap_or(1)
    }

    /// The term that supersedes all copies. Blank devices join when the shards start; as members, they would outvote the
    /// others after a crash.
    pub(super) fn next_term(&self, wall_ms: u64) -> Term {
        let are_all_blank = !self.0.iter().any(Device::has_term);
        let members = self.0.iter().filter(|it| are_all_blank || it.has_term()).map(|it| it.member);
        let terms = || self.0.iter().flat_map(|it| &it.journals).filter_map(Candidate::term);
        // The list is limited, so it takes every shard's recent ancestors before any shard's old ones.
        let at_depth =
            |depth: usize| terms().filter_map(move |term| term.ancestors.get(depth).copied());
        let ids = terms().map(|term| term.id).chain((0..ANCESTORS_MAX).flat_map(at_depth));
        Term::superseding(ids, members.collect(), wall_ms)
    }

    /// Used devices come first. Otherwise one that has always been alone could outlive a crash unchanged, run on, and still
    /// be taken for an ancestor of the others.
    pub(super) fn writing_order(&self) -> Vec<usize> {
        let mut order: Vec<_> = (0..self.0.len()).collect();
        order.sort_by_key(|number| !self.0[*number].has_term());
        order
    }
}
