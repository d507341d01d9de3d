//! Sends the requests of one fill: first to peers, then to the origin. Each requests a range of one version, at the
//! origin with `If-Match`. If the body is interrupted or the origin shortens the range, the next request resumes there.
//!
//! Bytes are cached only if the response head confirms their version and position. A 206 for another range than
//! requested is not cached, because its position cannot be trusted.

use std::rc::Rc;

use http::header::{CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_RANGE};
use nilas_base::{ByteRange, KIB};
use nilas_net::peer::{Fill, Operation, Response};
use nilas_net::range::SingleRange;
use nilas_origin::{AnswerBody, OriginAnswer};
use nilas_shards::store::FillPermit;

use super::FillError;
use super::pump::{pump, pump_part};
use super::span::Followers;
use crate::call::{BlockWant, Requester};
use crate::cluster::client::{self, span_of};
use crate::cluster::{Route, route};
use crate::metrics::OriginEvent;
use crate::mutation::Mutation;
use crate::object::mapping::{EMPTY_ETAG, Mapping, Subject, strong_etag, version_tag};
use crate::owner::disk::FillSource;
use crate::shard::Shard;
use crate::source::{Condition, Proven, Question, Reply};

/// An interrupted response with fewer bytes counts as no progress, so an origin that always fails early is not retried
/// forever.
const PROGRESS_BYTES_MIN: u64 = 4 * KIB;

/// Fetches the rest of the permit's run, and resumes interrupted responses as long as they make progress.
/// `tries_without_progress` counts the preceding attempts without progress.
pub(super) fn fetch(
    shard: &Rc<Shard>,
    want: &BlockWant,
    permit: &mut FillPermit,
    tries_without_progress: u32,
) -> impl Future<Output = Result<(), FillError>> {
    fetch_across(shard, want, permit, tries_without_progress, None)
}

/// Like [`fetch`], but the requests also cover the bytes of `next`.
pub(super) async fn fetch_across(
    shard: &Rc<Shard>,
    want: &BlockWant,
    permit: &mut FillPermit,
    mut tries_without_progress: u32,
    mut next: Option<Followers>,
) -> Result<(), FillError> {
    if shard.cluster.is_some() {
        Box::pin(fetch_from_peers(shard, want, permit, &mut next)).await;
        if permit.remaining().is_empty() {
            return Ok(());
        }
        if want.requester == Requester::Donee {
            return Err(FillError::Unproven);
        }
    }
    loop {
        let before = permit.remaining().start;
        let error = match fetch_once(shard, want, permit, &mut next).await {
            Err(FillError::BrokeOff(error)) => error,
            // The origin limits the length of a range, and has sent at least a byte.
            Ok(()) if !permit.remaining().is_empty() => {
                tries_without_progress = 0;
                continue;
            }
            ended => return ended,
        };
        let has_progressed = permit.remaining().start - before >= PROGRESS_BYTES_MIN;
        tries_without_progress = if has_progressed { 0 } else { tries_without_progress + 1 };
        tracing::debug!(%error, "an origin response was interrupted before the end of its body");
        let name = want.mapping.name.as_ref().as_ref();
        if !shard.origin.of(name.bucket).pause_before_resuming(name, tries_without_progress).await {
            return Err(FillError::BrokeOff(error));
        }
        shard.counters.origin_event(OriginEvent::Resume);
    }
}

/// Fetches from the owner node or the previous owners. After any failure, the caller requests the rest from the origin.
async fn fetch_from_peers(
    shard: &Rc<Shard>,
    want: &BlockWant,
    permit: &mut FillPermit,
    next: &mut Option<Followers>,
) {
    let mapping = &want.mapping;
    let name = mapping.name.as_ref().as_ref();
    let route = route(shard, name, want.requester);
    let (peers, is_cache_only) = match &route {
        Route::Owner(owner) => (std::slice::from_ref(owner), false),
        Route::Donors(donors) => (&donors[..], true),
    };
    for peer in peers {
        if permit.remaining().is_empty() {
            return;
        }
        let range = remaining_range(shard, want, permit, next.as_ref());
        let tag = version_tag(&mapping.etag, mapping.last_modified.as_deref()).into_owned();
        let fill = Fill { tag, length: mapping.length, span: span_of(range), is_cache_only };
        let subject = client::Subject { name, signer: &want.signer, is_own: want.is_own };
        let reply = client::request(shard, peer, subject, Operation::Fill(fill)).await;
        if let Some(client::Reply { response: Response::Bytes(sent), mut body }) = reply
            && sent.span == span_of(range)
            && pump(shard, want, permit, (&mut body, sent.into()), 0).await.is_ok()
        {
            finish(shard, (body, sent.into()), next.take()).await;
        }
    }
}

/// What the permit and the next fills still lack, as bytes of the object.
fn remaining_range(
    shard: &Shard,
    want: &BlockWant,
    permit: &FillPermit,
    next: Option<&Followers>,
) -> ByteRange {
    let block_start = u64::from(want.index) * shard.geometry.block_bytes;
    let rest = permit.remaining();
    ByteRange::new(
        block_start + rest.start,
        next.map_or(block_start + rest.end, |next| next.range.end),
    )
}

async fn fetch_once(
    shard: &Rc<Shard>,
    want: &BlockWant,
    permit: &mut FillPermit,
    next: &mut Option<Followers>,
) -> Result<(), FillError> {
    let range = remaining_range(shard, want, permit, next.as_ref());
    let mapping = &want.mapping;
    let question = Question {
        subject: Subject {
            name: &mapping.name,
            home_hash: mapping.home_hash,
            class: mapping.class,
            era: mapping.era,
        },
        signer: &want.signer,
        facts_only: false,
        is_own: want.is_own,
        range: Some(SingleRange::FromTo { first: range.start, last: range.end - 1 }),
        condition: Condition::IfSame(&mapping.etag),
    };
    let reply = shard.sources.ask(&question).await.map_err(FillError::Origin)?;
    let (mut body, brought) = verified_body(want, range, reply)?;
    if brought.contains(range) {
        let skipped_bytes = range.start - brought.start;
        pump(shard, want, permit, (&mut body, FillSource::Origin), skipped_bytes).await?;
        finish(shard, (body, FillSource::Origin), next.take()).await;
        return Ok(());
    }
    // The origin limits the length of a range. Bytes beyond this block are left to the next fill's own request.
    let part_bytes = brought.len().min(permit.remaining().len());
    pump_part(shard, want, permit, &mut body, part_bytes).await?;
    read_end(shard, body).await;
    Ok(())
}

/// Returns the body and its range in the object, if the reply has the right version and contains `range` or a prefix of
/// it.
fn verified_body(
    want: &BlockWant,
    range: ByteRange,
    reply: Reply,
) -> Result<(AnswerBody, ByteRange), FillError> {
    let Proven { mapping, range: brought, body, .. } = match reply {
        Reply::Proven(proven) => proven,
        Reply::Unchanged => return Err(FillError::Unproven),
        Reply::Other(answer) if is_whole_without_length(&want.mapping, range, &answer) => {
            return Ok((answer.body, range));
        }
        Reply::Other(answer) => {
            return Err(match answer.status {
                200 | 206 => FillError::Unproven,
                404 | 412 => FillError::VersionGone,
                status => FillError::Refused(status),
            });
        }
    };
    if mapping.version != want.mapping.version && !Mutation::ResumeUnmatched.is_planted() {
        return Err(FillError::VersionGone);
    }
    let begins_range = brought.start == range.start && !brought.is_empty();
    if !brought.contains(range) && !begins_range {
        return Err(FillError::Unproven);
    }
    Ok((body, brought))
}

/// Whether `range` is the whole object, and the response is that version in chunks, not encoded on the way.
fn is_whole_without_length(mapping: &Mapping, range: ByteRange, answer: &OriginAnswer) -> bool {
    let headers = &answer.headers;
    answer.status == 200
        && range.len() == mapping.length
        && &*mapping.etag != EMPTY_ETAG
        && strong_etag(headers) == Some(&*mapping.etag)
        && [CONTENT_LENGTH, CONTENT_RANGE, CONTENT_ENCODING]
            .iter()
            .all(|it| !headers.contains_key(it))
}

/// Passes a body that has completed its fill on to the next fills, if there are any.
async fn finish(shard: &Shard, (body, source): (AnswerBody, FillSource), next: Option<Followers>) {
    match next {
        Some(next) => next.continue_with(body, source),
        None => read_end(shard, body).await,
    }
}

/// Reads the end of a body, so that its connection can be used again.
async fn read_end(shard: &Shard, mut body: AnswerBody) {
    if let Some(Ok(_)) = shard.origin.next(&mut body).await {
        tracing::debug!("the origin sent more bytes than requested");
    }
}
