//! Requests to the origin. A [`Source`] takes a request for an object's bytes or metadata. It returns either a verified
//! version, range and body, or the origin's response as it is. Peers are tried before this, in `cluster`.
//!
//! `origin` implements timeouts, retries and hedging. `health` holds the circuit breakers and retry budgets.

mod backoff;
mod breaker;
mod bucket;
mod budget;
mod health;
mod objects;
mod origin;
mod origins;
mod overlay;
mod percentile;
mod prefix;
mod request;

pub(crate) use breaker::{Breaker, Verdict};
pub use health::OriginHealth;
pub(crate) use origin::is_failure;
pub use origin::{OriginPatience, OriginSource};
pub use origins::Origins;
pub use overlay::Overlay;
pub(crate) use request::CHECKSUM_MODE;
pub use request::object_request;

use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;

use nilas_base::ByteRange;
use nilas_net::range::SingleRange;
use nilas_origin::{AnswerBody, OriginAnswer, OriginError, Signer};

use crate::object::identity::ObjectName;
use crate::object::mapping::{Mapping, Subject};
use crate::owner::fill::schedule::ScheduledFills;
use crate::owner::fill::span::Gatherings;
use crate::shares::local::LocalShares;

/// A request for an object's bytes or metadata.
#[derive(Debug)]
pub(crate) struct Question<'a> {
    /// The object.
    pub subject: Subject<'a>,
    /// Signs the origin request.
    pub signer: &'a Signer,
    /// Whether only the head is wanted.
    pub facts_only: bool,
    /// Whether the node reads for itself, not for a client. Failures of such reads do not count against the circuit
    /// breakers.
    pub is_own: bool,
    /// `None` requests the whole object.
    pub range: Option<SingleRange>,
    pub condition: Condition<'a>,
}

/// The precondition of a request.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Condition<'a> {
    None,
    /// `If-None-Match` with this ETag.
    IfChanged(&'a str),
    /// `If-Match` with this ETag.
    IfSame(&'a str),
}

/// A source's response.
#[derive(Debug)]
pub(crate) enum Reply {
    /// The response head identifies a version and a range of it.
    Proven(Proven),
    /// The object still has the ETag of [`Condition::IfChanged`].
    Unchanged,
    /// An error response, or one whose head does not identify the version and range of its body.
    Other(OriginAnswer),
}

/// A response body with its verified version and range.
#[derive(Debug)]
pub(crate) struct Proven {
    pub mapping: Arc<Mapping>,
    /// The body's range in the object; empty if only the head was requested.
    pub range: ByteRange,
    pub body: AnswerBody,
    /// Whether other content may get the same version: the ETag is empty, and the modification time may be recent.
    pub is_ambiguous: bool,
}

/// The future that [`Source::ask`] returns.
pub(crate) type Asking<'a> = Pin<Box<dyn Future<Output = Result<Reply, OriginError>> + 'a>>;

/// A backend that serves cache misses.
pub(crate) trait Source {
    /// Sends a request. Returns an error only if there was no response.
    fn ask<'a>(&'a self, question: &'a Question<'a>) -> Asking<'a>;
}

/// A shard's access to the origin, with its state for prefetching, scheduled fills and shares.
pub(crate) struct Sources {
    origin: Rc<dyn Source>,
    pub(crate) prefetch: Option<crate::prefetch::Prefetch>,
    pub(crate) fills: ScheduledFills,
    pub(crate) gatherings: Gatherings,
    pub(crate) shares: LocalShares,
}

impl Sources {
    /// Creates the state without a prefetcher.
    pub(crate) fn of_origin(origin: Rc<Origins>) -> Sources {
        Sources {
            origin,
            prefetch: None,
            fills: ScheduledFills::default(),
            gatherings: Gatherings::default(),
            shares: LocalShares::default(),
        }
    }

    pub(crate) async fn ask(&self, question: &Question<'_>) -> Result<Reply, OriginError> {
        self.origin.ask(question).await
    }
}

impl std::fmt::Debug for Subject<'_> {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let ObjectName { bucket, key } = &**self.name;
        write!(formatter, "{bucket}/{key}")
    }
}

/// Whether a status says that the object does not exist.
pub(crate) fn is_missing(status: u16) -> bool {
    matches!(status, 404 | 410)
}
