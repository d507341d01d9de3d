//! Finds out which records of the cache devices are not of objects under SSE-KMS. A record does not say so; only its
//! mapping's headers do, if a journal has them.

use nilas_base::HashSet;
use nilas_shards::journal::OfflineJournals;

use super::entry::Entry;
use super::owner;
use super::recover::unversioned_mapping;
use crate::object::identity::{Digest16, Geometry};

/// The versions that a journal shows without SSE-KMS, and none shows with it. A mapping that is no longer current
/// still describes its own version.
pub async fn versions_without_kms(
    devices: &[OfflineJournals],
    geometry: Geometry,
) -> HashSet<Digest16> {
    let (mut without, mut with) = (HashSet::<Digest16>::default(), HashSet::<Digest16>::default());
    let mut look = |bytes: &[u8]| {
        let Ok(Entry::Learnt(learnt)) = Entry::decode(bytes) else { return };
        let mapping = unversioned_mapping(&learnt, geometry.home_hash(learnt.name()));
        let versions = if mapping.is_under_kms() { &mut with } else { &mut without };
        versions.insert(mapping.in_era(&geometry, learnt.era).version);
    };
    for device in devices {
        let shards = device.layout().shards();
        for shard in 0..shards {
            device.read(shard, owner(&Geometry { shards, ..geometry }), &mut look).await;
        }
    }
    without.retain(|version| !with.contains(version));
    without
}
