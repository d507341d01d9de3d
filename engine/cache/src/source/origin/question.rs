//! Implements [`Source`] for the origin: builds the HTTP request, and verifies the response's version and range. The
//! parent module sends and retries the request.

use http::header::{CONTENT_LENGTH, HeaderName, HeaderValue, IF_MATCH, IF_NONE_MATCH, RANGE};
use http::{HeaderMap, Method};
use nilas_net::range::{RangeForm, Resolved, SingleRange};
use nilas_origin::{Class, OriginAnswer, OriginRequest, Ticket};

use super::OriginSource;
use crate::mutation::Mutation;
use crate::object::mapping::{Asked, Learned, content_range, learn};
use crate::source::{
    Asking, CHECKSUM_MODE, Condition, Proven, Question, Reply, Source, object_request,
};

impl Source for OriginSource {
    fn ask<'a>(&'a self, question: &'a Question<'a>) -> Asking<'a> {
        Box::pin(async move {
            if Ticket::current().class() != Class::Background {
                self.counters.charge_request();
            }
            let answer = self.ask_for(request_for(question), question.is_own).await?;
            if answer.status == 304 && matches!(question.condition, Condition::IfChanged(_)) {
                return Ok(Reply::Unchanged);
            }
            Ok(self.read(question, answer))
        })
    }
}

impl OriginSource {
    fn read(&self, question: &Question<'_>, mut answer: OriginAnswer) -> Reply {
        // A chunked 206 response has the length of its `Content-Range`.
        if answer.status == 206
            && let Some((range, _)) = content_range(&answer.headers)
        {
            answer.headers.entry(CONTENT_LENGTH).or_insert_with(|| range.len().into());
        }
        let asked = Asked { range: question.range.is_some(), head: question.facts_only };
        let subject = &question.subject;
        match learn(&self.geometry, subject, asked, answer.status, &answer.headers) {
            Ok(learned) if has_requested_range(question, &answer, &learned) => {
                Reply::Proven(Proven {
                    mapping: learned.mapping,
                    range: learned.body,
                    is_ambiguous: learned.is_ambiguous,
                    body: answer.body,
                })
            }
            Ok(_) | Err(_) => Reply::Other(answer),
        }
    }
}

/// Whether a 206 response has the requested range. If it names another, the node cannot tell whether the bytes or the
/// header are wrong. Only a fill accepts a range that ends early: it knows the object's length, and so can distinguish
/// that from a response that misstates the length.
fn has_requested_range(question: &Question<'_>, answer: &OriginAnswer, learned: &Learned) -> bool {
    let Some(range) = question.range else { return true };
    if answer.status != 206 {
        return true;
    }
    let Resolved::Slice(asked) = RangeForm::Single(range).resolve(learned.mapping.length) else {
        return false;
    };
    match question.condition {
        Condition::IfSame(_) => learned.body.start == asked.start && learned.body.end <= asked.end,
        Condition::None | Condition::IfChanged(_) => learned.body == asked,
    }
}

/// Builds the HTTP request. It always enables checksum mode, so that the resulting mapping can serve every later
/// reader.
fn request_for(question: &Question<'_>) -> OriginRequest {
    let mut headers = HeaderMap::new();
    headers.insert(CHECKSUM_MODE, HeaderValue::from_static("ENABLED"));
    let range = question.range.map(range_value);
    let (condition, etag) = match question.condition {
        Condition::None => (IF_MATCH, None),
        Condition::IfChanged(etag) => (IF_NONE_MATCH, Some(etag)),
        Condition::IfSame(etag) => (IF_MATCH, Some(etag)),
    };
    let etag = etag.filter(|_| condition != IF_MATCH || !Mutation::ResumeUnmatched.is_planted());
    put(&mut headers, RANGE, range.as_deref());
    put(&mut headers, condition, etag);
    let method = if question.facts_only { Method::HEAD } else { Method::GET };
    object_request(method, question.subject.name, question.signer.clone(), headers)
}

fn put(headers: &mut HeaderMap, name: HeaderName, value: Option<&str>) {
    if let Some(value) = value.and_then(|value| HeaderValue::from_str(value).ok()) {
        headers.insert(name, value);
    }
}

fn range_value(range: SingleRange) -> String {
    match range {
        SingleRange::FromTo { first, last } => format!("bytes={first}-{last}"),
        SingleRange::From { first } => format!("bytes={first}-"),
        SingleRange::Last { length } => format!("bytes=-{length}"),
    }
}
