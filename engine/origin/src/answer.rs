//! An origin's response: a head, then a body that streams in bounded parts. A truncated body always
//! ends in an error, whatever its length. Dropping a body cancels its source.

mod error_code;
mod pulled;
mod tally;

pub(super) use error_code::is_throttling_code;
pub use error_code::is_token_error;
pub(crate) use pulled::{Demand, Supply};

use std::collections::VecDeque;

use bytes::Bytes;
use http::HeaderMap;
use tokio::sync::mpsc;

use self::pulled::Pulled;
use super::OriginError;
use super::meter::BodyMeter;
use super::scheduler::Place;

/// The most parts of a response body that are queued for its reader.
pub(crate) const BODY_PARTS_MAX: usize = 4;
/// The maximum size of one part.
pub const BODY_PART_BYTES_MAX: usize = 256 * 1024;

/// A response from an origin.
#[derive(Debug)]
pub struct OriginAnswer {
    pub status: u16,
    /// The end-to-end headers as received, including `content-length`.
    pub headers: HeaderMap,
    pub body: AnswerBody,
    /// The announced length of the body in bytes. For a HEAD, the length that a GET would return.
    pub length: Option<u64>,
}

impl OriginAnswer {
    pub fn empty(status: u16, headers: HeaderMap) -> OriginAnswer {
        OriginAnswer { status, headers, body: AnswerBody::empty(), length: Some(0) }
    }
}

/// A streaming response body.
#[derive(Debug)]
pub struct AnswerBody {
    source: Source,
    /// Parts that were read ahead to find `error_code`, or put back. They precede the rest of
    /// `source`.
    peeked: VecDeque<ResponsePart>,
    error_code: Option<Box<str>>,
    place: Option<Place>,
    meter: Option<Box<dyn BodyMeter>>,
}

#[derive(Debug)]
enum Source {
    Ended,
    Whole(Bytes),
    Parts(mpsc::Receiver<ResponsePart>),
    Pulled(Box<Pulled>),
}

impl Source {
    /// Cancel safe.
    async fn next(&mut self) -> ResponsePart {
        match self {
            Source::Ended => ResponsePart::End,
            Source::Whole(bytes) => {
                ResponsePart::Data(bytes.split_to(bytes.len().min(BODY_PART_BYTES_MAX)))
            }
            Source::Parts(parts) => parts.recv().await.unwrap_or_else(ResponsePart::abandoned),
            Source::Pulled(pulled) => pulled.next().await,
        }
    }
}

#[derive(Debug)]
enum ResponsePart {
    Data(Bytes),
    /// Bytes that the meter has already counted: see [`AnswerBody::put_back`].
    PutBack(Bytes),
    Failed(OriginError),
    End,
}

impl ResponsePart {
    fn abandoned() -> ResponsePart {
        ResponsePart::Failed(OriginError::broken("the response body was abandoned before its end"))
    }
}

impl AnswerBody {
    pub fn empty() -> AnswerBody {
        AnswerBody::of(Source::Ended)
    }

    /// A body that is already in memory.
    pub fn whole(bytes: Bytes) -> AnswerBody {
        AnswerBody::of(if bytes.is_empty() { Source::Ended } else { Source::Whole(bytes) })
    }

    /// A streaming body and its sender.
    pub fn channel() -> (AnswerSender, AnswerBody) {
        let (parts, receiver) = mpsc::channel(BODY_PARTS_MAX);
        (AnswerSender { parts }, AnswerBody::of(Source::Parts(receiver)))
    }

    fn of(source: Source) -> AnswerBody {
        AnswerBody { source, peeked: VecDeque::new(), error_code: None, place: None, meter: None }
    }

    /// The next bytes, which are never empty, or `None` at the end. An error also ends the body.
    /// This method works on any executor and is cancel safe.
    pub async fn next(&mut self) -> Option<Result<Bytes, OriginError>> {
        let part = match self.peeked.pop_front() {
            Some(part) => part,
            None => self.source.next().await,
        };
        self.step(part)
    }

    /// Puts back a suffix of the bytes that [`AnswerBody::next`] has just returned, so that the
    /// next call returns it again.
    pub fn put_back(&mut self, bytes: Bytes) {
        if !bytes.is_empty() {
            self.peeked.push_front(ResponsePart::PutBack(bytes));
        }
    }

    fn step(&mut self, part: ResponsePart) -> Option<Result<Bytes, OriginError>> {
        match part {
            ResponsePart::Data(bytes) if !bytes.is_empty() => {
                self.meter.iter_mut().for_each(|meter| meter.passed(bytes.len()));
                Some(Ok(bytes))
            }
            ResponsePart::PutBack(bytes) => Some(Ok(bytes)),
            ResponsePart::Data(_) | ResponsePart::End => {
                self.end();
                None
            }
            ResponsePart::Failed(error) => {
                self.meter.iter_mut().for_each(|meter| meter.failed());
                self.end();
                Some(Err(error))
            }
        }
    }

    fn end(&mut self) {
        *self = AnswerBody::empty();
    }

    /// Reads the whole body into memory. Fails if it is longer than `bytes_max`.
    pub async fn collect(mut self, bytes_max: usize) -> Result<Vec<u8>, OriginError> {
        let mut all = Vec::new();
        while let Some(part) = self.next().await {
            let part = part?;
            if all.len() + part.len() > bytes_max {
                return Err(OriginError::broken(format!(
                    "the response is longer than {bytes_max} bytes"
                )));
            }
            all.extend_from_slice(&part);
        }
        Ok(all)
    }

    /// Holds the request's place in the scheduler until the body ends.
    pub(super) fn hold(&mut self, place: Place) {
        if !matches!(self.source, Source::Ended) {
            self.place = Some(place);
        }
    }

    /// Counts the bytes that are read. The meter is dropped when the body ends.
    pub(super) fn meter(&mut self, meter: Box<dyn BodyMeter>) {
        if !matches!(self.source, Source::Ended) {
            self.meter = Some(meter);
        }
    }
}

/// The sending half of an [`AnswerBody`]. If it is dropped before [`AnswerSender::end`], the reader
/// gets an error.
#[derive(Debug)]
pub struct AnswerSender {
    parts: mpsc::Sender<ResponsePart>,
}

/// The reader has dropped the body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReceiverGone;

/// Reserved capacity in the queue of an [`AnswerSender`].
#[derive(Debug)]
pub struct AnswerRoom<'a>(mpsc::PermitIterator<'a, ResponsePart>);

impl AnswerRoom<'_> {
    /// The number of parts that are reserved.
    pub fn parts(&self) -> u64 {
        self.0.len() as u64
    }

    /// Sends `parts`, which must fit the reserved capacity.
    pub fn fill(self, parts: Vec<Bytes>) {
        assert!(parts.len() <= self.0.len(), "no more than there is room for");
        for (permit, part) in self.0.zip(parts) {
            debug_assert!(part.len() <= BODY_PART_BYTES_MAX, "a part is bounded");
            permit.send(ResponsePart::Data(part));
        }
    }
}

impl AnswerSender {
    /// Waits until the queue has capacity for `parts` parts, and reserves it.
    ///
    /// # Panics
    /// If `parts` exceeds [`BODY_PARTS_MAX`].
    pub async fn room(&self, parts: usize) -> Result<AnswerRoom<'_>, ReceiverGone> {
        assert!(parts <= BODY_PARTS_MAX, "{parts} parts would never have room");
        let room = self.parts.reserve_many(parts).await;
        room.map(AnswerRoom).map_err(|_| ReceiverGone)
    }

    /// Sends bytes in parts of at most [`BODY_PART_BYTES_MAX`], and waits while the queue is full.
    pub async fn send(&self, mut bytes: Bytes) -> Result<(), ReceiverGone> {
        while !bytes.is_empty() {
            let part = bytes.split_to(bytes.len().min(BODY_PART_BYTES_MAX));
            self.parts.send(ResponsePart::Data(part)).await.map_err(|_| ReceiverGone)?;
        }
        Ok(())
    }

    /// Marks the body as complete.
    pub async fn end(self) {
        // The send fails only if the reader has dropped the body.
        let _ = self.parts.send(ResponsePart::End).await;
    }

    /// Ends the body with an error.
    pub async fn fail(self, error: OriginError) {
        // The send fails only if the reader has dropped the body.
        let _ = self.parts.send(ResponsePart::Failed(error)).await;
    }

    /// Completes when the reader has dropped the body.
    pub async fn closed(&self) {
        self.parts.closed().await;
    }
}
