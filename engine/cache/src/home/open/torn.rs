//! The planted fault that replaces a mapping in two steps.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use crate::object::epoch::Moment;
use crate::object::identity::HomeHash;
use crate::object::mapping::Mapping;
use crate::shard::Shard;

/// How long the new ETag is paired with the old length.
const GAP: Duration = Duration::from_millis(2);

/// Returns the mapping to install. If it replaces one with another ETag and length, the result keeps the old length,
/// and the correct mapping is installed after [`GAP`].
pub(super) fn whole_or_torn(
    shard: &Rc<Shard>,
    mapping: &Arc<Mapping>,
    hash: HomeHash,
    moment: Moment,
) -> Arc<Mapping> {
    let name = mapping.name.as_ref().as_ref();
    let old = shard.home.mappings.borrow_mut().get(name).map(|entry| Arc::clone(&entry.mapping));
    let replaced = old.filter(|old| old.etag != mapping.etag && old.length != mapping.length);
    let Some(old) = replaced else {
        return Arc::clone(mapping);
    };
    let (later, whole) = (Rc::clone(shard), Arc::clone(mapping));
    shard.spawn(async move {
        later.reactor.sleep(GAP).await;
        super::install(&later, &whole, hash, moment, &nilas_origin::Signer::Node);
    });
    Arc::new(torn(mapping, old.length))
}

fn torn(mapping: &Mapping, length: u64) -> Mapping {
    Mapping {
        name: Arc::clone(&mapping.name),
        home_hash: mapping.home_hash,
        version: mapping.version,
        era: mapping.era,
        etag: mapping.etag.clone(),
        length,
        last_modified: mapping.last_modified.clone(),
        headers: mapping.headers.clone(),
        checksums: mapping.checksums.clone(),
        class: mapping.class,
        tail_start: mapping.tail_start,
    }
}
