//! A copy of a request body, made while it streams, so that a write that was refused for its
//! region can be sent again.

use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::{Mutex, OwnedSemaphorePermit, Semaphore};
use tokio::task::AbortHandle;

use crate::{BodyFraming, BodyPart, BodySender, BodyStream};

/// A body that can be streamed more than once.
pub(super) struct Replay {
    recording: Arc<Mutex<Recording>>,
    length: Option<u64>,
    framing: BodyFraming,
    feeder: Option<AbortHandle>,
}

struct Recording {
    source: BodyStream,
    /// The data so far, in one piece so that tiny parts cost no more than their bytes.
    data: Vec<u8>,
    trailer: Option<Vec<(String, String)>>,
    is_whole: bool,
    _memory: OwnedSemaphorePermit,
}

impl Replay {
    /// Reserves the body's length from `memory`, which counts bytes. `None` if it does not fit.
    pub(super) fn reserve(
        body: &BodyStream,
        memory: &Arc<Semaphore>,
    ) -> Option<OwnedSemaphorePermit> {
        let bytes = body.length.or_else(|| body.form()?.rest_bytes)?;
        Arc::clone(memory).try_acquire_many_owned(bytes.try_into().ok()?).ok()
    }

    pub(super) fn new(source: BodyStream, memory: OwnedSemaphorePermit) -> Replay {
        let (length, framing) = (source.length, source.framing.clone());
        let data = Vec::with_capacity(memory.num_permits());
        let recording = Recording { source, data, trailer: None, is_whole: false, _memory: memory };
        Replay { recording: Arc::new(Mutex::new(recording)), length, framing, feeder: None }
    }

    /// Streams the body from its first byte. An earlier stream that has not ended is aborted.
    pub(super) fn stream(&mut self) -> BodyStream {
        let (sender, stream) = BodyStream::channel(self.length, self.framing.clone());
        let recording = Arc::clone(&self.recording);
        let feeder = tokio::spawn(async move { recording.lock().await.feed(&sender).await });
        if let Some(earlier) = self.feeder.replace(feeder.abort_handle()) {
            earlier.abort();
        }
        stream
    }
}

impl Recording {
    /// Returns `None` early if either side stops. May be cancelled at any await without losing a part.
    async fn feed(&mut self, sender: &BodySender) -> Option<()> {
        for piece in self.data.chunks(crate::BODY_PART_BYTES_MAX) {
            sender.send(BodyPart::Data(Bytes::copy_from_slice(piece))).await.ok()?;
        }
        while !self.is_whole {
            let part = tokio::select! {
                () = sender.closed() => return None,
                part = self.source.next() => part?,
            };
            match part {
                BodyPart::Data(bytes) => {
                    self.data.extend_from_slice(&bytes);
                    sender.send(BodyPart::Data(bytes)).await.ok()?;
                }
                BodyPart::Trailer(trailer) => self.trailer = Some(trailer),
                BodyPart::End => self.is_whole = true,
            }
        }
        if let Some(trailer) = self.trailer.clone() {
            sender.send(BodyPart::Trailer(trailer)).await.ok()?;
        }
        sender.send(BodyPart::End).await.ok()
    }
}
