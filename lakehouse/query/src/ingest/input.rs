//! One file to read: an upload in a temporary file, or an object in a bucket.
//! Parquet is read by ranges where it is. Text is first copied, unpacked and converted to UTF-8, and a workbook becomes text.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use datafusion::execution::runtime_env::RuntimeEnv;
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use nilas_base::MIB;
use object_store::ObjectMeta;

use super::options::{Format, Options};
use super::spool::{Spool, SpoolWriter};
use super::upload::{blocking, gunzip, too_large};
use super::{Detected, binary, empty_file, encoding, invalid, json, workbook};
use crate::error::{QueryError, Result};
use crate::lakehouse::Bucket;
use crate::service::{Progress, Query};

/// Bytes of an object that one request copies, and such requests at a time.
const DOWNLOAD_BYTES: u64 = 4 * MIB;
const DOWNLOADS_IN_FLIGHT_MAX: usize = 2;
/// A file of only white space counts as empty, and has no format, up to this size.
const BLANK_BYTES_MAX: u64 = 1024;

/// A file. Clones share its content.
#[derive(Clone)]
pub(crate) struct Input {
    /// `None` for an upload.
    pub object: Option<Arc<Object>>,
    content: Content,
    /// The query's memory pool and the disk manager.
    pub runtime: Arc<RuntimeEnv>,
    /// `query.upload_bytes`.
    pub bytes_max: u64,
}

/// One version of an object, as one caller reaches it.
pub(crate) struct Object {
    pub bucket: Bucket,
    pub meta: ObjectMeta,
    pub progress: Arc<Progress>,
}

#[derive(Clone)]
enum Content {
    /// The bytes as they were sent or stored.
    Raw(Spool),
    Remote(Arc<Object>),
    Text(Arc<Text>),
}

/// A file as valid UTF-8.
#[derive(Clone)]
pub(crate) struct Text {
    pub file: Spool,
    pub detected: Detected,
}

impl Input {
    pub(crate) fn uploaded(query: &Query, file: Spool) -> Result<Self> {
        if file.length == 0 {
            return Err(empty_file());
        }
        let (runtime, bytes_max) = (file.runtime.clone(), query.service.config.upload_bytes);
        Ok(Self { object: None, content: Content::Raw(file), runtime, bytes_max })
    }

    pub(crate) fn stored(object: Object, runtime: Arc<RuntimeEnv>, bytes_max: u64) -> Self {
        let object = Arc::new(object);
        Self { object: Some(object.clone()), content: Content::Remote(object), runtime, bytes_max }
    }

    /// The URL of an object.
    pub(crate) fn location(&self) -> Option<String> {
        self.object.as_ref().map(|object| object.bucket.url(object.meta.location.as_ref()))
    }

    /// A message about this file, which starts with its location if it has one.
    pub(crate) fn about(&self, message: &str) -> String {
        match self.location() {
            Some(location) if !message.contains(&location) => format!("{location}: {message}"),
            _ => message.to_owned(),
        }
    }

    /// An error in this file. In SQL, a position would be taken for one in the statement.
    pub(crate) fn error(&self, error: QueryError) -> QueryError {
        let position = error.position.filter(|_| self.object.is_none());
        QueryError { message: self.about(&error.message), position, ..error }
    }

    pub(crate) fn length(&self) -> u64 {
        match &self.content {
            Content::Raw(file) => file.length,
            Content::Remote(object) => object.meta.size,
            Content::Text(text) => text.file.length,
        }
    }

    /// Up to `bytes_max` bytes from `offset`.
    pub(crate) async fn read(&self, offset: u64, bytes_max: u64) -> Result<Bytes> {
        match &self.content {
            Content::Raw(file) => file.read(offset, bytes_max).map(Bytes::from),
            Content::Text(text) => text.file.read(offset, bytes_max).map(Bytes::from),
            Content::Remote(object) => {
                let end = offset.saturating_add(bytes_max).min(object.meta.size);
                let bytes = object.bucket.read(&object.meta, offset..end).boxed().await?;
                object.progress.bytes_read.fetch_add(bytes.len() as u64, Ordering::Relaxed);
                Ok(bytes)
            }
        }
    }

    /// Whether the bytes are a Parquet file, or the start of one.
    pub(crate) async fn is_parquet(&self) -> Result<bool> {
        let start = self.read(0, 5).await?;
        if !start.starts_with(b"PAR1") {
            return Ok(false);
        }
        // The magic number is usually followed by a Thrift field header, which is not text.
        Ok(matches!(start[4..], [0x15 | 0x26])
            || self.read(self.length() - 4, 4).await?.starts_with(b"PAR1"))
    }

    /// The same file in a temporary one and decompressed, and whether it was gzipped.
    pub(crate) async fn unpacked(self) -> Result<(Self, bool)> {
        let (file, is_gzipped) = self.unpack().await?;
        Ok((Self { content: Content::Raw(file), ..self }, is_gzipped))
    }

    /// The same file, which keeps the result of [`Self::text`] in place of its bytes.
    pub(crate) async fn with_text(&self, options: &Options) -> Result<Self> {
        let text = self.text(options).await?;
        Ok(Self { content: Content::Text(Arc::new(text)), ..self.clone() })
    }

    pub(crate) async fn text(&self, options: &Options) -> Result<Text> {
        if let Content::Text(text) = &self.content {
            return Ok(Text::clone(text));
        }
        let (file, is_gzipped) = self.unpack().boxed().await?;
        let plain = Self { content: Content::Raw(file.clone()), ..self.clone() };
        if plain.is_parquet().await? {
            return Err(invalid(match self.object {
                None => "the file is Parquet; pass format=parquet",
                Some(_) => "the file is Parquet, and cannot be read as or together with text",
            }));
        }
        let compression = is_gzipped.then_some("gzip");
        if workbook::has_magic(&file.start()?) {
            let (options, bytes_max) = (options.clone(), self.bytes_max);
            let mut text =
                blocking(move |stop| workbook::to_text(&file, &options, bytes_max, stop)).await?;
            text.detected.compression = compression;
            return Ok(text);
        }
        if options.format == Some(Format::Xlsx) {
            return Err(invalid("the file is not an Excel workbook; read it as CSV or JSON"));
        }
        let mut detected = Detected { compression, ..Detected::default() };
        let file = encoding::to_utf8(file, options, &mut detected).await?;
        if file.length - file.offset <= BLANK_BYTES_MAX
            && file.read(file.offset, BLANK_BYTES_MAX)?.trim_ascii().is_empty()
        {
            return Err(empty_file());
        }
        detected.format = match options.format {
            Some(format) => format,
            None if json::starts_like_json(&file.start()?) => Format::Jsonl,
            None => Format::Csv,
        };
        Ok(Text { file, detected })
    }

    async fn unpack(&self) -> Result<(Spool, bool)> {
        let mut file = match &self.content {
            Content::Raw(file) => file.clone(),
            _ => self.download().await?,
        };
        let (is_gzipped, bytes_max) = (file.start()?.starts_with(b"\x1f\x8b"), self.bytes_max);
        if is_gzipped {
            file = blocking(move |stop| gunzip(&file, bytes_max, stop)).await?;
        }
        if file.length == 0 {
            return Err(empty_file());
        }
        binary::refuse_foreign(&file.start()?)?;
        Ok((file, is_gzipped))
    }

    async fn download(&self) -> Result<Spool> {
        if self.length() > self.bytes_max {
            return Err(too_large("the file", self.bytes_max));
        }
        let mut writer = SpoolWriter::new(&self.runtime)?;
        let offsets = (0..self.length()).step_by(DOWNLOAD_BYTES as usize);
        let reads = stream::iter(offsets).map(|offset| self.read(offset, DOWNLOAD_BYTES));
        let mut parts = reads.buffered(DOWNLOADS_IN_FLIGHT_MAX).boxed();
        while let Some(bytes) = parts.try_next().await? {
            writer.write(&bytes)?;
        }
        writer.finish()
    }
}
