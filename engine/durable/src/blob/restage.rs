//! Stages a blob again when its fragments have nowhere to move.
//!
//! Each fragment needs a store of its own. So when six members become three, a blob of 4 + 2 fragments cannot be repaired,
//! however much room the three have. It is read and written again instead, in a geometry that fits them:
//!
//! 1. The log's writer issues a new write ID. The old blob is not touched.
//! 2. The bytes are staged under that ID, and **all** fragments are synced.
//! 3. The writer appends a record that names the new blob in place of the old one.
//! 4. The old blob is freed like any other, once that record is durable and the records that name it are released.
//!
//! A crash before step 3 leaves the old blob, and a write ID that expires. Both blobs tolerate N lost stores, so it does not
//! matter which of the two records a takeover finds last.
//!
//! If N or fewer members stay, each gets a whole copy, and leaving members get the rest of the N + 1. Those may only be
//! restarting, and without their copies the loss of the members that stay would lose the blob. A member that only
//! lacks the origin counts as staying here, since its store works.

use std::pin::pin;
use std::rc::Rc;

use futures_util::StreamExt;
use nilas_ec::placement::Presence;
use nilas_ec::{Blob, BlobId, Geometry, Holder};

use super::place::{BlobPlan, stores_with_room};
use super::{Staged, Stager};
use crate::{Impairment, Local};

impl Local {
    /// Whether a blob is [beyond repair](Local::is_beyond_repair), and would be safer if it were staged again.
    pub fn can_restage(&self, blob: &Blob) -> bool {
        self.plan_restaging(blob, blob.id).is_some()
    }

    fn plan_restaging(&self, old: &Blob, id: BlobId) -> Option<BlobPlan> {
        if !self.is_beyond_repair(old) {
            return None;
        }
        let view = self.view();
        // A store that has failed may still be read.
        let found = old.holders.iter().flatten().filter_map(|it| view.directory.find(it.store));
        if found.count() < old.data.into() {
            return None;
        }
        let plan = |fixed| self.best_plan(id, old.length, view.layout.tolerate, fixed);
        let fitting = plan(view.layout.geometry).or_else(|| plan(None));
        let plan = fitting.or_else(|| self.plan_copies(old, id))?;
        Some(BlobPlan { quorum: plan.holders.len(), ..plan })
    }

    /// The plan for too few staying members. `None` unless they could then lose more stores than now.
    fn plan_copies(&self, old: &Blob, id: BlobId) -> Option<BlobPlan> {
        let view = self.view();
        let (directory, tolerate) = (&view.directory, view.layout.tolerate);
        let takes_copy = |holder: &&Holder| {
            let report = directory.find(holder.store).and_then(|node| node.report());
            directory.is_reachable(holder)
                && report.is_some_and(|report| report.room_bytes >= old.length)
                && self.impairment_of(&holder.node) != Some(Impairment::HungStore)
        };
        let reserves = self.partition_placement(&view).reserves;
        let (staying, others): (Vec<&Holder>, Vec<&Holder>) =
            old.holders.iter().flatten().partition(|holder| {
                directory.presence(holder) == Presence::Present || reserves.contains(holder)
            });
        let mut holders = stores_with_room(directory, id, old.length);
        holders.extend(reserves.iter().filter(takes_copy).cloned());
        if holders.is_empty() || holders.len() + usize::from(old.data) <= staying.len() + 1 {
            return None;
        }
        let leaving = others.into_iter().filter(|it| directory.presence(it) == Presence::Draining);
        holders.extend(leaving.filter(takes_copy).cloned());
        let geometry = Geometry { data: 1, parity: tolerate, quorum: tolerate + 1 };
        holders.truncate(geometry.fragments());
        let quorum = holders.len();
        (quorum == geometry.fragments()).then_some(BlobPlan {
            geometry,
            holders,
            quorum,
            survives_zone_loss: false,
        })
    }

    /// Stages the bytes of `old` under a write ID that the caller has leased. A record must name `old` throughout. The
    /// result may replace it only if the caller does not wait in between.
    pub async fn restage(self: &Rc<Self>, old: &Blob, id: BlobId) -> Option<Blob> {
        assert!(id.stream == old.id.stream && id != old.id, "{id:?} cannot replace {:?}", old.id);
        let tolerate = usize::from(self.view().layout.tolerate);
        let mut stager = Stager::with_plan(self, id, old.length, self.plan_restaging(old, id)?);
        stager.reserve().await.then_some(())?;
        let mut stripes = pin!(self.fetch(old, old.whole()));
        while let Some(pieces) = stripes.next().await {
            for piece in pieces.ok()? {
                stager.write(piece).await.then_some(())?;
            }
        }
        let Staged::Durable(new) = stager.finish().await else { return None };
        let fragments = new.holders.iter().flatten().count();
        assert!(fragments >= usize::from(new.data) + tolerate, "{new:?} lacks the tolerance");
        // A store that has begun to drain meanwhile may have been told that nothing needs it, unless `old` does.
        let reserves = self.partition_placement(&self.view()).reserves;
        let can_hold = |holder: &Holder| match self.view().directory.presence(holder) {
            Presence::Present => true,
            Presence::Draining if reserves.contains(holder) => true,
            Presence::Draining => old.holders.iter().flatten().any(|it| it.store == holder.store),
            Presence::Offline | Presence::Lost => false,
        };
        let is_placed = new.holders.iter().flatten().all(can_hold);
        is_placed.then_some(new)
    }
}
