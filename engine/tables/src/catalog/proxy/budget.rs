//! The proxy's memory for bodies. A body holds its reservation until its last reference is dropped, whether that is
//! in the cache or on the way to a slow client. Nothing waits for memory, so nothing can deadlock on it.

use std::sync::Arc;

use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Why a body was not read.
#[derive(Debug, thiserror::Error)]
pub(super) enum BodyError {
    #[error("is longer than {0} bytes")]
    TooLong(usize),
    #[error("does not fit in the proxy's free memory; retry, or raise catalog.proxy_memory_bytes")]
    NoMemory,
    #[error("did not arrive completely")]
    Incomplete,
}

/// Has one semaphore permit per byte.
pub(super) struct Budget(Arc<Semaphore>);

struct Reserved {
    bytes: Vec<u8>,
    permit: OwnedSemaphorePermit,
}

impl AsRef<[u8]> for Reserved {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Budget {
    pub(super) fn new(bytes_max: usize) -> Budget {
        Budget(Arc::new(Semaphore::new(bytes_max)))
    }

    /// Reserves as bytes arrive: a declared length alone takes nothing from other callers.
    pub(super) async fn read(
        &self,
        mut body: Incoming,
        bytes_max: usize,
    ) -> Result<Bytes, BodyError> {
        let mut whole = Reserved { bytes: Vec::new(), permit: self.reserve(0)? };
        while let Some(frame) = body.frame().await {
            let data = frame.map_err(|_| BodyError::Incomplete)?.into_data().unwrap_or_default();
            if whole.bytes.len() + data.len() > bytes_max {
                return Err(BodyError::TooLong(bytes_max));
            }
            whole.permit.merge(self.reserve(data.len())?);
            whole.bytes.extend_from_slice(&data);
        }
        whole.bytes.shrink_to_fit();
        Ok(Bytes::from_owner(whole))
    }

    /// Accounts for a body that was built here.
    pub(super) fn adopt(&self, mut bytes: Vec<u8>) -> Result<Bytes, BodyError> {
        bytes.shrink_to_fit();
        Ok(Bytes::from_owner(Reserved { permit: self.reserve(bytes.len())?, bytes }))
    }

    fn reserve(&self, bytes: usize) -> Result<OwnedSemaphorePermit, BodyError> {
        let permits = u32::try_from(bytes).map_err(|_| BodyError::NoMemory)?;
        Arc::clone(&self.0).try_acquire_many_owned(permits).map_err(|_| BodyError::NoMemory)
    }
}
