//! A shard's state for prefetch: origin requests for data that no client has requested yet. A shard has no such state
//! if `cache.prefetch` is off.

pub(crate) mod history;

use std::sync::Arc;

use nilas_base::ByteRange;
use nilas_origin::Signer;

use crate::call::{BlockWant, Requester};
use crate::object::identity::{NameRef, ObjectName};
use crate::object::mapping::Mapping;
use crate::shard::Shard;
use crate::source::Sources;
use crate::telemetry::scan_feed::{ScanEvent, ScanFeed, is_parquet};
use history::ReaderHistory;

pub(crate) struct Prefetch {
    scans: Arc<ScanFeed>,
}

impl Sources {
    /// Turns prefetch on. Reads of Parquet files are reported to `scans`.
    #[must_use]
    pub(crate) fn with_prefetch(mut self, scans: Arc<ScanFeed>) -> Sources {
        self.prefetch = Some(Prefetch { scans });
        self
    }
}

/// The shard's state, unless prefetch is off or a paying requester would be charged for it.
pub(crate) fn of<'a>(shard: &'a Shard, signer: &Signer) -> Option<&'a Prefetch> {
    shard.sources.prefetch.as_ref().filter(|_| !signer.pays())
}

/// The history of open-ended responses, under the same conditions as [`of`].
pub(crate) fn history<'a>(shard: &'a Shard, signer: &Signer) -> Option<&'a ReaderHistory> {
    of(shard, signer).map(|prefetch| &prefetch.scans.history)
}

/// Whether the node may read an object or folder as `signer` without a client's request. A client's origin key is used
/// only within the scope of a current credential that has it.
pub(crate) fn may_sign(shard: &Shard, signer: &Signer, name: NameRef<'_>) -> bool {
    match signer.without_terms() {
        key @ Signer::Key(_) => shard.access.current().allows_read_as(key, name.bucket, name.key),
        _ => true,
    }
}

/// Whether this node follows the scans of a file. Behind a load balancer, only the owner node sees all cold reads.
pub(crate) fn is_followed_here(shard: &Shard, name: &ObjectName) -> bool {
    shard.cluster.as_deref().is_none_or(|local| local.remote_owner(name.as_ref()).is_none())
}

/// Reports a client's GET.
#[inline]
pub(crate) fn note_read(shard: &Shard, mapping: &Arc<Mapping>, signer: &Signer, range: ByteRange) {
    if is_parquet(&mapping.name.key) {
        report(shard, mapping, signer, range, Kind { is_miss: false, is_rounded: false });
    }
}

/// Reports a range that a peer has requested for a client.
pub(crate) fn note_peer_read(
    shard: &Shard,
    mapping: &Arc<Mapping>,
    signer: &Signer,
    range: ByteRange,
) {
    if !range.is_empty() && is_parquet(&mapping.name.key) {
        report(shard, mapping, signer, range, Kind { is_miss: false, is_rounded: true });
    }
}

/// Reports a fill of `run`, a range of the wanted block, if it is for a client.
pub(crate) fn note_miss(shard: &Shard, want: &BlockWant, run: ByteRange) {
    if !want.is_own
        && want.requester != Requester::Donee
        && is_parquet(&want.mapping.name.key)
        && is_followed_here(shard, &want.mapping.name)
        && let Some(wanted) = run.intersection(want.range)
    {
        let block = shard.geometry.block_range(want.index, want.mapping.length);
        let range = ByteRange::new(block.start + wanted.start, block.start + wanted.end);
        let is_rounded = want.requester != Requester::Local;
        report(shard, &want.mapping, &want.signer, range, Kind { is_miss: true, is_rounded });
    }
}

/// See [`ScanEvent`].
struct Kind {
    is_miss: bool,
    is_rounded: bool,
}

fn report(shard: &Shard, mapping: &Arc<Mapping>, signer: &Signer, range: ByteRange, kind: Kind) {
    let Kind { is_miss, is_rounded } = kind;
    let Some(prefetch) = of(shard, signer) else { return };
    let (mapping, signer) = (Arc::clone(mapping), signer.clone());
    let at = shard.reactor.clock().now();
    prefetch.scans.push(shard.id, ScanEvent { mapping, signer, range, is_miss, is_rounded, at });
}
