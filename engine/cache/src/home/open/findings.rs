//! Counts what an origin response has shown about a cached version; see `metrics/folders`.

use super::Asking;
use crate::object::freshness::Mutability;
use crate::object::mapping::Mapping;
use crate::shard::Shard;
use crate::source::{Reply, is_missing};

/// `known` is the mapping from before the request.
pub(super) fn count(shard: &Shard, asking: Asking<'_>, known: Option<&Mapping>, reply: &Reply) {
    let name = asking.name.as_ref().as_ref();
    let mut folders = shard.counters.folders();
    if !matches!(reply, Reply::Other(_)) {
        folders.note_table_log(name);
    }
    let Some(known) = known else { return };
    match reply {
        Reply::Proven(proven) if is_rewritten(known, &proven.mapping) => folders.count_change(name),
        // Missing bytes are fetched for an immutable object too.
        Reply::Proven(proven) if !proven.range.is_empty() => {}
        Reply::Proven(_) | Reply::Unchanged => {
            let judge = shard.home.judge.borrow();
            // With a lease, the owner node has sent the request and counts it.
            if asking.lease.is_none()
                && !asking.want.is_own
                && !judge.is_strict(name)
                && judge.mutability(name) == Mutability::Mutable
            {
                folders.count_unchanged(name);
            }
        }
        Reply::Other(answer) if is_missing(answer.status) => folders.count_change(name),
        Reply::Other(_) => {}
    }
}

/// A write of the same content counts too: the next one may differ.
fn is_rewritten(known: &Mapping, current: &Mapping) -> bool {
    known.etag != current.etag
        || known.length != current.length
        || known.last_modified != current.last_modified
}
