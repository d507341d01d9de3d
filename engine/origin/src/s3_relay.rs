//! The client for S3 origins. It signs each request with the origin's credentials and otherwise
//! forwards it unchanged, and it passes the response back with as little parsing as possible.
//!
//! Bodies stream in both directions through bounded buffers. If a body fails, its connection is
//! closed, so that neither side can mistake it for a complete one. The same code runs on the
//! control runtime and, for reads, on a shard (see `shard`).

mod aws_host;
mod client;
mod connector;
mod dialer;
mod download;
mod endpoint;
mod environment;
mod exchange;
mod failure;
mod fetch;
mod head;
mod own_key;
mod pool;
mod probe;
mod proxy;
mod redirect;
mod region;
mod replay;
mod resolver;
mod sender;
mod shard;
#[cfg(test)]
mod tests;
mod trust;
mod upload;

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use nilas_base::Clock;
use sha2::{Digest, Sha256};
use tokio::sync::Semaphore;

pub(crate) use aws_host::partition_domain;
pub use aws_host::{AwsHost, DEFAULT_REGION, S3Variant};
pub(super) use client::PooledClient;
pub use connector::Connector;
pub use endpoint::Endpoint;
pub use environment::use_environment;
pub(super) use exchange::Timeouts;
pub use fetch::FetchError;
pub use probe::s3_error_cure;
pub use sender::{SendError, Sender};
pub(super) use shard::ShardPool;

use self::exchange::{ControlTransport, Transport};
use self::pool::Pool;
use self::region::Regions;
use super::credentials::Credentials;
use super::rules::Encryption;
use super::{
    Addressing, BoxFuture, Origin, OriginAnswer, OriginError, OriginRequest, OriginResult,
    OriginSettings, S3Settings, Signer, SigningKey, VendedKeys,
};

/// An S3 origin.
#[derive(Debug)]
pub struct S3Relay {
    regions: Regions,
    addressing: Addressing,
    encryption: Encryption,
    /// The memory budget for replayable request bodies. One permit is one byte.
    replay_memory: Arc<Semaphore>,
    credentials: Credentials,
    /// The monotonic time before which a rejected key is not logged again.
    next_key_warning: AtomicU64,
    vended: VendedKeys,
    /// The control runtime's connections.
    pool: Arc<Pool>,
    time_limits: Timeouts,
    clock: Clock,
}

impl S3Relay {
    /// Builds the client without connecting. The error says what is wrong with the settings.
    pub fn new(settings: &S3Settings, clock: Clock) -> Result<S3Relay, String> {
        let endpoint = Endpoint::parse(&settings.endpoint)?;
        let connector = Connector::new(settings.ca_bundle.as_deref())?;
        if endpoint.is_tls {
            // Loads the CAs now, which would otherwise block a shard.
            connector.trust();
        }
        let credentials = Credentials::new(
            &settings.credentials,
            &settings.region,
            connector.clone(),
            clock.clone(),
        );
        Ok(S3Relay {
            regions: Regions::new(endpoint, settings.region.clone()),
            addressing: settings.addressing,
            encryption: Encryption::default(),
            replay_memory: Arc::new(Semaphore::new(redirect::REPLAY_BYTES_MAX)),
            credentials,
            next_key_warning: AtomicU64::new(0),
            vended: VendedKeys::default(),
            pool: Arc::new(Pool::new(connector, clock.clone())),
            time_limits: Timeouts {
                write_first_byte: settings.write_timeout,
                ..Timeouts::default()
            },
            clock,
        })
    }

    /// Signs the node's own object reads with a vended key, if one covers the object.
    pub(crate) fn with_lent(self, vended: VendedKeys) -> S3Relay {
        S3Relay { vended, ..self }
    }

    /// Requests this server-side encryption for new objects.
    pub fn with_encryption(self, encryption: Encryption) -> S3Relay {
        S3Relay { encryption, ..self }
    }

    /// Replaces the timeouts.
    #[cfg(test)]
    pub(super) fn with_timeouts(self, time_limits: Timeouts) -> S3Relay {
        S3Relay { time_limits, ..self }
    }

    /// Sends a read without a body over a shard's connections.
    pub(super) async fn read_on(&self, pool: &ShardPool, request: OriginRequest) -> OriginResult {
        self.relay(pool, request).await
    }

    async fn relay(&self, via: &impl Transport, mut request: OriginRequest) -> OriginResult {
        if let Some(vended) = self.vended_key_for(&request) {
            return self.relay_with_vended_key(via, request, &vended).await;
        }
        let key = match &request.signer {
            Signer::Node => {
                return self.send_as_node(via, &mut request, self.own_key().await?).await;
            }
            Signer::Key(key) | Signer::Vended(key, _) => Some(Arc::clone(key)),
            Signer::Nobody | Signer::AsSent => None,
            Signer::WithTerms(_) => unreachable!("terms become headers when a request is built"),
        };
        self.send(via, &mut request, key.as_deref()).await
    }

    async fn own_key(&self) -> Result<Option<Arc<SigningKey>>, OriginError> {
        let failed = |cause| OriginError::Credentials { origin: self.describe(), cause };
        self.credentials.key().await.map_err(failed)
    }

    /// The vended key for a request, if the request is the node's own read of an object that a key
    /// covers.
    fn vended_key_for(&self, request: &OriginRequest) -> Option<Arc<SigningKey>> {
        let is_read = request.is_read();
        let key = request.key.as_deref().filter(|_| is_read && request.signer == Signer::Node)?;
        self.vended.of(&request.bucket, key, self.clock.wall())
    }

    /// Reads with a vended key, and retries with the node's own key if the origin denies access. An
    /// unusable key from a catalog therefore costs one request, but does not fail the read.
    async fn relay_with_vended_key(
        &self,
        via: &impl Transport,
        mut request: OriginRequest,
        vended: &Arc<SigningKey>,
    ) -> Result<OriginAnswer, OriginError> {
        let mut response = self.send(via, &mut request, Some(vended)).await?;
        response.read_error_code().await;
        if !response.is_denied() {
            return Ok(response);
        }
        // The node may have no credentials other than the vended ones.
        let Ok(own) = self.own_key().await else { return Ok(response) };
        drop(response);
        let mut response = self.send_as_node(via, &mut request, own).await?;
        response.read_error_code().await;
        if !response.is_denied() {
            self.vended.refused(vended);
        }
        Ok(response)
    }
}

impl Origin for S3Relay {
    fn handle(self: Arc<Self>, mut request: OriginRequest) -> BoxFuture<'static, OriginResult> {
        self.encryption.apply(&mut request);
        Box::pin(async move { self.relay(&ControlTransport, request).await })
    }

    fn s3_relay(&self, _: &OriginRequest) -> Option<&S3Relay> {
        Some(self)
    }

    fn checks_keys(&self, _: &str) -> bool {
        true
    }

    fn id(&self) -> [u8; 16] {
        let endpoint = &self.regions.configured.endpoint;
        let digest = Sha256::digest(format!("s3\n{endpoint}\n{:?}", self.addressing));
        digest[..16].try_into().expect("a SHA-256 has 32 bytes")
    }

    fn describe(&self) -> String {
        format!("S3 at {}", self.regions.configured.endpoint)
    }

    fn rotate_keys(&self, settings: &[&OriginSettings]) {
        if let [OriginSettings::S3(settings)] = settings {
            self.credentials.rotate(&settings.credentials);
        }
    }

    fn probe(
        self: Arc<Self>,
        bucket: Option<String>,
    ) -> BoxFuture<'static, Result<String, String>> {
        Box::pin(async move { probe::probe(&self, bucket.as_deref()).await })
    }
}
