//! Passes a client's body on to the origin and keeps a copy, so that it can still be staged if the origin fails.

use std::sync::Arc;

use nilas_origin::{BodyPart, BodySender, BodyStream, OriginRequest, RequestBody};
use nilas_shards::Reactor;
use tokio::sync::OwnedSemaphorePermit;

use super::SILENCE_MAX;
use crate::multipart::tee::BODY_BYTES_MAX;
use crate::request;
use crate::service::Service;

/// What has been read of a body.
pub(super) struct KeptBody {
    /// Pieces are copied, because a short one can keep a large receive buffer alive.
    data: Vec<u8>,
    /// The trailer and the end.
    last_parts: Vec<BodyPart>,
    remaining: u64,
    is_whole: bool,
    origin: BodySender,
    permit: OwnedSemaphorePermit,
}

impl KeptBody {
    /// Also returns the request for the origin. `None` if the node has no memory for the copy.
    pub(super) fn new(
        service: &Service,
        request: &OriginRequest,
    ) -> Option<(KeptBody, OriginRequest)> {
        let RequestBody::Stream(incoming) = &request.body else { return None };
        let length = incoming.length.filter(|length| (1..=BODY_BYTES_MAX).contains(length))?;
        let permits = Arc::clone(&service.shared.tee_bytes);
        let permit = permits.try_acquire_many_owned(length.try_into().ok()?).ok()?;
        let (origin, stream) = BodyStream::channel(Some(length), incoming.framing.clone());
        let data = Vec::with_capacity(length as usize);
        let kept = KeptBody {
            data,
            last_parts: Vec::new(),
            remaining: length,
            is_whole: false,
            origin,
            permit,
        };
        Some((kept, request.copy_with_body(RequestBody::Stream(stream))))
    }

    /// Whether the origin may have the last bytes.
    pub(super) fn is_whole(&self) -> bool {
        self.is_whole
    }

    /// Returns when the body has ended or broken off, or when the origin stalls before its last bytes.
    /// Those are sent only if `may_finish` says so.
    pub(super) async fn pass(
        &mut self,
        reactor: &Reactor,
        body: &mut RequestBody,
        may_finish: impl Future<Output = bool>,
    ) {
        let mut may_finish = std::pin::pin!(may_finish);
        let RequestBody::Stream(incoming) = body else { return };
        while !matches!(self.last_parts.last(), Some(BodyPart::End)) {
            let slot = match reactor.timeout(SILENCE_MAX, self.origin.reserve()).await {
                Ok(Ok(slot)) => slot,
                Err(_) if self.is_whole() => continue,
                _ => return,
            };
            let Some(piece) = incoming.next().await else { return };
            match &piece {
                BodyPart::Data(bytes) => {
                    self.remaining = self.remaining.saturating_sub(bytes.len() as u64);
                    self.data.extend_from_slice(bytes);
                }
                BodyPart::Trailer(fields) => {
                    self.last_parts.push(BodyPart::Trailer(fields.clone()))
                }
                BodyPart::End => self.last_parts.push(BodyPart::End),
            }
            if self.remaining == 0 && !self.is_whole {
                if !may_finish.as_mut().await {
                    return;
                }
                self.is_whole = true;
            }
            slot.send(piece);
        }
    }

    /// Makes a body start from its beginning again.
    pub(super) fn restore(self, service: &Service, body: &mut RequestBody) {
        if let RequestBody::Stream(stream) = body {
            request::unread(
                &service.shard,
                stream,
                self.data.into(),
                self.last_parts,
                Some(self.permit),
            );
        }
    }
}
