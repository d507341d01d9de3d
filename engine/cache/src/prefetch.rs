//! A shard's state for origin requests that no client has asked for yet. It has none if `cache.prefetch` is off.

use std::sync::Arc;

use nilas_base::ByteRange;
use nilas_origin::Signer;

use crate::call::{BlockWant, Requester};
use crate::home::open::refresh::Refreshes;
use crate::object::mapping::Mapping;
use crate::shard::Shard;
use crate::source::Sources;
use crate::telemetry::scan_feed::{ScanEvent, ScanFeed, is_parquet};

pub(crate) struct Prefetch {
    pub(crate) refreshes: Refreshes,
    scans: Arc<ScanFeed>,
}

impl Sources {
    /// Turns prefetch on. Reads of Parquet files are reported to `scans`.
    #[must_use]
    pub fn with_prefetch(mut self, scans: Arc<ScanFeed>) -> Sources {
        self.prefetch = Some(Prefetch { refreshes: Refreshes::default(), scans });
        self
    }
}

/// The shard's state, unless prefetch is off or a paying requester would be charged for it.
pub(crate) fn of<'a>(shard: &'a Shard, signer: &Signer) -> Option<&'a Prefetch> {
    shard.sources.prefetch.as_ref().filter(|_| !signer.pays())
}

/// Reports a client's GET.
#[inline]
pub(crate) fn note_read(shard: &Shard, mapping: &Arc<Mapping>, signer: &Signer, range: ByteRange) {
    if is_parquet(&mapping.name.key) {
        report(shard, mapping, signer, range, false);
    }
}

/// Reports a fill of `run`, a range of the wanted block, if it is for a client.
pub(crate) fn note_miss(shard: &Shard, want: &BlockWant, run: ByteRange) {
    if !want.is_own
        && want.requester == Requester::Local
        && is_parquet(&want.mapping.name.key)
        && let Some(wanted) = run.intersection(want.range)
    {
        let block = shard.geometry.block_range(want.index, want.mapping.length);
        let range = ByteRange::new(block.start + wanted.start, block.start + wanted.end);
        report(shard, &want.mapping, &want.signer, range, true);
    }
}

fn report(shard: &Shard, mapping: &Arc<Mapping>, signer: &Signer, range: ByteRange, is_miss: bool) {
    let Some(prefetch) = of(shard, signer) else { return };
    let (mapping, signer) = (Arc::clone(mapping), signer.clone());
    let at = shard.reactor.clock().now();
    prefetch.scans.push(shard.id, ScanEvent { mapping, signer, range, is_miss, at });
}
