//! Chooses the one origin request that revalidates a known version for a read.
//!
//! If some of the wanted bytes are missing, their GET is the revalidation, so the read costs no more than it would
//! without a cache. That GET is unconditional, and its response names the current version. If all are cached, the
//! request has no body.

use std::sync::Arc;

use nilas_base::ByteRange;
use nilas_net::range::{RangeForm, Resolved, SingleRange};
use nilas_origin::Signer;
use nilas_shards::store::ShortRead;

use super::install::needs_decryption;
use super::lookup::is_revalidated_by_head;
use super::plan::{LongRead, Plan, first_question};
use crate::call::OpenWant;
use crate::home::residency;
use crate::object::mapping::Mapping;
use crate::owner::fill::parts::{BLOCKS_AHEAD_MAX, part_bytes_max};
use crate::shard::Shard;

/// `None` for a conditional request, which keeps the known mapping if the ETag is unchanged. `is_being_fetched` means
/// that another request for the same range is under way.
pub(super) async fn plan(
    shard: &Shard,
    known: &Arc<Mapping>,
    want: OpenWant,
    signer: &Signer,
    is_being_fetched: bool,
) -> Option<Plan> {
    let name = &known.name;
    let gap =
        if want.body && !is_being_fetched { first_gap(shard, known, want).await } else { None };
    // The response to a range has no checksums.
    if want.checksums && gap == Some(ByteRange::new(0, known.length)) {
        return Some(Plan::new(shard, name, want, None));
    }
    if let Some(gap) = gap.filter(|_| !want.checksums) {
        let part = part_for(shard, known, gap).await;
        let long_read = long_read(shard, known, want, gap, part).await;
        return Some(Plan::of_part(name, part).with_long_read(long_read));
    }
    if want.body && needs_decryption(known, signer) {
        return Some(Plan::of_part(name, ByteRange::new(0, 1)));
    }
    (!known.is_described() || is_revalidated_by_head(shard, name.as_ref().as_ref(), want.body))
        .then(|| Plan::of_revalidation(name, want))
}

/// The bytes of a gap that can be fetched before the client has taken any, if those are more than `part`.
async fn long_read(
    shard: &Shard,
    known: &Arc<Mapping>,
    want: OpenWant,
    gap: ByteRange,
    part: ByteRange,
) -> Option<LongRead> {
    let block_bytes = shard.geometry.block_bytes;
    let bytes_max = match want.range {
        _ if want.is_own => 0,
        RangeForm::Single(SingleRange::FromTo { last, .. }) if last < known.length - 1 => {
            u64::from(BLOCKS_AHEAD_MAX) * block_bytes
        }
        // As for an unknown object.
        RangeForm::Absent | RangeForm::Single(SingleRange::Last { .. }) => {
            part_bytes_max(block_bytes)
        }
        _ => 0,
    };
    let end = gap.end.min(gap.start + bytes_max);
    if end <= part.end {
        return None;
    }
    let end = end.next_multiple_of(shard.settings.sector_bytes(known.class));
    let held = residency::resident_or_filling(shard, known, ByteRange::new(part.end, end)).await;
    let end = held.iter().map(|cached| cached.start).fold(end, u64::min);
    let sectors = ByteRange::new(part.start, end);
    (end > part.end).then_some(LongRead { sectors, bytes: gap.len().min(bytes_max) })
}

/// What to request for a gap, as a fill would: its pages if it is isolated, or else its sectors up to the cached bytes on
/// either side. An owner adopts only bytes that it lacks.
async fn part_for(shard: &Shard, known: &Arc<Mapping>, gap: ByteRange) -> ByteRange {
    let (class, _) = known.first_of_a_class(gap);
    let sector_bytes = shard.settings.sector_bytes(class);
    let mut part = first_question((gap.start, gap.end), shard.geometry.block_bytes, sector_bytes);
    let pages = gap.rounded_out(shard.settings.page_bytes(class));
    if pages.contains(part) {
        return part;
    }
    let surroundings = ByteRange::new(part.start.saturating_sub(1), part.end + 1);
    let held = residency::resident_or_filling(shard, known, surroundings).await;
    let block = shard.geometry.block_range(shard.geometry.block_index(gap.start), known.length);
    let in_block = ByteRange::new(gap.start - block.start, gap.end - block.start);
    if held.is_empty() && ShortRead::of(in_block, block.len(), sector_bytes).is_some() {
        return pages;
    }
    for cached in held {
        if cached.end <= pages.start {
            part.start = part.start.max(cached.end);
        } else if cached.start >= pages.end {
            part.end = part.end.min(cached.start);
        }
    }
    part
}

/// The first run of bytes that is neither cached nor being fetched, among those that the response would request at once.
async fn first_gap(shard: &Shard, known: &Arc<Mapping>, want: OpenWant) -> Option<ByteRange> {
    let wanted = match want.range.resolve(known.length) {
        Resolved::Whole => ByteRange::new(0, known.length),
        Resolved::Slice(slice) => slice,
        Resolved::Unsatisfiable | Resolved::Relay => return None,
    };
    // Some clients request the rest of a file, and take only its beginning.
    let blocks = if wanted.end == known.length { 1 } else { BLOCKS_AHEAD_MAX as u64 };
    let end = wanted.end.min(wanted.start + blocks * shard.geometry.block_bytes);
    let mut held =
        residency::resident_or_filling(shard, known, ByteRange::new(wanted.start, end)).await;
    held.sort_by_key(|part| part.start);
    let mut start = wanted.start;
    for part in held {
        if part.start > start {
            return Some(ByteRange::new(start, part.start));
        }
        start = part.end;
    }
    (start < end).then(|| ByteRange::new(start, wanted.end))
}
