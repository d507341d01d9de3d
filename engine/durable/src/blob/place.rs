//! Chooses the geometry and the stores of a new blob. With zones, it takes the most economical geometry that survives the
//! loss of one, if there is any. A blob that only lacks the room for that is not staged, so its write is relayed.

use nilas_ec::placement::{Directory, Presence};
use nilas_ec::{Blob, BlobId, Geometry, Holder, StreamId};

use crate::Local;

/// Where a new blob goes.
pub(super) struct BlobPlan {
    pub(super) geometry: Geometry,
    /// The stores of the first fragments. The others have none.
    pub(super) holders: Vec<Holder>,
    /// The fragments that must be synced.
    pub(super) quorum: usize,
    pub(super) survives_zone_loss: bool,
}

/// The stores that can take a fragment of this length, in the blob's rendezvous order.
pub(super) fn stores_with_room(
    directory: &Directory,
    blob: BlobId,
    fragment_bytes: u64,
) -> Vec<Holder> {
    let seed = blob.stream.0 ^ blob.term.rotate_left(16) ^ blob.number.rotate_left(40);
    let ranked = directory.ranked(seed).into_iter().filter(|node| {
        node.is_responsive
            && !node.is_draining
            && node.report().is_some_and(|it| it.room_bytes >= fragment_bytes)
    });
    ranked.filter_map(|node| node.holder()).collect()
}

impl Local {
    /// `None` if too few stores have room for the blob to become as safe as it would be on empty ones.
    pub(super) fn plan_blob(
        &self,
        id: BlobId,
        length: u64,
        tolerate: u8,
        fixed: Option<Geometry>,
    ) -> Option<BlobPlan> {
        let could_survive_zone_loss = || {
            !self.node.fleet().zones.is_empty()
                && self.best_plan(id, 0, tolerate, fixed).is_some_and(|it| it.survives_zone_loss)
        };
        let plan = self.best_plan(id, length, tolerate, fixed)?;
        (plan.survives_zone_loss || !could_survive_zone_loss()).then_some(plan)
    }

    /// `None` if too few stores have room for the blob to become durable. Every store has room for a length of zero.
    pub(super) fn best_plan(
        &self,
        id: BlobId,
        length: u64,
        tolerate: u8,
        fixed: Option<Geometry>,
    ) -> Option<BlobPlan> {
        let (view, fleet) = (self.view(), self.node.fleet());
        let available = stores_with_room(&view.directory, id, length.min(1)).len();
        let mut geometries: Vec<Geometry> = (1..=available)
            .rev()
            .filter_map(|nodes| fixed.or_else(|| Geometry::fitting(tolerate, nodes)))
            .collect();
        geometries.dedup();
        let mut plans = geometries.into_iter().filter_map(|geometry| {
            let stores =
                stores_with_room(&view.directory, id, length.div_ceil(geometry.data.into()));
            let mut holders = fleet.zones.spread(&[], stores);
            holders.truncate(geometry.fragments());
            if holders.len() < geometry.quorum.into() {
                return None;
            }
            // A fragment that is not waited for may never arrive, and yet it would be counted for its zone.
            let spans_zones = fleet.zones.largest_loss(&holders) < holders.len();
            let quorum = if spans_zones { holders.len() } else { geometry.quorum.into() };
            let survives_zone_loss = fleet.zones.protect_fragments(&holders, geometry.data);
            Some(BlobPlan { geometry, holders, quorum, survives_zone_loss })
        });
        let first = plans.next()?;
        if first.survives_zone_loss || fleet.zones.is_empty() {
            return Some(first);
        }
        plans.find(|plan| plan.survives_zone_loss).or(Some(first))
    }

    /// Whether a blob that is staged now would survive the loss of any zone. Where none can be staged, writes are relayed.
    pub fn do_new_blobs_survive_zone_loss(&self) -> bool {
        let layout = &self.view().layout;
        let any = BlobId { stream: StreamId(0), term: 0, number: 0 };
        let plan = self.plan_blob(any, 1, layout.tolerate, layout.geometry);
        plan.is_none_or(|plan| plan.survives_zone_loss)
    }

    /// Whether the loss of any zone would leave enough fragments of a blob.
    pub fn survives_zone_loss(&self, blob: &Blob) -> bool {
        let directory = &self.view().directory;
        let is_present = |holder: &&Holder| directory.presence(holder) == Presence::Present;
        let holders: Vec<Holder> =
            blob.holders.iter().flatten().filter(is_present).cloned().collect();
        self.node.fleet().zones.protect_fragments(&holders, blob.data)
    }
}
