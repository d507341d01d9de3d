//! The fast path for small responses whose bytes were leased with the mapping, or are on this shard's cache device.
//! They take one send, and need none of the state with which `stream` reads ahead and tracks its client.

use std::rc::Rc;

use nilas_base::ByteRange;
use nilas_origin::Signer;
use nilas_shards::store::{are_spare, leased_bytes};

use super::head::{self, Shape};
use super::stream::note_request;
use super::{Served, end, open_ended};
use crate::call::Found;
use crate::metrics::Tier;
use crate::owner::disk::direct;
use crate::owner::fill;
use crate::s3::client::Client;
use crate::s3::request::Request;
use crate::shard::Shard;
use crate::telemetry::sizing;

/// The response needs a stream, which continues with the leases in its `Found`.
#[derive(Default)]
pub(super) struct NeedsStream {
    /// Whether those leases were read from the cache device.
    pub(super) is_from_disk: bool,
}

/// Sends the whole response.
pub(super) async fn send(
    shard: &Rc<Shard>,
    client: &Client,
    request: &Request<'_>,
    (found, signer): (&mut Found, &Signer),
    shape: Shape<'_>,
) -> Result<Served, NeedsStream> {
    let Found { mapping, leases, .. } = found;
    let bytes = shape.bytes(mapping.length);
    if found.waited
        || !(1..=fill::wait_queue::SMALL_ANSWER_BYTES_MAX).contains(&bytes.len())
        || open_ended::applies(shard, mapping, bytes)
    {
        return Err(NeedsStream::default());
    }
    let (class, _) = mapping.first_of_a_class(bytes);
    let mut tier = class.tier();
    if leases.is_empty() {
        let want = fill::block_want(shard, mapping, signer, bytes).ok_or(NeedsStream::default())?;
        if want.range.len() < bytes.len() || !direct::read_here(shard, &want, leases).await {
            return Err(NeedsStream::default());
        }
        if !are_spare(leases) {
            return Err(NeedsStream { is_from_disk: true });
        }
        tier = Tier::Disk;
        shard.counters.miss(class.tier());
    } else if leased_bytes(leases) == bytes.len() && are_spare(leases) {
        shard.counters.hit(tier, 0);
    } else {
        return Err(NeedsStream::default());
    }
    note_request(shard, mapping, signer, bytes);
    count(shard, request, found, (tier, bytes));
    let mut parts = client.parts();
    head::write(shard, request, (&found.mapping, signer), shape).push_to(&mut parts);
    found.leases.drain(..).for_each(|lease| parts.push_lease(lease));
    let sent = client.send(parts).await.map_err(|error| error.failure());
    Ok(end(shard, request, &found.mapping, (shape, tier), sent))
}

fn count(shard: &Shard, request: &Request<'_>, found: &Found, (tier, bytes): (Tier, ByteRange)) {
    shard.counters.sent(tier, bytes.len());
    request.notes.took(bytes.len());
    shard.s3.samples.note(shard.id, &found.mapping.name, bytes);
    sizing::note_read(shard, &found.mapping, bytes);
}
