//! Whether a write has happened, as far as the origin's answer says. An answer may begin before the
//! write is done (a completed upload, a copy, a list of deletes): only its end settles it, so its
//! last piece waits here until the homes have been told.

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
    /// The same, with another answer where there is one.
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

    /// What is known of the write.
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
            // Its last bytes were never sent.
            Outcome::Refused(_) => Stage::Settled,
        }
    }
}

fn stage_of(is_ambiguous: bool) -> Stage {
    if is_ambiguous { Stage::Unknown } else { Stage::Settled }
}

/// Whether only the end of an answer tells what became of the write.
fn is_settled_at_its_end(answer: &OriginAnswer, write: &Write<'_>) -> bool {
    !write.is_none() && matches!(answer.status, 200..=299) && answer.length != Some(0)
}

/// Tells the homes what has become of a write.
pub(super) async fn announce(shard: &Rc<Shard>, write: &Write<'_>, stage: Stage) {
    if stage == Stage::Unknown && !write.is_none() {
        shard.counters.failure(Failure::WriteUnknown);
    }
    if Mutation::NoBumpAfterRelay.is_planted() {
        return;
    }
    invalidate::end(shard, write, stage).await;
}

/// Tells what has become of a write, and hands what it has brought to its key's home, where that is
/// still to be believed: `aside` was kept since the home's moment that comes with it.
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

/// An answer's body on its way to the client.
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
    /// The body of `answer`, whose end settles what became of the write.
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

    /// The next piece; the last one when the write is settled.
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

    /// Reads on without a client, so that the homes hear the end.
    pub(super) async fn settle(mut self) {
        while self.unsettled.is_some() {
            self.next().await;
        }
    }
}
