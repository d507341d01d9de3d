//! Tracks an object's *tail*: the part at its end that is planning metadata. The node's own reads of files of known
//! tables report where it starts. The offset is stored in the mapping and only decreases, so no byte moves back to the
//! data store.

use std::sync::Arc;

use crate::home::persist;
use crate::object::identity::Digest16;
use crate::object::mapping::{Mapping, StoreClass};
use crate::shard::Shard;

/// The offsets at which an object's tail may start.
#[derive(Clone, Copy, Debug)]
pub(super) struct Tails {
    /// The offset that the current request reports, for whichever version is current.
    reported: Option<u64>,
    /// The cached version and its offset.
    known: Option<(Digest16, u64)>,
}

impl Tails {
    pub(super) fn of(shard: &Shard, reported: Option<u64>, known: Option<&Mapping>) -> Tails {
        let reported = reported.map(|start| sector_start(shard, start));
        Tails { reported, known: known.map(|known| (known.version, known.tail_start)) }
    }

    /// The mapping with the longest tail that is known for its version.
    pub(super) fn tailed(&self, mapping: Arc<Mapping>) -> Arc<Mapping> {
        let Tails { reported, known } = *self;
        let known = known.filter(|(version, _)| *version == mapping.version);
        let starts = [reported, known.map(|(_, start)| start)];
        match starts.into_iter().flatten().min() {
            Some(start) if extends_tail(&mapping, start) => Arc::new(mapping.with_tail(start)),
            _ => mapping,
        }
    }
}

/// Extends a cached mapping's tail if `tail_start` is earlier than the recorded start.
pub(super) fn note(shard: &Shard, mapping: Arc<Mapping>, tail_start: Option<u64>) -> Arc<Mapping> {
    let reported = tail_start.map(|start| sector_start(shard, start));
    let Some(start) = reported.filter(|start| extends_tail(&mapping, *start)) else {
        return mapping;
    };
    let tailed = Arc::new(mapping.with_tail(start));
    let mut mappings = shard.home.mappings.borrow_mut();
    if let Some(entry) = mappings.replace(&mapping, Arc::clone(&tailed)) {
        persist::keep(shard, entry);
    }
    tailed
}

/// Whether `tail_start` extends the tail. An object that is entirely metadata has no tail.
fn extends_tail(mapping: &Mapping, tail_start: u64) -> bool {
    mapping.class == StoreClass::Data && tail_start < mapping.tail_start
}

/// Rounds a tail's start down to a sector border of the metadata store.
fn sector_start(shard: &Shard, tail_start: u64) -> u64 {
    let sector_bytes = shard.settings.sector_bytes(StoreClass::Metadata);
    tail_start / sector_bytes * sector_bytes
}
