//! Merges the journals of all former shards into entries for the new ones. Mappings may be left out for lack of room.
//! Holds and purges are never left out, but may be widened.

use nilas_shards::journal::{OfflineJournals, Replay};
use nilas_shards::mutation::ReshardMutation;

use super::election::Copies;
use crate::home::persist::entry::{Entry, Reach};
use crate::home::persist::outline::{Holds, Outline};
use crate::home::persist::term::{Election, Term};
use crate::home::persist::{owner, writes};
use crate::object::identity::{Geometry, HomeHash};
use crate::object::purge_log::{Era, Home, PurgeLog, Purged};

/// Purges and holds each take at most this part of a journal, since every start and checkpoint appends them again.
const STATE_DIVISOR: u64 = 16;

/// A mapping's entry, and the hash of its key.
type Mapping = (HomeHash, Box<[u8]>);

/// The former shards' state, as far as it has been read.
pub(super) struct Snapshot {
    geometry: Geometry,
    /// For the entries of all mappings.
    bytes_max: u64,
    /// By new shard.
    mappings: Vec<Vec<Box<[u8]>>>,
    holds: Holds,
    purges: PurgeLog,
    /// The homes whose purges are not known.
    unknown: Vec<Home>,
}

/// The entries of the new journals.
pub(super) struct Entries {
    /// The term, purges and holds, each with the keys that it concerns.
    state: Vec<(Home, Vec<u8>)>,
    mappings: Vec<Vec<Box<[u8]>>>,
}

impl Snapshot {
    pub(super) fn new(geometry: Geometry, bytes_max: u64) -> Snapshot {
        Snapshot {
            geometry,
            bytes_max,
            mappings: vec![Vec::new(); usize::from(geometry.shards)],
            holds: Holds::default(),
            purges: PurgeLog::default(),
            unknown: Vec::new(),
        }
    }

    /// Adds the state of one former shard.
    pub(super) async fn add(
        &mut self,
        devices: &[OfflineJournals],
        copies: &mut Copies,
        home: Home,
    ) {
        while let election @ (Election::Half(device) | Election::Majority(device)) =
            copies.elect(home)
        {
            let Some((mut outline, mappings)) = self.replay(&devices[device], home).await else {
                copies.reject(device, home);
                continue;
            };
            // The missing half of the devices may have seen writes. The blocks are found again once the origin confirms them.
            if election == Election::Majority(device) {
                for (hash, entry) in mappings {
                    self.mappings[self.geometry.home(hash).index()].push(entry);
                }
            }
            let holds = outline.end();
            self.holds.keys.extend(holds.keys);
            self.holds.buckets.extend(holds.buckets);
            self.holds.all |= holds.all;
            outline.purges.each(|era, purged| self.purges.inherit(home, era, purged));
            outline
                .purges
                .each_inherited(|home, era, purged| self.purges.inherit(home, era, purged));
            return;
        }
        self.unknown.push(home);
        if copies.elect(home) != Election::Blank {
            self.holds.all = true;
            tracing::warn!(
                "the journal of former shard {} of {} is damaged, or may have missed writes and \
                 purges; its objects will be fetched from the origin again",
                home.shard,
                home.shards
            );
        }
    }

    /// Reads a journal once for its outline, and again for the newest of its live mappings. `None` if that fails.
    async fn replay(
        &self,
        device: &OfflineJournals,
        home: Home,
    ) -> Option<(Outline, Vec<Mapping>)> {
        let geometry = Geometry { shards: home.shards, ..self.geometry };
        let bytes_max = self.bytes_max / u64::from(home.shards);
        let mut outline = Outline::new(bytes_max);
        let mut look = |bytes: &[u8]| match Entry::decode_again(bytes) {
            Ok(entry) => outline.pass(bytes.len(), mutated(entry), &geometry),
            Err(_) => outline.overtake_everything(),
        };
        let first_pass = device.read(home.shard, owner(&geometry), &mut look).await;
        let (first, mut place, mut mappings) =
            (outline.first_with_room(bytes_max, 0), 0, Vec::new());
        let mut collect = |bytes: &[u8]| {
            if place >= first
                && let Ok(Entry::Learnt(learnt)) = Entry::decode_again(bytes)
            {
                let (name, hash) = (learnt.name(), geometry.home_hash(learnt.name()));
                if outline.believes(place, name, hash)
                    && !outline.purges.is_purged(name, learnt.era)
                {
                    mappings.push((hash, bytes.into()));
                }
            }
            place += 1;
        };
        let second_pass = device.read(home.shard, owner(&geometry), &mut collect).await;
        (matches!(first_pass, Replay::Whole(_)) && first_pass == second_pass)
            .then_some((outline, mappings))
    }

    /// Encodes the state for journals of `journal_bytes`. No earlier run has used `era`, or a later one without a record.
    pub(super) fn finish(mut self, term: Term, era: Era, journal_bytes: u64) -> Entries {
        let era = era.max(self.purges.next_era());
        let encode =
            |home, entry: Entry<'_>| (home, entry.encode().expect("it came from an entry"));
        for home in &self.unknown {
            self.purges.inherit(*home, era, Purged::All);
        }
        let mut purges = Vec::new();
        self.purges.each_inherited(|home, era, purged| {
            purges.push(encode(home, Entry::Inherited(home, era, purged)));
        });
        let keys: Vec<_> = self.holds.keys.into_iter().map(HomeHash).collect();
        let buckets = self.holds.buckets.iter().map(|bucket| Reach::Bucket((&**bucket).into()));
        let reaches = writes::reaches(&keys)
            .into_iter()
            .chain(buckets)
            .chain(self.holds.all.then_some(Reach::All));
        let holds = reaches.map(|reach| encode(Home::ONLY, Entry::Held(reach))).collect();
        // The reserved era makes the new shards count on from it.
        let first = [Entry::Term(term), Entry::Purged(era, Purged::Bucket(""))];
        let mut state = first.map(|entry| encode(Home::ONLY, entry)).to_vec();
        // Mappings keep their own eras, so a new one for all keys costs only the blocks of objects that have no mapping.
        let purge_all = Entry::Inherited(Home::ONLY, era, Purged::All);
        for (entries, widest) in [(purges, purge_all), (holds, Entry::Held(Reach::All))] {
            let bytes: usize = entries.iter().map(|(_, entry)| entry.len()).sum();
            match bytes as u64 <= journal_bytes / STATE_DIVISOR {
                true => state.extend(entries),
                false => state.push(encode(Home::ONLY, widest)),
            }
        }
        Entries { state, mappings: self.mappings }
    }
}

/// Applies a planted fault.
fn mutated(entry: Entry<'_>) -> Entry<'_> {
    let is_ignored = match entry {
        Entry::Began(..) => ReshardMutation::WritesIgnored.is_planted(),
        Entry::Purged(_, purged) => {
            purged != Purged::All && ReshardMutation::PurgesIgnored.is_planted()
        }
        _ => false,
    };
    if is_ignored { Entry::Term(Term::default()) } else { entry }
}

impl Entries {
    /// One journal for all keys. Holds come before mappings, because a bucket's hold voids its earlier ones.
    pub(super) fn merged(&self) -> Vec<&[u8]> {
        let state = self.state.iter().map(|(_, entry)| &**entry);
        state.chain(self.mappings.iter().flatten().map(|entry| &**entry)).collect()
    }

    /// A journal for each new shard. It is at most half full, which leaves room for a checkpoint.
    pub(super) fn divided(&self, journal_bytes: u64) -> Vec<Vec<&[u8]>> {
        let shards = self.mappings.len() as u16;
        let journal = |shard| {
            let state = self.state.iter().filter(|(home, _)| home.overlaps(Home { shard, shards }));
            let mut entries: Vec<&[u8]> = state.map(|(_, entry)| &**entry).collect();
            let mut bytes: usize = entries.iter().map(|entry| entry.len()).sum();
            for entry in &self.mappings[usize::from(shard)] {
                bytes += entry.len();
                if bytes as u64 > journal_bytes / 2 {
                    break;
                }
                entries.push(entry);
            }
            entries
        };
        (0..shards).map(journal).collect()
    }
}
