//! Divides a run that is missing in memory between the cache device and the origin.

use nilas_base::ByteRange;
use nilas_shards::area::AreaSet;
use nilas_shards::store::BlockId;

use crate::call::{BlockWant, FillSource};
use crate::shard::Shard;

/// Returns the first part of a missing run that comes from a single source and has a wanted byte, and that source. If
/// neither tier has anything near a short read, the part is only that read's pages.
pub(crate) fn first_part(
    shard: &Shard,
    want: &BlockWant,
    mut run: ByteRange,
) -> (ByteRange, FillSource) {
    let areas = shard.owner.disk.as_ref().map(|disk| disk.of(want.class));
    let block_bytes = shard.geometry.block_range(want.index, want.mapping.length).len();
    let read =
        shard.owner.stores.borrow_mut().of(want.class).isolated(want.id(), want.range, block_bytes);
    if let Some(read) = read
        && areas.is_none_or(|it| it.gap(want.id(), read.surroundings) == read.surroundings.len())
    {
        return (read.pages, FillSource::Origin);
    }
    let Some(areas) = areas else { return (run, FillSource::Origin) };
    loop {
        let (end, source) =
            leading_part(areas, want.id(), run, shard.settings.page_bytes(want.class));
        // The run starts with its sector, where the device may have an isolated range that this read does not need.
        if end > want.range.start || end == run.end {
            return (ByteRange::new(run.start, end), source);
        }
        run.start = end;
    }
}

/// The end of the pages at the start of `run` that one record holds, or that no record holds.
fn leading_part(
    areas: &AreaSet,
    block: BlockId,
    run: ByteRange,
    page_bytes: u64,
) -> (u64, FillSource) {
    let held = areas.find(block, run).map_or(run.start, |(_, held)| held.end);
    let held = if held == run.end { held } else { held / page_bytes * page_bytes };
    if held > run.start {
        return (held, FillSource::Disk);
    }
    let gap = areas.gap(block, run).max(1);
    ((run.start + gap).next_multiple_of(page_bytes).min(run.end), FillSource::Origin)
}
