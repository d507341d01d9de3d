//! Determines a write's outcome from the origin's response, and reports it to the keys' homes.
//!
//! A response may begin before the write is done, as for CompleteMultipartUpload, CopyObject and DeleteObjects. Only
//! the end of the body then settles the write, so the last piece is held back until the homes have been notified.

use std::rc::Rc;

use bytes::Bytes;
use nilas_origin::{
    AmbiguityScan, AnswerBody, OriginAnswer, OriginError, OriginResult, Signer, is_ambiguous,
};

use super::Outcome;
use crate::call::Stage;
use crate::home::invalidate::{self, Touched, Write};
use crate::home::written;
use crate::metrics::{Failure, WriteAllocation};
use crate::mutation::Mutation;
use crate::object::epoch::Moment;
use crate::s3::put::{NewObject, WriteAllocateBuffer};
use crate::shard::Shard;

impl Outcome {
    /// Applies `map` to the origin's response, if it followed the whole request.
    pub(super) async fn map_answer<F: Future<Output = OriginResult>>(
        self,
        map: impl FnOnce(OriginAnswer) -> F,
    ) -> Outcome {
        match self {
            Outcome::Answered(Ok(answer)) => Outcome::Answered(map(answer).await),
            other => other,
        }
    }

    /// The origin's response, if it has received the whole request.
    pub(super) fn response(&self) -> Option<&OriginAnswer> {
        match self {
            Outcome::Answered(Ok(answer)) => Some(answer),
            _ => None,
        }
    }

    /// The write's stage, as far as the response head shows it.
    pub(super) fn stage(&self, write: &Write<'_>) -> Stage {
        match self {
            Outcome::Answered(Ok(answer)) | Outcome::AnsweredEarly(Ok(answer), _)
                if is_settled_at_its_end(answer, write) =>
            {
                Stage::GoesOn
            }
            Outcome::Answered(result) | Outcome::AnsweredEarly(result, _) => {
                stage_of(is_ambiguous(result))
            }
            // The body's last bytes were never sent, so the write cannot have happened.
            Outcome::Refused(_) => Stage::Settled,
        }
    }
}

fn stage_of(is_ambiguous: bool) -> Stage {
    if is_ambiguous { Stage::Unknown } else { Stage::Settled }
}

/// Whether the write's outcome is known only at the end of the response body.
fn is_settled_at_its_end(answer: &OriginAnswer, write: &Write<'_>) -> bool {
    !write.is_none() && matches!(answer.status, 200..=299) && answer.length != Some(0)
}

/// Reports a write's stage to the homes of its keys.
pub(super) async fn announce(shard: &Rc<Shard>, write: &Write<'_>, stage: Stage) {
    if stage == Stage::Unknown && !write.is_none() {
        shard.counters.failure(Failure::WriteUnknown);
    }
    if Mutation::NoBumpAfterRelay.is_planted() {
        return;
    }
    invalidate::end(shard, write, stage).await;
}

/// Reports a write's stage, and passes its buffered bytes to the key's home. The `Moment` is the home's state when the
/// write began, from which the home decides whether the bytes are still current.
pub(super) async fn settle(
    shard: &Rc<Shard>,
    write: &Write<'_>,
    outcome: &Outcome,
    (aside, signer): (Option<(WriteAllocateBuffer, Moment)>, &Signer),
) {
    let Some((aside, began)) = aside else {
        return announce(shard, write, outcome.stage(write)).await;
    };
    let brought = outcome.response().and_then(|answer| aside.brought(answer));
    match (&write.touched, brought) {
        (Touched::Key(name), Some(brought)) if !Mutation::NoBumpAfterRelay.is_planted() => {
            let told = (write.id, outcome.stage(write));
            written::settle(shard, *name, told, (brought, began), signer).await;
        }
        _ => {
            shard.counters.write_allocation(WriteAllocation::Refused);
            announce(shard, write, outcome.stage(write)).await;
        }
    }
}

/// A response body that is being forwarded to the client.
pub(super) struct Passing<'a> {
    shard: &'a Rc<Shard>,
    body: AnswerBody,
    /// The write that the body's end settles.
    unsettled: Option<&'a Write<'a>>,
    /// What the write creates, if it completes a staged upload.
    object: Option<Box<NewObject<'a>>>,
    held: Option<Bytes>,
    codes: AmbiguityScan,
}

impl<'a> Passing<'a> {
    /// Takes the body out of the response.
    pub(super) fn new(
        shard: &'a Rc<Shard>,
        answer: &mut OriginAnswer,
        write: &'a Write<'a>,
        object: Option<Box<NewObject<'a>>>,
    ) -> Passing<'a> {
        let body = std::mem::replace(&mut answer.body, AnswerBody::empty());
        let unsettled = is_settled_at_its_end(answer, write).then_some(write);
        Passing { shard, body, unsettled, object, held: None, codes: AmbiguityScan::default() }
    }

    /// Returns the next piece. The last piece is returned only after the write is settled.
    pub(super) async fn next(&mut self) -> Option<Result<Bytes, OriginError>> {
        while let Some(write) = self.unsettled {
            match self.body.next().await {
                Some(Ok(piece)) => {
                    self.codes.pass(&piece);
                    if let Some(object) = &mut self.object {
                        object.keep_response(&piece);
                    }
                    if let Some(earlier) = self.held.replace(piece) {
                        return Some(Ok(earlier));
                    }
                }
                Some(Err(error)) => {
                    self.unsettled = None;
                    announce(self.shard, write, Stage::Unknown).await;
                    return Some(Err(error));
                }
                None => {
                    self.unsettled = None;
                    announce(self.shard, write, stage_of(self.codes.is_ambiguous())).await;
                    if let Some(object) = self.object.take() {
                        Box::pin(object.complete(self.shard)).await;
                    }
                    return self.held.take().map(Ok);
                }
            }
        }
        self.shard.origin.next(&mut self.body).await
    }

    /// Reads the rest of the body, even if the client has disconnected, so that the write is settled.
    pub(super) async fn settle(mut self) {
        while self.unsettled.is_some() {
            self.next().await;
        }
    }
}
