//! Purges from before a change of the shard count.
//!
//! Each shard numbered its purges itself, and a key's era is part of its blocks' identity. To find those blocks again, a key
//! must keep the era that its former home gave it, so the former homes' logs are kept apart. They void no mapping: purged
//! ones are dropped when the journals are divided.

use std::collections::BTreeMap;

use super::{Era, PurgeLog, Purged};
use crate::object::identity::{HomeHash, NameRef};

/// The keys whose home is `shard` on a node with `shards` shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Home {
    pub(crate) shard: u16,
    pub(crate) shards: u16,
}

impl Home {
    /// All keys.
    pub(crate) const ONLY: Home = Home { shard: 0, shards: 1 };

    /// Whether a key can belong to both.
    pub(crate) fn overlaps(self, other: Home) -> bool {
        let (mut divisor, mut rest) = (self.shards, other.shards);
        while rest > 0 {
            (divisor, rest) = (rest, divisor % rest);
        }
        self.shard % divisor == other.shard % divisor
    }
}

/// The former homes' logs, by shard count and shard.
#[derive(Debug, Default)]
pub(super) struct Inherited(Vec<(u16, BTreeMap<u16, PurgeLog>)>);

impl Inherited {
    /// The latest era that a former home gave to a key.
    #[inline]
    pub(super) fn era(&self, name: NameRef<'_>, hash: HomeHash) -> Era {
        let mut era = Era::default();
        for (shards, logs) in &self.0 {
            if let Some(log) = logs.get(&((hash.0 % u64::from(*shards)) as u16)) {
                era = era.max(log.era(name, hash));
            }
        }
        era
    }
}

impl PurgeLog {
    /// Notes a purge of a former home.
    pub(crate) fn inherit(&mut self, home: Home, era: Era, purged: Purged<'_>) {
        self.last = self.last.max(era);
        // A reserved era concerns no key.
        if purged == Purged::Bucket("") {
            return;
        }
        let counts = &mut self.inherited.0;
        let number =
            counts.iter().position(|(shards, _)| *shards == home.shards).unwrap_or_else(|| {
                counts.push((home.shards, BTreeMap::new()));
                counts.len() - 1
            });
        counts[number].1.entry(home.shard).or_default().keep(era, purged);
    }

    /// As [`PurgeLog::each`], for the purges of former homes.
    pub(crate) fn each_inherited(&self, mut visit: impl FnMut(Home, Era, Purged<'_>)) {
        for (shards, logs) in &self.inherited.0 {
            for (shard, log) in logs {
                log.each(|era, purged| visit(Home { shard: *shard, shards: *shards }, era, purged));
            }
        }
    }
}
