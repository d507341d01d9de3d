//! Caches an upload without a HEAD. The response to the upload names the version, which is enough to store the bytes.
//! It lacks the headers of a read, so the mapping is never served: the first reader sends the HEAD, and then finds the bytes.

use std::rc::Rc;
use std::sync::Arc;

use http::header::{CONTENT_LENGTH, LAST_MODIFIED};
use http::{HeaderMap, HeaderValue};
use nilas_base::ByteRange;
use nilas_origin::{AnswerBody, Signer};

use super::{class_of, known, spread};
use crate::call::FillSource;
use crate::home::written::Written;
use crate::metrics::Tier;
use crate::object::identity::ObjectName;
use crate::object::mapping::{Asked, EMPTY_ETAG, Entry, Freshness, Mapping, Subject, learn};
use crate::owner::protect::WRITTEN_USES;
use crate::shard::Shard;

/// The version that the response to an upload of `length` bytes names, if it has an ETag.
pub(crate) fn mapping_of(
    shard: &Shard,
    name: &Arc<ObjectName>,
    mut headers: HeaderMap,
    length: u64,
) -> Option<Arc<Mapping>> {
    headers.insert(LAST_MODIFIED, HeaderValue::from_static(""));
    headers.insert(CONTENT_LENGTH, length.into());
    let home_hash = shard.geometry.home_hash(ObjectName::as_ref(name));
    let era = shard.moment(ObjectName::as_ref(name), home_hash).era();
    let subject = Subject { name, home_hash, class: class_of(&name.key), era };
    let learned =
        learn(&shard.geometry, &subject, Asked { range: false, head: true }, 200, &headers);
    Some(learned.ok()?.mapping)
        .filter(|mapping| &*mapping.etag != EMPTY_ETAG && !mapping.is_described())
}

/// Stores the written bytes, and notes their version unless a read or another write has come first.
pub(crate) async fn keep(
    shard: &Rc<Shard>,
    mapping: Arc<Mapping>,
    written: &Written,
    signer: &Signer,
) {
    let Some(bytes) = written.bytes_of(shard, &mapping) else { return };
    let body = (ByteRange::new(0, mapping.length), AnswerBody::whole(bytes));
    spread::spread(shard, &mapping, signer, body, (FillSource::Origin, WRITTEN_USES)).await;
    written.check_kept(shard, &mapping).await;
    if written.is_latest(shard, &mapping) && known(shard, &mapping.name).is_none() {
        let generation = shard.home.epochs.borrow().bucket_generation(&mapping.name.bucket);
        let mut entry = Entry::new(mapping, Freshness::Never, generation);
        // The right to write says nothing about the right to read.
        entry.is_foreign = true;
        let mut mappings = shard.home.mappings.borrow_mut();
        mappings.install(entry);
        shard.counters.evicted(Tier::Mapping, mappings.take_evicted());
    }
}
