//! The body of a transaction: one line of JSON, and then the bytes of the files that it lists.
//! All files are stored before any is parsed, so an interrupted request changes nothing.

use bytes::Bytes;
use futures::TryStreamExt;
use futures::stream::BoxStream;

use crate::error::Result;
use crate::ingest::invalid;

/// Enough for the most files and tables.
const LINE_BYTES_MAX: usize = 1 << 20;

/// Cuts a body into its parts, wherever its chunks end.
pub(super) struct Parts {
    chunks: BoxStream<'static, Result<Bytes>>,
    unread: Bytes,
}

impl Parts {
    pub(super) fn new(chunks: BoxStream<'static, Result<Bytes>>) -> Self {
        Self { chunks, unread: Bytes::new() }
    }

    /// The bytes up to and including the next line feed, or up to the end.
    pub(super) async fn line(&mut self) -> Result<Vec<u8>> {
        let mut line = Vec::new();
        while !line.ends_with(b"\n") && self.has_more().await? {
            let end = self.unread.iter().position(|byte| *byte == b'\n');
            let length = end.map_or(self.unread.len(), |end| end + 1);
            line.extend_from_slice(&self.unread.split_to(length));
            if line.len() > LINE_BYTES_MAX {
                return Err(invalid("the body must start with one line of JSON, of at most 1MiB"));
            }
        }
        Ok(line)
    }

    /// At least one of the next `bytes_max` bytes.
    pub(super) async fn next(&mut self, bytes_max: u64) -> Result<Bytes> {
        if !self.has_more().await? {
            return Err(invalid("the body is shorter than the files that it lists; send it again"));
        }
        let length = bytes_max.min(self.unread.len() as u64);
        Ok(self.unread.split_to(length as usize))
    }

    pub(super) async fn has_more(&mut self) -> Result<bool> {
        while self.unread.is_empty() {
            let Some(chunk) = self.chunks.try_next().await? else { return Ok(false) };
            self.unread = chunk;
        }
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use futures::{FutureExt, StreamExt, stream};
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn the_parts_do_not_depend_on_the_chunks(
            line in "[a{]{0,9}\n",
            files in prop::collection::vec("[ab\n]{1,9}", 0..4),
            chunk_bytes in 1..20_usize,
        ) {
            let body = line.clone() + &files.concat();
            let chunks = Vec::from_iter(body.as_bytes().chunks(chunk_bytes).map(Bytes::copy_from_slice));
            let mut parts = Parts::new(stream::iter(chunks).map(Ok).boxed());
            prop_assert_eq!(parts.line().now_or_never().unwrap().unwrap(), line.into_bytes());
            for file in files {
                let mut read: Vec<u8> = Vec::new();
                while read.len() < file.len() {
                    let left = (file.len() - read.len()) as u64;
                    read.extend(parts.next(left).now_or_never().unwrap().unwrap());
                }
                prop_assert_eq!(read, file.into_bytes());
            }
            prop_assert!(parts.next(1).now_or_never().unwrap().is_err());
        }
    }
}
