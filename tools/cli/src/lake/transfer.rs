//! Moves the content of one object in bounded memory, and computes its digest on the way.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use nilas_base::MIB;
use sha2::{Digest as _, Sha256};

use super::Result;
use super::digest::Digest;
use super::store::{Condition, Head, Store, changed_by_another, missing, not_written};
use crate::exit::{Exit, Failure};
use crate::object::Upload;

/// Each holds one part in memory.
pub(super) const TRANSFERS_MAX: usize = 8;
pub(super) const PART_BYTES: u64 = 8 * MIB;
/// S3's limit.
const PARTS_MAX: u64 = 10_000;

/// Reads one version of an object, part by part.
pub(super) struct Reader<'a> {
    store: &'a Store,
    path: &'a str,
    pub(super) head: Head,
    expected: Option<Digest>,
    offset: u64,
    hasher: Sha256,
}

impl<'a> Reader<'a> {
    /// An object that has another digest than the `expected` one counts as missing, once it has been read.
    pub(super) async fn open(
        store: &'a Store,
        path: &'a str,
        expected: Option<Digest>,
    ) -> Result<Reader<'a>> {
        let head = store.head(path).await?.ok_or_else(|| missing(path))?;
        Ok(Reader { store, path, head, expected, offset: 0, hasher: Sha256::new() })
    }

    pub(super) fn expect(&mut self, digest: Digest) {
        self.expected = Some(digest);
    }

    async fn next_part(&mut self) -> Result<Option<Vec<u8>>> {
        let part_bytes = PART_BYTES.max(self.head.bytes.div_ceil(PARTS_MAX));
        let (start, end) = (self.offset, self.head.bytes.min(self.offset + part_bytes));
        if start == end {
            return Ok(None);
        }
        let part = self.store.get(self.path, Some(start..end)).await?;
        if part.etag != self.head.etag || part.value.len() as u64 != end - start {
            let path = self.path;
            return Err(format!("{path} changed while it was copied; repeat the command").into());
        }
        self.offset = end;
        self.hasher.update(&part.value);
        Ok(Some(part.value))
    }

    /// Reads the rest.
    pub(super) async fn finish(mut self) -> Result<Digest> {
        while self.next_part().await?.is_some() {}
        let digest = Digest::finish(self.hasher);
        if self.expected.is_some_and(|expected| expected != digest) {
            return Err(altered(self.path));
        }
        Ok(digest)
    }
}

pub(super) fn altered(path: &str) -> Failure {
    Exit::NotFound.because(format!("{path} does not have the content that was backed up"))
}

/// Writes the destination's objects, and counts them.
#[derive(Default)]
pub(super) struct Writer {
    /// The unfinished multipart uploads, by ID.
    uploads: RefCell<BTreeMap<String, Upload>>,
    pub(super) files: Cell<u64>,
    pub(super) bytes: Cell<u64>,
}

impl Writer {
    /// Returns the new ETag.
    pub(super) async fn put(
        &self,
        store: &Store,
        path: &str,
        content: Vec<u8>,
        condition: &Condition,
    ) -> Result<String> {
        let bytes = content.len() as u64;
        let etag = store.put(path, content.into(), condition).await?;
        self.files.update(|files| files + 1);
        self.bytes.update(|sum| sum + bytes);
        Ok(etag)
    }

    /// Returns the digest and the new ETag. Content that the reader rejects never appears at `path`.
    pub(super) async fn transfer(
        &self,
        mut reader: Reader<'_>,
        store: &Store,
        path: &str,
        condition: &Condition,
    ) -> Result<(Digest, String)> {
        if reader.head.bytes <= PART_BYTES {
            let content = reader.next_part().await?.unwrap_or_default();
            let digest = reader.finish().await?;
            return Ok((digest, self.put(store, path, content, condition).await?));
        }
        let upload = store.begin_upload(path).await.map_err(not_written)?;
        self.uploads.borrow_mut().insert(upload.id.clone(), upload.clone());
        let mut etags = BTreeMap::new();
        while let Some(part) = reader.next_part().await? {
            let (number, bytes) = (etags.len() as u64 + 1, part.len() as u64);
            etags.insert(number, upload.put_part(number, part.into()).await.map_err(not_written)?);
            self.bytes.update(|sum| sum + bytes);
        }
        let digest = reader.finish().await?;
        // Not every object store takes a condition for the completion.
        if !condition.holds(store.head(path).await?.as_ref().map(|it| it.etag.as_str())) {
            return Err(changed_by_another(path));
        }
        let etag = upload.complete(etags).await.map_err(not_written)?;
        self.uploads.borrow_mut().remove(&upload.id);
        self.files.update(|files| files + 1);
        Ok((digest, etag))
    }

    pub(super) async fn abort_uploads(&self) {
        let uploads = self.uploads.take();
        futures_util::future::join_all(uploads.values().map(Upload::abort)).await;
    }
}
