//! A body that stays in its socket until it is read. The reader sends a demand to the task that
//! owns the connection, which may be on another shard, and can pass that task the buffers to
//! receive into.

use std::time::Duration;

use bytes::Bytes;
use nilas_shards::Buffer;
use tokio::sync::{mpsc, oneshot};

use super::{AnswerBody, ResponsePart, Source};
use crate::OriginError;

/// A request for the next bytes.
#[derive(Debug)]
pub(crate) struct Demand {
    /// The destination buffers, and the idle timeout. If `None`, the bytes are returned in
    /// [`Supply::bytes`].
    pub(crate) into: Option<(Vec<Buffer>, Duration)>,
    pub(crate) reply: oneshot::Sender<Supply>,
}

/// At least one byte, or the end of the body, or both.
#[derive(Debug)]
pub(crate) struct Supply {
    pub(crate) rooms: Vec<Buffer>,
    pub(crate) bytes: Bytes,
    pub(crate) end: Option<Result<(), OriginError>>,
}

/// The reader's side.
#[derive(Debug)]
pub(super) struct Pulled {
    demands: mpsc::Sender<Demand>,
    /// The pending reply to a cancelled call of `next`.
    pending: Option<oneshot::Receiver<Supply>>,
    /// The end, if it came together with bytes.
    end: Option<ResponsePart>,
}

impl Pulled {
    pub(super) async fn next(&mut self) -> ResponsePart {
        if let Some(end) = self.end.take() {
            return end;
        }
        let reply = self.pending.get_or_insert_with(|| demand(&self.demands, None)).await;
        self.pending = None;
        let Ok(Supply { bytes, end, .. }) = reply else { return ResponsePart::abandoned() };
        self.end = end.map(|end| end.map_or_else(ResponsePart::Failed, |()| ResponsePart::End));
        match self.end.take_if(|_| bytes.is_empty()) {
            Some(end) => end,
            None => ResponsePart::Data(bytes),
        }
    }
}

fn demand(
    demands: &mpsc::Sender<Demand>,
    into: Option<(Vec<Buffer>, Duration)>,
) -> oneshot::Receiver<Supply> {
    let (reply, supply) = oneshot::channel();
    // There is one demand at a time, so this fails only if the task is gone. `supply` then says so.
    let _ = demands.try_send(Demand { into, reply });
    supply
}

impl AnswerBody {
    /// A body that is read on demand, and the queue of its demands.
    pub(crate) fn pulled() -> (mpsc::Receiver<Demand>, AnswerBody) {
        let (demands, queue) = mpsc::channel(1);
        let pulled = Box::new(Pulled { demands, pending: None, end: None });
        (queue, AnswerBody::of(Source::Pulled(pulled)))
    }

    /// Whether [`AnswerBody::receive_into`] can return the next bytes.
    pub fn can_receive_into(&self) -> bool {
        let Source::Pulled(pulled) = &self.source else { return false };
        self.peeked.is_empty() && pulled.pending.is_none() && pulled.end.is_none()
    }

    /// Receives the next bytes into the empty buffers `rooms`, and fails if the origin sends
    /// nothing for `idle_time_max`. Returns the buffers, which hold bytes unless the body has ended
    /// or failed. `None` means that the connection's shard has stopped. After a cancelled call, the
    /// body must be dropped.
    ///
    /// # Panics
    /// If [`AnswerBody::can_receive_into`] is false.
    pub async fn receive_into(
        &mut self,
        rooms: Vec<Buffer>,
        idle_time_max: Duration,
    ) -> Option<(Vec<Buffer>, Result<(), OriginError>)> {
        let (true, Source::Pulled(pulled)) = (self.can_receive_into(), &self.source) else {
            panic!("the next bytes of this body are not in a socket");
        };
        let Supply { rooms, end, .. } =
            demand(&pulled.demands, Some((rooms, idle_time_max))).await.ok()?;
        if let Some(meter) = &mut self.meter {
            meter.passed(rooms.iter().map(Buffer::len).sum());
            end.iter().filter(|end| end.is_err()).for_each(|_| meter.failed());
        }
        if end.is_some() {
            self.end();
        }
        Some((rooms, end.unwrap_or(Ok(()))))
    }
}
