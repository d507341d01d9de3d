//! Where a miss is answered from: the origin, after any peer (`cluster`). A source is asked
//! for an object's bytes or facts and answers with a version, a range and the bytes, all proven by
//! what it said, or with the words of the last one asked. How the origin is asked patiently, but not
//! too often, is `origin`; what it is judged by, `health`.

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
pub use origin::{OriginPatience, OriginSource, is_failure};
pub use origins::Origins;
pub use overlay::Overlay;
pub use request::{CHECKSUM_MODE, object_request};

use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;

use nilas_base::ByteRange;
use nilas_net::range::SingleRange;
use nilas_origin::{AnswerBody, OriginAnswer, OriginError, Signer};

use crate::object::identity::ObjectName;
use crate::object::mapping::{Mapping, Subject};
use crate::owner::fill::schedule::ScheduledFills;
use crate::shares::local::LocalShares;

/// What a source is asked.
#[derive(Debug)]
pub struct Question<'a> {
    /// About whom.
    pub subject: Subject<'a>,
    /// As whom the origin is asked.
    pub signer: &'a Signer,
    /// Whether only the head is wanted.
    pub facts_only: bool,
    /// Whether it is the node's own: that it fails is no reason to leave the origin alone.
    pub is_own: bool,
    /// Which bytes; all of them where there is none.
    pub range: Option<SingleRange>,
    /// Under which condition.
    pub condition: Condition<'a>,
}

/// When a source is to answer with bytes.
#[derive(Clone, Copy, Debug)]
pub enum Condition<'a> {
    /// Always.
    None,
    /// Unless the version still has this ETag.
    IfChanged(&'a str),
    /// Only if the version has this ETag.
    IfSame(&'a str),
}

/// What a source answers.
#[derive(Debug)]
pub enum Reply {
    /// A version and bytes of it.
    Proven(Proven),
    /// The version is the one that the question named.
    Unchanged,
    /// Anything else: an error, or a head that does not prove what follows it.
    Other(OriginAnswer),
}

/// Bytes of a version, with what proves both.
#[derive(Debug)]
pub struct Proven {
    /// The version.
    pub mapping: Arc<Mapping>,
    /// The bytes that follow; empty where only facts were asked for.
    pub range: ByteRange,
    /// Where they come from.
    pub body: AnswerBody,
    /// Whether other content may get the same version: the ETag is empty, and the modification time may be recent.
    pub is_ambiguous: bool,
}

/// What asking a source comes to.
pub type Asking<'a> = Pin<Box<dyn Future<Output = Result<Reply, OriginError>> + 'a>>;

/// A place that may hold what a miss misses.
pub trait Source {
    /// Asks it; an error where it gave no answer.
    fn ask<'a>(&'a self, question: &'a Question<'a>) -> Asking<'a>;
}

/// The system of record, whose response is final.
pub struct Sources {
    origin: Rc<dyn Source>,
    pub(crate) prefetch: Option<crate::prefetch::Prefetch>,
    pub(crate) fills: ScheduledFills,
    pub(crate) shares: LocalShares,
}

impl Sources {
    /// The origin alone.
    pub fn of_origin(origin: Rc<Origins>) -> Sources {
        Sources {
            origin,
            prefetch: None,
            fills: ScheduledFills::default(),
            shares: LocalShares::default(),
        }
    }

    /// Asks it.
    pub async fn ask(&self, question: &Question<'_>) -> Result<Reply, OriginError> {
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
pub fn is_missing(status: u16) -> bool {
    matches!(status, 404 | 410)
}
