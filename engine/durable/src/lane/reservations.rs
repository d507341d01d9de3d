//! The room that a lane has promised to blobs that are being staged. Each chunk that arrives uses up some of its blob's
//! share, and other chunks cannot take it. Reservations are kept in memory only, and expire unless they are renewed.

use std::collections::BTreeMap;

use nilas_base::Monotonic;
use nilas_ec::BlobId;
use nilas_ec::message::Refusal;
use serde::{Deserialize, Serialize};

use super::Lane;
use crate::log::LEASE_TIME;

/// What to do with a reservation. Each can be repeated without a further effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum RoomAction {
    Reserve,
    Renew,
    Release,
}

struct Reservation {
    /// The cost of the chunks that have yet to arrive.
    bytes: u64,
    expires_at: Monotonic,
}

/// Each one had room for at least a chunk, so the lane's size bounds their number.
#[derive(Default)]
pub(super) struct Reservations(BTreeMap<BlobId, Reservation>);

impl Reservations {
    /// Forgets those that have expired, and returns the sum of the others.
    pub(super) fn total_bytes(&mut self, now: Monotonic) -> u64 {
        self.0.retain(|_, reservation| now < reservation.expires_at);
        self.0.values().map(|reservation| reservation.bytes).sum()
    }

    /// Whether a blob still has room reserved for a chunk of this cost.
    pub(super) fn covers(&self, blob: BlobId, cost: u64) -> bool {
        self.0.get(&blob).is_some_and(|reservation| reservation.bytes >= cost)
    }

    /// Records that a chunk was queued, and so counts as data from now on.
    pub(super) fn use_up(&mut self, blob: BlobId, cost: u64) {
        if let Some(reservation) = self.0.get_mut(&blob) {
            reservation.bytes = reservation.bytes.saturating_sub(cost);
        }
    }
}

impl Lane {
    /// `bytes` is the cost of the blob's chunks in this lane.
    pub(crate) fn change_reservation(
        &self,
        action: RoomAction,
        blob: BlobId,
        bytes: u64,
    ) -> Result<(), Refusal> {
        let now = self.reactor.clock().now();
        let expires_at = now.after(LEASE_TIME);
        let mut reservations = self.reservations.borrow_mut();
        let reserved_bytes = reservations.total_bytes(now);
        match (action, reservations.0.get_mut(&blob)) {
            (RoomAction::Release, _) => {
                reservations.0.remove(&blob);
            }
            (_, Some(reservation)) => reservation.expires_at = expires_at,
            (RoomAction::Renew, None) => return Err(Refusal::Missing),
            (RoomAction::Reserve, None) => {
                if self.node.is_failed() {
                    return Err(Refusal::Unavailable);
                }
                let queued_bytes = self.records.borrow().bytes + self.chunks.borrow().bytes;
                let taken_bytes = self.ring.borrow().live_bytes() + queued_bytes + reserved_bytes;
                let limit = self.node.placed_bytes_max().min(self.chunk_bytes_max());
                if bytes > limit.saturating_sub(taken_bytes) {
                    return Err(Refusal::Full);
                }
                reservations.0.insert(blob, Reservation { bytes, expires_at });
            }
        }
        Ok(())
    }
}
