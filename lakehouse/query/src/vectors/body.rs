//! Reads and authenticates a request. Its signature covers a digest of the body that no header states, so the
//! body is buffered before its sender is known. All such buffers share one limit.

use std::sync::Arc;

use axum::body::Body;
use futures::TryStreamExt;
use http::request::Parts;
use nilas_config::size_text;
use sha2::{Digest, Sha256};
use tokio::sync::{Semaphore, SemaphorePermit};

use super::invalid;
use crate::caller::Caller;
use crate::error::{ErrorKind, QueryError, Result};
use crate::service::Service;

/// AWS's limit for one request.
const BODY_BYTES_MAX: usize = 20 << 20;
/// The limit for all bodies in the process.
const BUFFERED_BYTES_MAX: usize = 128 << 20;
/// The start of each body is exempt, so large uploads cannot lock out queries. `dispatch` limits their number.
const EXEMPT_BYTES: usize = 128 << 10;

/// The memory for request bodies.
pub(crate) struct Bodies(Semaphore);

/// A body whose signature is valid.
pub(crate) struct SignedBody<'a> {
    pub bytes: Vec<u8>,
    _memory: Vec<SemaphorePermit<'a>>,
}

impl Bodies {
    pub(crate) fn new() -> Self {
        Self(Semaphore::new(BUFFERED_BYTES_MAX))
    }

    /// The sender of a request, and its body.
    pub(crate) async fn read(
        &self,
        service: &Service,
        request: &Parts,
        body: Body,
    ) -> Result<(Arc<Caller>, SignedBody<'_>)> {
        let arrival = service.clock.wall();
        service.keys.screen_vectors(request, arrival)?;
        let (mut bytes, mut memory, mut allowed) = (Vec::new(), Vec::new(), EXEMPT_BYTES);
        let mut chunks = body.into_data_stream();
        let broken = |error: axum::Error| {
            QueryError::find(&error).unwrap_or_else(|| invalid(error.to_string()))
        };
        while let Some(chunk) = chunks.try_next().await.map_err(broken)? {
            let length = bytes.len() + chunk.len();
            if length > BODY_BYTES_MAX {
                let limit = size_text(BODY_BYTES_MAX as u64);
                return Err(invalid(format!("the request exceeds {limit}; send fewer vectors")));
            }
            // Memory is taken as bytes arrive, because announcing a length costs a sender nothing.
            if length > allowed {
                let capacity = length.next_power_of_two().min(BODY_BYTES_MAX);
                memory.push(self.0.try_acquire_many((capacity - allowed) as u32).map_err(
                    |_| {
                        ErrorKind::QueueFull.error("too many large requests are in progress; retry")
                    },
                )?);
                bytes.reserve_exact(capacity - bytes.len());
                allowed = capacity;
            }
            bytes.extend_from_slice(&chunk);
        }
        let digest = Sha256::digest(&bytes).into();
        let caller = service.keys.authenticate_vectors(request, &digest, arrival)?;
        Ok((Arc::new(caller), SignedBody { bytes, _memory: memory }))
    }
}
