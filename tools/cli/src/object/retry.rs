//! Repeats the command line's S3 requests where that cannot do harm: after throttling, which has no effect, and after
//! any passing failure of a part, which only replaces itself.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hyper::Method;
use nilas_net::query;
use nilas_origin::{
    BodyFraming, BodyPart, BodyStream, Origin, OriginError, OriginRequest, OriginResult,
    PayloadHash, RequestBody, rules,
};

/// A body whose hash was known before it was sent, and which is therefore in memory.
#[derive(Clone)]
pub(super) struct WholeBody {
    pub(super) pieces: Vec<Bytes>,
    pub(super) sha256: [u8; 32],
}

impl WholeBody {
    pub(super) fn stream(self) -> RequestBody {
        let length = self.pieces.iter().map(|piece| piece.len() as u64).sum();
        let framing = BodyFraming::Plain { payload_sha256: PayloadHash::Sha256(self.sha256) };
        let (sender, stream) = BodyStream::channel(Some(length), framing);
        // A send fails only once the exchange has ended, and its result says why.
        tokio::spawn(async move {
            for piece in self.pieces {
                sender.send(BodyPart::Data(piece)).await?;
            }
            sender.send(BodyPart::End).await
        });
        RequestBody::Stream(stream)
    }

    async fn collect(stream: &mut BodyStream, sha256: [u8; 32]) -> Result<WholeBody, OriginError> {
        let mut pieces = Vec::new();
        while let BodyPart::Data(piece) = stream.next().await.ok_or(OriginError::BodyAborted)? {
            pieces.push(piece);
        }
        Ok(WholeBody { pieces, sha256 })
    }
}

/// Returns the last response. A body that is not in memory is sent only once.
pub(super) async fn send(origin: &Arc<dyn Origin>, mut request: OriginRequest) -> OriginResult {
    let body = match &mut request.body {
        RequestBody::Empty => None,
        RequestBody::Stream(stream) => match stream.framing {
            BodyFraming::Plain { payload_sha256: PayloadHash::Sha256(sha256) } => {
                Some(WholeBody::collect(stream, sha256).await?)
            }
            _ => return Arc::clone(origin).handle(request).await,
        },
    };
    let mut pauses = rules::RETRY_PAUSES.into_iter();
    loop {
        let attempt =
            request.copy_with_body(body.clone().map_or(RequestBody::Empty, WholeBody::stream));
        let mut result = Arc::clone(origin).handle(attempt).await;
        if let Ok(response) = &mut result {
            response.read_error_code().await;
        }
        let (Some(least), Some(pause)) = (least_pause(&request, &result), pauses.next()) else {
            return result;
        };
        drop(result);
        tokio::time::sleep(pause.max(least)).await;
    }
}

/// `None` if the result is final.
fn least_pause(request: &OriginRequest, result: &OriginResult) -> Option<Duration> {
    let is_part =
        request.method == Method::PUT && query::find(&request.query_raw, "uploadId").is_some();
    let may_repeat = match result {
        Ok(response) if response.is_throttled() => {
            return Some(rules::throttling_pause(&response.headers));
        }
        // The response to a HEAD has no error code.
        Ok(response) if request.method == Method::HEAD => response.status == 503,
        // S3 reports a stalled upload with 400.
        Ok(response) => {
            is_part && matches!(response.status, 400 | 408 | 500..) && !response.is_denied()
        }
        Err(OriginError::Busy) => true,
        Err(OriginError::Credentials { .. }) => false,
        Err(_) => is_part,
    };
    may_repeat.then_some(Duration::ZERO)
}
