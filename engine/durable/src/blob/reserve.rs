//! Holds room for a fragment at its store. The stores' reports are a second old, and say nothing of uploads that have
//! only begun, so a burst of uploads would otherwise all count on the same room.

use std::rc::Rc;

use nilas_ec::StoreId;
use tokio::sync::oneshot;

use crate::Local;
use crate::lane::RoomAction;
use crate::log::RENEWAL_INTERVAL;
use crate::transport::room::Room;
use crate::transport::{REQUEST_TIME_MAX, SendError, v2};

/// Renews a reservation. Dropping it releases the room that was not used.
pub(super) struct Reservation {
    _end: oneshot::Sender<()>,
}

impl Reservation {
    /// Asks a store for room. The receiver learns whether the fragment may be sent there.
    pub(super) fn start(
        local: &Rc<Local>,
        store: StoreId,
        room: Room,
    ) -> (Reservation, oneshot::Receiver<bool>) {
        let (end, mut ended) = oneshot::channel();
        let (verdict, is_granted) = oneshot::channel();
        let holder = Rc::clone(local);
        local.shard.spawn(async move {
            let send = |it| holder.send_v2(store, v2::Request::Room(it, room), REQUEST_TIME_MAX);
            let reserved = send(RoomAction::Reserve).await;
            let _ = verdict.send(reserved.is_ok());
            if matches!(reserved, Err(SendError::Refused(_))) {
                return;
            }
            // If one of these is lost, the reservation expires.
            while holder.shard.reactor.timeout(RENEWAL_INTERVAL, &mut ended).await.is_err() {
                let _ = send(RoomAction::Renew).await;
            }
            let _ = send(RoomAction::Release).await;
        });
        (Reservation { _end: end }, is_granted)
    }
}
