//! Receives an upload into a temporary file and decompresses it, both within `query.upload_bytes`.
//! Nothing is parsed before the last byte has arrived, so an interrupted upload loads nothing.

use std::fs::File;
use std::io::{self, Read, Seek, Write};
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use bytes::Bytes;
use flate2::read::MultiGzDecoder;
use futures::TryStreamExt;
use futures::stream::BoxStream;
use nilas_base::{KIB, MIB};
use sha2::{Digest, Sha256};
use tokio::io::{AsyncWriteExt, BufWriter};
use tokio_util::sync::CancellationToken;

use super::options::{Format, Options};
use super::{empty_file, invalid};
use crate::error::{ErrorKind, QueryError, Result};
use crate::service::Query;

/// Bytes that are read or written at a time.
pub const BUFFER_BYTES: u64 = MIB;
/// Bytes from which a file's format and encoding are recognised.
const START_BYTES: u64 = KIB;

/// The first bytes of files that are often uploaded by mistake, and what to do about them.
const FOREIGN: &[(&[u8], &str)] = &[
    (b"PK\x03\x04", "a ZIP archive or an Excel workbook; unpack it, or save the sheet as CSV"),
    (b"\xd0\xcf\x11\xe0", "an Excel workbook; save the sheet as CSV"),
    (b"\x28\xb5\x2f\xfd", "compressed with zstd; send it plain or gzipped"),
    (b"\xfd7zXZ\0", "compressed with xz; send it plain or gzipped"),
    (b"BZh91AY", "compressed with bzip2; send it plain or gzipped"),
    (b"\x1f\x8b", "gzipped twice; send it plain or gzipped once"),
    (b"\xff\xfe\0\0", "encoded as UTF-32; save it as UTF-8"),
    (b"\0\0\xfe\xff", "encoded as UTF-32; save it as UTF-8"),
];

/// A request's body.
pub struct Body {
    /// Its bytes.
    pub chunks: BoxStream<'static, Result<Bytes>>,
    /// Its announced length, if any.
    pub length: Option<u64>,
}

/// A complete temporary file, read by position from any thread.
#[derive(Clone)]
pub struct Spool {
    pub file: Arc<File>,
    pub length: u64,
    /// Where the content starts: after the byte order mark, if there is one.
    pub offset: u64,
}

impl Spool {
    pub fn new(file: File) -> Result<Self> {
        let length = file.metadata().map_err(disk_error)?.len();
        Ok(Self { file: Arc::new(file), length, offset: 0 })
    }

    /// Up to `bytes_max` bytes from `offset`.
    pub fn read(&self, offset: u64, bytes_max: u64) -> Result<Vec<u8>> {
        let mut bytes = vec![0; bytes_max.min(self.length.saturating_sub(offset)) as usize];
        self.file.read_exact_at(&mut bytes, offset).map_err(disk_error)?;
        Ok(bytes)
    }

    /// The first bytes of the content.
    pub fn start(&self) -> Result<Vec<u8>> {
        self.read(self.offset, START_BYTES)
    }
}

/// A received and decompressed file.
pub struct Upload {
    pub file: Spool,
    pub gzipped: bool,
    /// Of the options and, if the request has an idempotency key, the bytes as sent.
    pub digest: [u8; 32],
}

impl Upload {
    pub async fn receive(query: &Query, mut body: Body, options: &Options) -> Result<Self> {
        let bytes_max = query.service.config.upload_bytes;
        if body.length.is_some_and(|length| length > bytes_max) {
            return Err(too_large("the upload", bytes_max));
        }
        let file = tokio::fs::File::from_std(query.temporary_file()?);
        let mut writer = BufWriter::with_capacity(BUFFER_BYTES as usize, file);
        let mut digest = Sha256::new_with_prefix(&options.given);
        let mut length = 0;
        while let Some(bytes) = body.chunks.try_next().await? {
            length += bytes.len() as u64;
            if length > bytes_max {
                return Err(too_large("the upload", bytes_max));
            }
            if query.options.idempotency_key.is_some() {
                digest.update(&bytes);
            }
            writer.write_all(&bytes).await.map_err(disk_error)?;
        }
        // An HTTP/2 stream that is reset without an error code ends like a complete one.
        if body.length.is_some_and(|announced| announced != length) {
            return Err(invalid(format!(
                "the upload is truncated after {length} bytes; send it again"
            )));
        }
        writer.flush().await.map_err(disk_error)?;
        let mut file = Spool::new(writer.into_inner().into_std().await)?;

        let gzipped = file.start()?.starts_with(b"\x1f\x8b");
        if gzipped {
            let plain = query.temporary_file()?;
            file = blocking(move |stop| gunzip(&file, plain, bytes_max, stop)).await?;
        }
        if file.length == 0 {
            return Err(empty_file());
        }
        let start = file.start()?;
        if let Some((_, advice)) = FOREIGN.iter().find(|(magic, _)| start.starts_with(magic)) {
            return Err(invalid(format!("the file is {advice}")));
        }
        Ok(Self { file, gzipped, digest: digest.finalize().into() })
    }

    /// Whether to read the file as Parquet. Fails if it is one and `format` says otherwise.
    pub fn is_parquet(&self, format: Option<Format>) -> Result<bool> {
        let start = self.file.start()?;
        // The magic number is followed by a Thrift field header, which is not text.
        let is_parquet = matches!(start[..], [b'P', b'A', b'R', b'1', 0x15 | 0x26, ..]);
        match format {
            Some(Format::Parquet) => Ok(true),
            Some(_) if is_parquet => Err(invalid("the file is Parquet; pass format=parquet")),
            _ => Ok(is_parquet),
        }
    }
}

fn gunzip(source: &Spool, mut plain: File, bytes_max: u64, stop: &Stop) -> Result<Spool> {
    let mut compressed = &*source.file;
    compressed.rewind().map_err(disk_error)?;
    let mut decoder = MultiGzDecoder::new(compressed);
    let mut buffer = vec![0; BUFFER_BYTES as usize];
    let mut length = 0;
    loop {
        stop.check()?;
        let count = decoder.read(&mut buffer).map_err(|error| {
            invalid(format!("the gzip data is truncated or damaged ({error}); send the file again"))
        })?;
        if count == 0 {
            return Spool::new(plain);
        }
        length += count as u64;
        if length > bytes_max {
            return Err(too_large("the decompressed file", bytes_max));
        }
        plain.write_all(&buffer[..count]).map_err(disk_error)?;
    }
}

/// Tells work on a blocking thread that its request has ended.
#[derive(Default)]
pub struct Stop(CancellationToken);

impl Stop {
    pub fn check(&self) -> Result<()> {
        if self.0.is_cancelled() {
            return Err(ErrorKind::Cancelled.error("the upload was cancelled"));
        }
        Ok(())
    }
}

/// Starts `work` on a blocking thread at once. Dropping the future makes its [`Stop::check`] fail.
pub fn blocking<T, W>(work: W) -> impl Future<Output = Result<T>> + Send
where
    T: Send + 'static,
    W: FnOnce(&Stop) -> Result<T> + Send + 'static,
{
    let stop = Stop::default();
    let guard = stop.0.clone().drop_guard();
    let task = tokio::task::spawn_blocking(move || work(&stop));
    async move {
        let _guard = guard;
        task.await.map_err(|error| {
            ErrorKind::Internal.error(format!("reading the file failed: {error}"))
        })?
    }
}

/// The error for something that exceeds `query.upload_bytes`.
pub fn too_large(what: &str, bytes_max: u64) -> QueryError {
    ErrorKind::LimitExceeded.error(format!(
        "{what} is larger than query.upload_bytes ({bytes_max} bytes); split the file, raise the \
         setting, or load it with Trino or Spark (see nilas connect)"
    ))
}

pub fn disk_error(error: io::Error) -> QueryError {
    ErrorKind::Internal
        .error(format!("the upload's temporary file failed ({error}); check query.spill_path"))
}
