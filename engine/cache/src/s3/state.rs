//! What the S3 listener keeps on each shard.
//! Other protocols on the shards have their own state.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use nilas_net::sigv4::Verifier;
use nilas_service::settings::ClientLimits;

use super::client::Links;
use super::drain::Drain;
use super::sampler::Sampler;
use super::tls::ShardTls;
use crate::telemetry::audit::AuditLog;
use crate::telemetry::heat_sample::HeatSamples;
use crate::telemetry::trace::Tracer;

/// The S3 listener's part of a shard.
pub struct S3State {
    /// Records refused and administrative requests.
    pub audit: AuditLog,
    /// Records reads for a trace.
    pub tracer: Tracer,
    /// Records reads for the heat ledger.
    pub samples: HeatSamples,
    /// Picks requests for the access log, traces and the dashboard.
    pub sampler: Sampler,
    /// Checks signatures.
    pub verifier: RefCell<Verifier>,
    /// Requests begun, for request IDs.
    pub requests_begun: Cell<u64>,
    /// The number of open connections.
    pub connections: Cell<usize>,
    /// The connections themselves.
    pub links: RefCell<Links>,
    /// What they share, if the listener uses TLS.
    pub tls: Option<Rc<ShardTls>>,
    /// The limits on connections; a reload replaces them.
    pub limits: Cell<ClientLimits>,
    /// The stage of its shutdown.
    pub drain: Drain,
}
