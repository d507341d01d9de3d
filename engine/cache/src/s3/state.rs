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
use crate::object::mapping::PartTable;
use crate::telemetry::audit::AuditLog;
use crate::telemetry::heat_sample::HeatSamples;
use crate::telemetry::trace::Tracer;

/// The S3 listener's part of a shard.
pub struct S3State {
    /// Records refused and administrative requests.
    pub(crate) audit: AuditLog,
    /// Records reads for a trace.
    pub(crate) tracer: Tracer,
    /// Records reads for the heat ledger.
    pub(crate) samples: HeatSamples,
    /// Picks requests for the access log, traces and the dashboard.
    pub(crate) sampler: Sampler,
    /// Checks signatures.
    pub(crate) verifier: RefCell<Verifier>,
    /// Requests begun, for request IDs.
    pub(crate) requests_begun: Cell<u64>,
    /// The number of open connections.
    pub connections: Cell<usize>,
    /// The open connections.
    pub(crate) links: RefCell<Links>,
    /// Cloned by each connection whose receive buffer is larger than usual.
    pub(super) long_heads: Rc<()>,
    /// Whether the task that closes stalled sends is running.
    pub(super) seeks_relief: Cell<bool>,
    /// The shard's TLS state, if the listener uses TLS.
    pub(crate) tls: Option<Rc<ShardTls>>,
    /// The limits on connections; a reload replaces them.
    pub limits: Cell<ClientLimits>,
    /// The shard's shutdown state.
    pub(crate) drain: Drain,
    /// The parts of objects that the origin has reported to this shard.
    pub(crate) parts: RefCell<PartTable>,
}

impl S3State {
    pub fn new(
        audit: AuditLog,
        tracer: Tracer,
        samples: HeatSamples,
        sampler: Sampler,
        tls: Option<Rc<ShardTls>>,
        limits: ClientLimits,
    ) -> S3State {
        S3State {
            audit,
            tracer,
            samples,
            sampler,
            verifier: RefCell::default(),
            requests_begun: Cell::new(0),
            connections: Cell::new(0),
            links: RefCell::default(),
            long_heads: Rc::default(),
            seeks_relief: Cell::new(false),
            tls,
            limits: Cell::new(limits),
            drain: Drain::default(),
            parts: RefCell::default(),
        }
    }
}
