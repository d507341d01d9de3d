//! Streams a file as a response body. The file is read in parts on the blocking pool, at the
//! reader's pace. The length is fixed when the read starts, so the body fails if the file is
//! truncated meanwhile.

use std::fs::File;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use nilas_base::ByteRange;
use rustix::buffer::spare_capacity;
use rustix::io::Errno;

use crate::s3_api::failure::{Failure, Outcome};
use crate::{AnswerBody, AnswerSender, BODY_PART_BYTES_MAX, OriginError};

/// Parts that are read per call to the blocking pool. Each call costs four context switches.
const PARTS_AT_ONCE: usize = 2;

/// Runs file I/O on the blocking pool.
pub(super) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Outcome<T> + Send + 'static,
) -> Outcome<T> {
    tokio::task::spawn_blocking(work).await.unwrap_or_else(|error| {
        Err(Failure::Broken(OriginError::broken(format!("a file operation was aborted: {error}"))))
    })
}

/// A body that streams `range` of `file`.
pub(super) fn stream(file: Arc<File>, range: ByteRange) -> AnswerBody {
    let (sender, body) = AnswerBody::channel();
    tokio::spawn(feed(file, range, sender));
    body
}

async fn feed(file: Arc<File>, range: ByteRange, sender: AnswerSender) {
    let mut rest = range;
    // The first part goes out as soon as it is read.
    let mut parts = 1;
    while !rest.is_empty() {
        let Ok(room) = sender.room(parts).await else { return };
        let wanted = room.parts() * BODY_PART_BYTES_MAX as u64;
        let now = ByteRange::new(rest.start, rest.end.min(rest.start + wanted));
        let file = Arc::clone(&file);
        match blocking(move || Ok(read_parts(&file, now)?)).await {
            Ok(read) => room.fill(read),
            Err(failure) => {
                drop(room);
                let cause = format!("a file could not be read: {failure:?}");
                return sender.fail(OriginError::broken(cause)).await;
            }
        }
        rest = ByteRange::new(now.end, rest.end);
        parts = PARTS_AT_ONCE;
    }
    sender.end().await;
}

fn read_parts(file: &File, range: ByteRange) -> io::Result<Vec<Bytes>> {
    let starts = (range.start..range.end).step_by(BODY_PART_BYTES_MAX);
    let part = |start| ByteRange::new(start, range.end.min(start + BODY_PART_BYTES_MAX as u64));
    starts.map(|start| read_exactly(file, part(start)).map(Bytes::from)).collect()
}

/// Reads all of `range` from `file`.
pub(super) fn read_exactly(file: &File, range: ByteRange) -> io::Result<Vec<u8>> {
    let length = usize::try_from(range.len()).expect("a piece fits the address space");
    // The buffer is not zeroed first, which would cost a quarter of a read from the page cache.
    let mut bytes = Vec::with_capacity(length);
    while bytes.len() < length {
        let offset = range.start + bytes.len() as u64;
        match rustix::io::pread(file, spare_capacity(&mut bytes), offset) {
            Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
            Ok(_) | Err(Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
    }
    // The vector's capacity, and so the read, may exceed the requested length.
    bytes.truncate(length);
    Ok(bytes)
}
