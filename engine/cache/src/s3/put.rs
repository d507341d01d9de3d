//! Streams a request body to the origin, reading it only as fast as the origin accepts it. The last piece is held back
//! until every check has passed, so a failed check leaves the origin's object unchanged.
//!
//! `check` verifies signatures and checksums. `capture` collects the bytes that the cache will store.

mod capture;
mod check;
mod write_allocate;

pub(crate) use capture::{Capture, NewObject};
use std::collections::VecDeque;
use std::rc::Rc;
pub(crate) use write_allocate::WriteAllocateBuffer;
pub(crate) use write_allocate::allocate_completed;

use bytes::Bytes;
use nilas_net::head::BodyLength;
use nilas_net::sigv4::PayloadHash as Payload;
use nilas_net::{Code, S3Error};
use nilas_origin::{BodyFraming, BodyPart, BodySender, BodyStream, PayloadHash, RequestBody};

use crate::home::persist::NotDurable;
use crate::metrics::Failure;
use crate::s3::buffers::NoBuffers;
use crate::s3::client::Client;
use crate::s3::client::body::{Body, BodyError};
use crate::s3::request::Request;
use crate::shard::Shard;
use check::Check;

/// The body of the origin request, and the upload that feeds it unless it is empty.
pub(crate) type Prepared = (RequestBody, Option<Upload>);

/// `peek` examines its buffer again once that has grown by its length divided by this.
const RECHECK_DIVISOR: usize = 8;

/// A request body that is relayed to the origin.
pub(crate) struct Upload {
    body: Body,
    check: Check,
    origin: BodySender,
    /// The decoded length in bytes, if it is known in advance.
    length: Option<u64>,
    /// Pieces that were read but not yet sent.
    ahead: VecDeque<Bytes>,
}

/// Why a body was not sent completely.
#[derive(Debug)]
pub(crate) enum UploadError {
    /// The origin stopped accepting the body; its response says why.
    OriginStopped,
    /// The client's body did not arrive.
    Body(BodyError),
    /// A check failed.
    Check(S3Error),
    /// The wait for memory timed out.
    NoBuffers,
    /// The start of the write could not be journaled.
    NotDurable,
}

impl From<NoBuffers> for UploadError {
    fn from(_: NoBuffers) -> UploadError {
        UploadError::NoBuffers
    }
}

impl From<NotDurable> for UploadError {
    fn from(_: NotDurable) -> UploadError {
        UploadError::NotDurable
    }
}

impl UploadError {
    /// The failure metric for this error.
    pub(crate) fn failure(&self) -> Failure {
        match self {
            UploadError::OriginStopped => Failure::OriginBroken,
            UploadError::Body(BodyError::Gone | BodyError::Ended) => Failure::ClientGone,
            UploadError::Body(BodyError::Slow) => Failure::ClientTimeout,
            UploadError::Body(BodyError::Chunks(_)) => Failure::Malformed,
            UploadError::Check(_) => Failure::BodyCheck,
            UploadError::NoBuffers => Failure::Overloaded,
            UploadError::NotDurable => Failure::Internal,
        }
    }

    /// The error to send to the client; `None` if the client has disconnected or the origin's response applies.
    pub(crate) fn answer(self) -> Option<S3Error> {
        match self {
            UploadError::OriginStopped | UploadError::Body(BodyError::Gone) => None,
            UploadError::Body(BodyError::Ended) => Some(S3Error::new(Code::IncompleteBody)),
            UploadError::Body(BodyError::Slow) => Some(S3Error::new(Code::RequestTimeout)),
            UploadError::Body(BodyError::Chunks(error)) => Some(error.into()),
            UploadError::Check(error) => Some(error),
            UploadError::NoBuffers => Some(S3Error::new(Code::SlowDown)),
            UploadError::NotDurable => {
                let message = NotDurable.to_string();
                Some(S3Error::because(Code::ServiceUnavailable, message))
            }
        }
    }
}

/// Sets up the checks and the channel for a request's body.
pub(crate) fn prepare(request: &Request<'_>) -> Result<Prepared, S3Error> {
    let head = request.head;
    if matches!(head.body(), BodyLength::None | BodyLength::Bytes(0))
        && !request.sender.payload.is_streaming()
    {
        Check::new(request)?.end()?;
        return Ok((RequestBody::Empty, None));
    }
    let check = Check::new(request)?;
    let length = check.decoded_length().or(head.content_length());
    let framing = framing(request);
    let (origin, stream) = BodyStream::channel(length, framing);
    let upload = Upload { body: Body::of(head), check, origin, length, ahead: VecDeque::new() };
    Ok((RequestBody::Stream(stream), Some(upload)))
}

fn framing(request: &Request<'_>) -> BodyFraming {
    let trailer_names = || {
        let announced = request.head.headers_named("x-amz-trailer");
        announced
            .flat_map(nilas_net::hop::tokens)
            .map(|name| String::from_utf8_lossy(name).to_ascii_lowercase())
            .collect()
    };
    match request.sender.payload {
        Payload::Unsigned => BodyFraming::Plain { payload_sha256: PayloadHash::Unsigned },
        Payload::Sha256(digest) => {
            BodyFraming::Plain { payload_sha256: PayloadHash::Sha256(digest) }
        }
        Payload::StreamingSigned { .. } => {
            BodyFraming::AwsChunked { signed: true, trailer_names: trailer_names() }
        }
        Payload::StreamingUnsignedTrailer => {
            BodyFraming::AwsChunked { signed: false, trailer_names: trailer_names() }
        }
    }
}

impl Upload {
    /// Returns a handle that keeps the origin request from being aborted if the upload is dropped before its end.
    pub(crate) fn keep_open(&self) -> BodySender {
        self.origin.clone()
    }

    /// The decoded length in bytes, if it is known in advance.
    pub(crate) fn length(&self) -> Option<u64> {
        self.length
    }

    /// Reads and returns the whole body before any of it is sent; `None` if it is longer than `bytes_max`. In both
    /// cases, `send` must still send it and finish the checks.
    pub(crate) async fn read_ahead(
        &mut self,
        shard: &Shard,
        client: &mut Client,
        bytes_max: usize,
    ) -> Result<Option<Bytes>, UploadError> {
        let seen = self.peek(shard, client, bytes_max, |_| Ok(false)).await?;
        Ok((seen.len() <= bytes_max).then_some(seen))
    }

    /// Reads until `is_enough` accepts the bytes so far, they exceed `bytes_max`, or the body ends. Returns those
    /// bytes, which stay queued for sending. However small the pieces are, the bytes are stored in one buffer and
    /// examined only a logarithmic number of times.
    pub(crate) async fn peek(
        &mut self,
        shard: &Shard,
        client: &mut Client,
        bytes_max: usize,
        mut is_enough: impl FnMut(&[u8]) -> Result<bool, S3Error>,
    ) -> Result<Bytes, UploadError> {
        let mut seen = Vec::new();
        let mut recheck_at = 1;
        loop {
            let pieces = match seen.len() <= bytes_max {
                true => self.next(shard, client).await?,
                false => None,
            };
            let is_all = pieces.is_none();
            pieces.into_iter().flatten().for_each(|piece| seen.extend_from_slice(&piece));
            if seen.len() >= recheck_at || is_all {
                recheck_at = seen.len() + seen.len() / RECHECK_DIVISOR + 1;
                if is_enough(&seen).map_err(UploadError::Check)? || is_all {
                    break;
                }
            }
        }
        let seen = Bytes::from(seen);
        self.ahead.push_back(seen.clone());
        Ok(seen)
    }

    /// Receives the next piece, and returns the object's bytes in it; `None` at the end.
    async fn next(
        &mut self,
        shard: &Shard,
        client: &mut Client,
    ) -> Result<Option<Vec<Bytes>>, UploadError> {
        let Some(piece) = self.body.next(client).await.map_err(UploadError::Body)? else {
            return Ok(None);
        };
        client.pay(piece.len() as u64);
        shard.counters.received(piece.len() as u64);
        self.check.pass(piece).map(Some).map_err(UploadError::Check)
    }

    /// Sends the whole body, and passes it to `capture`. The last piece is sent only after all checks have passed.
    pub(crate) async fn send(
        mut self,
        shard: &Rc<Shard>,
        client: &mut Client,
        capture: &mut Capture<'_>,
    ) -> Result<(), UploadError> {
        let mut held: Option<Bytes> = None;
        loop {
            while let Some(piece) = self.ahead.pop_front() {
                capture.keep(&piece);
                if let Some(earlier) = held.replace(piece) {
                    send_part(&self.origin, BodyPart::Data(earlier)).await?;
                }
            }
            match self.next(shard, client).await? {
                Some(pieces) => self.ahead.extend(pieces),
                None => break,
            }
        }
        let Upload { check, origin, .. } = self;
        let trailer = check.end().map_err(UploadError::Check)?;
        if let Some(last) = held {
            send_part(&origin, BodyPart::Data(last)).await?;
        }
        if !trailer.is_empty() {
            send_part(&origin, BodyPart::Trailer(trailer)).await?;
        }
        send_part(&origin, BodyPart::End).await
    }
}

async fn send_part(origin: &BodySender, part: BodyPart) -> Result<(), UploadError> {
    origin.send(part).await.map_err(|_| UploadError::OriginStopped)
}
