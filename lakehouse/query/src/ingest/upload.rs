//! Receives an upload into a temporary file and decompresses it, both within `query.upload_bytes`.
//! Nothing is parsed before the last byte has arrived, so an interrupted upload loads nothing.

use std::io::Read;

use bytes::Bytes;
use flate2::read::MultiGzDecoder;
use futures::TryStreamExt;
use futures::stream::BoxStream;
use sha2::{Digest, Sha256};
use tokio_util::sync::CancellationToken;

use super::invalid;
use super::options::Options;
use super::spool::{BUFFER_BYTES, Spool, SpoolWriter};
use crate::error::{ErrorKind, QueryError, Result};
use crate::service::Query;

/// A gzip file that has grown by this factor is refused at once if its trailer states too large a
/// size. Ordinary files never get there, and the last bytes of a truncated one state nothing.
const SUSPICIOUS_EXPANSION: u64 = 64;

/// A request's body.
pub(crate) struct Body {
    /// Its bytes.
    pub chunks: BoxStream<'static, Result<Bytes>>,
    /// Its announced length, if any.
    pub length: Option<u64>,
}

/// Stores the body. The digest is of the options and, if the request has an idempotency key, the bytes.
pub(crate) async fn receive(
    query: &Query,
    mut body: Body,
    options: &Options,
) -> Result<(Spool, [u8; 32])> {
    let bytes_max = query.service.config.upload_bytes;
    if body.length.is_some_and(|length| length > bytes_max) {
        return Err(too_large("the upload", bytes_max));
    }
    let mut writer = SpoolWriter::new(query.session().runtime_env())?;
    let mut digest = Sha256::new_with_prefix(&options.given);
    while let Some(bytes) = body.chunks.try_next().await? {
        if writer.length() + bytes.len() as u64 > bytes_max {
            return Err(too_large("the upload", bytes_max));
        }
        if query.options.idempotency_key.is_some() {
            digest.update(&bytes);
        }
        writer.write(&bytes)?;
    }
    let length = writer.length();
    // An HTTP/2 stream that is reset without an error code ends like a complete one.
    if body.length.is_some_and(|announced| announced != length) {
        return Err(invalid(format!(
            "the upload is truncated after {length} bytes; send it again"
        )));
    }
    Ok((writer.finish()?, digest.finalize().into()))
}

pub(crate) fn gunzip(source: &Spool, bytes_max: u64, stop: &Stop) -> Result<Spool> {
    let trailer = source.read(source.length.saturating_sub(4), 4)?;
    let stated_bytes = trailer.try_into().map_or(0, u32::from_le_bytes);
    let refused_after = match u64::from(stated_bytes) > bytes_max {
        true => bytes_max.min(source.length * SUSPICIOUS_EXPANSION),
        false => bytes_max,
    };
    let mut decoder = MultiGzDecoder::new(&*source.file);
    let mut plain = SpoolWriter::new(&source.runtime)?;
    let mut buffer = vec![0; BUFFER_BYTES as usize];
    loop {
        stop.check()?;
        let count = decoder.read(&mut buffer).map_err(|error| {
            invalid(format!("the gzip data is truncated or damaged ({error}); send the file again"))
        })?;
        if count == 0 {
            return plain.finish();
        }
        if plain.length() + count as u64 > refused_after {
            return Err(too_large("the decompressed file", bytes_max));
        }
        plain.write(&buffer[..count])?;
    }
}

/// Tells work on a blocking thread that its request has ended.
#[derive(Default)]
pub(crate) struct Stop(CancellationToken);

impl Stop {
    pub(crate) fn check(&self) -> Result<()> {
        if self.0.is_cancelled() {
            return Err(ErrorKind::Cancelled.error("the upload was cancelled"));
        }
        Ok(())
    }
}

/// Starts `work` on a blocking thread at once. Dropping the future makes its [`Stop::check`] fail.
pub(crate) fn blocking<T, W>(work: W) -> impl Future<Output = Result<T>> + Send
where
    T: Send + 'static,
    W: FnOnce(&Stop) -> Result<T> + Send + 'static,
{
    let stop = Stop::default();
    let guard = stop.0.clone().drop_guard();
    let account = crate::memory::Account::current();
    let task = tokio::task::spawn_blocking(move || account.enter(|| work(&stop)));
    async move {
        let _guard = guard;
        task.await.map_err(|error| {
            ErrorKind::Internal.error(format!("reading the file failed: {error}"))
        })?
    }
}

/// The error for something that exceeds `query.upload_bytes`.
pub(crate) fn too_large(what: &str, bytes_max: u64) -> QueryError {
    ErrorKind::LimitExceeded.error(format!(
        "{what} is larger than query.upload_bytes ({bytes_max} bytes); split the file, raise the \
         setting, or load it with Trino or Spark (see nilas connect)"
    ))
}
