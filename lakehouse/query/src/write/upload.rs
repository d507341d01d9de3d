//! The multipart upload of a file that is still being encoded.
//! One row group's parts are sent in the background while the next row group is encoded.

use std::mem;

use bytes::Bytes;
use datafusion::execution::memory_pool::MemoryReservation;
use futures::{StreamExt, TryStreamExt, stream};
use object_store::MultipartUpload;
use tokio::task::{JoinError, JoinSet};

use crate::error::{ErrorKind, QueryError, Result};

/// The least that S3 accepts. Some stores also require all parts but the last to be equal.
pub(crate) const PART_BYTES: usize = 5 << 20;
/// One connection to S3 carries about 80 MB/s.
const PARTS_IN_FLIGHT_MAX: usize = 4;

/// An upload that is aborted if it is dropped before it is complete.
pub(crate) struct Upload {
    /// None once it is complete.
    unfinished: Option<Box<dyn MultipartUpload>>,
    sending: JoinSet<object_store::Result<()>>,
}

impl Upload {
    /// Takes over an upload without parts.
    pub(crate) fn new(upload: Box<dyn MultipartUpload>) -> Self {
        Self { unfinished: Some(upload), sending: JoinSet::new() }
    }

    /// Starts to send `output` as far as it fills whole parts, and leaves the rest.
    /// `memory` is released when they have been sent.
    pub(crate) fn start_parts(&mut self, output: &mut Vec<u8>, memory: MemoryReservation) {
        let rest = output.split_off(output.len() / PART_BYTES * PART_BYTES);
        self.start(mem::replace(output, rest).into(), memory);
    }

    /// Waits for the parts that have been started.
    pub(crate) async fn wait(&mut self) -> Result<()> {
        while let Some(sent) = self.sending.join_next().await {
            sent.map_err(upload_failed)??;
        }
        Ok(())
    }

    /// Sends the end of the file.
    pub(crate) async fn complete(mut self, rest: Vec<u8>, memory: MemoryReservation) -> Result<()> {
        self.start(rest.into(), memory);
        self.wait().await?;
        if let Some(upload) = &mut self.unfinished {
            upload.complete().await?;
        }
        self.unfinished = None;
        Ok(())
    }

    fn start(&mut self, bytes: Bytes, memory: MemoryReservation) {
        let Some(upload) = &mut self.unfinished else { return };
        // A part gets its number here, and is sent when it is polled.
        let chunks = bytes.chunks(PART_BYTES);
        let parts: Vec<_> =
            chunks.map(|part| upload.put_part(bytes.slice_ref(part).into())).collect();
        let sent = stream::iter(parts).buffer_unordered(PARTS_IN_FLIGHT_MAX).boxed();
        self.sending.spawn(async move {
            let _memory = memory;
            sent.try_collect::<()>().await
        });
    }
}

impl Drop for Upload {
    /// The store keeps the parts of an unfinished upload until it is aborted.
    fn drop(&mut self) {
        if let Some(mut upload) = self.unfinished.take()
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            let mut sending = mem::take(&mut self.sending);
            runtime.spawn(async move {
                sending.shutdown().await;
                if let Err(error) = upload.abort().await {
                    tracing::warn!("cannot abort the upload of an unfinished file: {error}");
                }
            });
        }
    }
}

/// The error for an upload whose task has panicked.
pub(crate) fn upload_failed(error: JoinError) -> QueryError {
    ErrorKind::Internal.error(format!("an upload failed: {error}"))
}
