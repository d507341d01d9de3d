//! Takes a request about the room for one fragment to all the lanes over which its chunks are spread.

use std::rc::Rc;

use futures_util::future::join_all;
use nilas_ec::message::{Refusal, Request};
use nilas_ec::store::batch;
use nilas_ec::{BlobId, ChunkId};
use serde::{Deserialize, Serialize};

use super::{SendError, Target};
use crate::Local;
use crate::lane::RoomAction;

/// The room for one fragment of a blob.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Room {
    pub(crate) blob: BlobId,
    pub(crate) chunks: u32,
    /// The length of the longest chunk.
    pub(crate) chunk_bytes: u32,
}

impl Local {
    /// Reserves room in all lanes or in none, or renews or releases it.
    pub(super) async fn change_room(
        self: &Rc<Self>,
        action: RoomAction,
        room: Room,
    ) -> Result<(), SendError> {
        let result = self.change_room_in_lanes(action, room).await;
        if result.is_err() && action == RoomAction::Reserve {
            // What cannot be released expires.
            let _ = self.change_room_in_lanes(RoomAction::Release, room).await;
        }
        result
    }

    async fn change_room_in_lanes(
        self: &Rc<Self>,
        action: RoomAction,
        room: Room,
    ) -> Result<(), SendError> {
        let lanes = u32::from(self.node.superblock.lanes);
        // Successive stripes go to successive lanes, so each of the first stripes stands for one lane.
        let changes = (0..room.chunks.min(lanes)).map(|stripe| {
            let chunk = ChunkId { blob: room.blob, stripe, fragment: 0 };
            let Some(Target::Lane(number)) = self.target(&Request::CheckChunk(chunk)) else {
                unreachable!("a chunk is in a lane");
            };
            let chunks = u64::from((room.chunks - stripe).div_ceil(lanes));
            let bytes = chunks.saturating_mul(batch::cost(room.chunk_bytes.into()));
            self.run_at(Target::Lane(number), move |local: Rc<Local>| async move {
                let lane = local.lanes.borrow().get(&number).cloned();
                lane.ok_or(Refusal::Unavailable)?.change_reservation(action, room.blob, bytes)
            })
        });
        join_all(changes).await.into_iter().collect()
    }
}
