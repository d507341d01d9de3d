//! The object store clients: `s3_relay`, `cloud` and `local_directory`, with the wrappers `observed` and `latency`.
//! A shard sends requests through its [`ShardPort`]. Reads from S3 run on the shard itself, and all else goes through
//! the [`OriginPort`] to the control runtime. Nothing here caches. Other users of a shard's sockets share [`tls_socket`].

mod ambiguity;
mod answer;
mod build;
mod cloud;
mod counters;
mod credentials;
mod error;
mod latency;
mod listing;
mod local_directory;
mod meter;
mod observed;
mod peer_signer;
mod port;
mod request;
mod router;
mod routes;
pub mod rules;
mod s3_api;
mod s3_relay;
mod scheduler;
mod settings;
mod signer;
mod terms;
#[cfg(test)]
mod test_request;
pub mod tls_socket;
mod vended;

pub use ambiguity::{AmbiguityScan, is_ambiguous};
pub(crate) use answer::BODY_PARTS_MAX;
pub use answer::{AnswerBody, AnswerSender, BODY_PART_BYTES_MAX, OriginAnswer, is_token_error};
pub use build::{OriginSetupError, build, build_one};
pub use counters::{
    LATENCY_BOUNDS_MICROS, OperationSnapshot, OriginCounters, OriginOperation, OriginSnapshot,
};
pub use credentials::{Credentials, ProfileAddress, fetch_own_key};
pub use error::OriginError;
pub(crate) use latency::Latency;
pub use listing::{ListEntry, ListPage};
pub use local_directory::LocalDirectory;
pub(crate) use observed::Observed;
pub use port::ShardPort;
pub use port::{
    ORIGIN_IN_FLIGHT_MAX, ORIGIN_QUEUE_MAX, OriginPort, OriginQueue, PortLimits, Replier,
};
pub use request::{
    BodyFraming, BodyPart, BodySender, BodyStream, OriginForm, OriginRequest, PayloadHash,
    RequestBody,
};
pub use routes::Routes;
pub use s3_api::described::{KEPT_HEADERS, METADATA_BYTES_MAX};
pub use s3_relay::{AwsHost, DEFAULT_REGION, S3Variant, SendError, Sender};
pub use s3_relay::{Connector, Endpoint, FetchError, use_environment};
pub use s3_relay::{S3Relay, s3_error_cure};
pub use scheduler::{Class, Feedback, Place, SchedulerMutation, Throttling, Ticket};
pub use settings::{
    Addressing, BucketGroup, CloudService, CloudSettings, CredentialSource, LocalDirectorySettings,
    OriginSettings, S3Settings,
};
pub use signer::{IdentityId, Signer, SigningKey};
pub use terms::SignerWithTerms;
pub use vended::{VendedKey, VendedKeys};

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

/// A boxed future that may move between threads.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// The result of a request to an origin.
pub type OriginResult = Result<OriginAnswer, OriginError>;

/// The store that holds the objects. The node's responses, including errors, must match the
/// origin's.
pub trait Origin: Send + Sync + 'static {
    /// Handles one request. The future completes with the response head, and the body streams
    /// afterwards. Dropping the future or the body cancels the request.
    fn handle(self: Arc<Self>, request: OriginRequest) -> BoxFuture<'static, OriginResult>;

    /// The first 16 bytes of the SHA-256 of what identifies the origin: kind, endpoint or path,
    /// never credentials.
    fn id(&self) -> [u8; 16];

    /// A short description for logs and error messages. It contains no secret.
    fn describe(&self) -> String;

    /// Whether requests for this bucket are authorised by their signer's key. If not, a [`Signer::Vended`] would act
    /// with the node's own rights, so the port refuses it.
    fn checks_keys(&self, _bucket: &str) -> bool {
        false
    }

    /// The S3 client to which [`Origin::handle`] would pass this request unchanged, if any. A shard then runs that
    /// client itself.
    fn s3_relay(&self, _request: &OriginRequest) -> Option<&S3Relay> {
        None
    }

    /// Applies the static S3 keys of reloaded settings. `settings` has one item for each origin
    /// that this one wraps.
    fn rotate_keys(&self, _settings: &[&OriginSettings]) {}

    /// The request, byte and latency counters, if this origin has them.
    fn counters(&self) -> Option<Arc<OriginCounters>> {
        None
    }

    /// Checks that the origin is reachable with these credentials, using `bucket` if one is given.
    /// The message says what was found, or how to fix the failure.
    fn probe(self: Arc<Self>, bucket: Option<String>)
    -> BoxFuture<'static, Result<String, String>>;
}

impl std::fmt::Debug for dyn Origin {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str(&self.describe())
    }
}
