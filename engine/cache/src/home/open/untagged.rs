//! Versions of objects whose ETag is empty. Two that have the same length and were written in the same second look
//! alike, and the blocks of the first outlive its mapping. So a response that another version may still follow within
//! that second gets an era of its own, in which no other response finds its blocks.

use std::sync::Arc;

use crate::home::residency;
use crate::object::mapping::{EMPTY_ETAG, Mapping};
use crate::shard::Shard;
use crate::source::Proven;

/// Gives a response a version under which no other content is cached. `known` is the mapping from before the request.
pub(super) async fn separate(
    shard: &Shard,
    mut proven: Proven,
    known: Option<Arc<Mapping>>,
) -> Proven {
    if &*proven.mapping.etag != EMPTY_ETAG {
        return proven;
    }
    let era = match known {
        Some(known) if is_still_trusted(shard, &known) => known.era,
        _ if !proven.is_ambiguous => return proven,
        known => {
            if let Some(known) = known {
                residency::demote_version(shard, &known).await;
            }
            let (era, record) = shard.home.purges.borrow_mut().reserve_era();
            shard.home.persist.iter().for_each(|persist| persist.reserve_era(era, record));
            era
        }
    };
    proven.mapping = Arc::new(proven.mapping.in_era(&shard.geometry, era));
    proven
}

/// Whether the request was sent for checksums or for another identity, and not because the object may have changed.
/// The owner of a leased mapping may have fetched other content since.
fn is_still_trusted(shard: &Shard, known: &Mapping) -> bool {
    shard.home.mappings.borrow_mut().peek(known.name.as_ref().as_ref()).is_some_and(|entry| {
        entry.mapping.version == known.version
            && !entry.is_leased()
            && shard.home.judge.borrow().is_settled(entry)
    })
}
