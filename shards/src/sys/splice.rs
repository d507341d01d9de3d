//! Zero-copy sends for connections on which `SEND_ZC` would copy. Arena pages go into a pipe by
//! reference (`vmsplice`), and from there to the socket. The kernel may hold such a page long after
//! the send, so `memory` replaces it instead of overwriting it.
//!
//! A splice never blocks or fails. Whatever it did not send is left to an ordinary send, which also
//! reports errors.

use std::fs::File;
use std::io::{self, PipeReader, PipeWriter, Write};
use std::os::fd::{AsRawFd, RawFd};
use std::ptr;
use std::sync::Arc;

use super::socket::check;
use crate::io::parts::{Parts, SendPath};
use crate::io::paths::{IoPath, IoPaths};
use crate::store::ZERO_COPY_READ_BYTES_MAX;

/// A whole send fits, its head and partial pages included.
const PIPE_BYTES: libc::c_int = 2 * ZERO_COPY_READ_BYTES_MAX as libc::c_int;

/// The smallest send that repays the three system calls of a splice. At 64 KiB a copy is as fast, or faster.
pub(crate) const BYTES_MIN: usize = 128 << 10;

/// One ring's pipe, which is empty between sends.
#[derive(Default)]
pub(crate) struct Splicer {
    pipe: Option<Pipe>,
    pub(crate) paths: Arc<IoPaths>,
}

struct Pipe {
    reader: PipeReader,
    writer: PipeWriter,
    null: File,
}

impl Splicer {
    /// Splices as much of `parts` as the nonblocking socket accepts now. Returns the bytes sent.
    pub(crate) fn send(&mut self, socket: RawFd, parts: &mut Parts) -> usize {
        let &SendPath::Splice(head_bytes) = parts.path() else { return 0 };
        let Ok(pipe) = self.pipe.take().map_or_else(Pipe::new, Ok) else { return 0 };
        let Ok(queued_bytes) = pipe.fill(parts, head_bytes) else { return 0 };
        let sent_bytes = pipe.drain(socket, queued_bytes).unwrap_or(0);
        let left_bytes = queued_bytes - sent_bytes;
        // A pipe that may still hold one client's bytes is closed, never reused for another.
        if left_bytes == 0 || pipe.drain(pipe.null.as_raw_fd(), left_bytes).ok() == Some(left_bytes)
        {
            self.pipe = Some(pipe);
        }
        if sent_bytes > head_bytes {
            self.paths.count(IoPath::Splice);
        }
        sent_bytes
    }
}

/// Whether this process may splice; seccomp profiles and limits on pipes can forbid it.
pub(crate) fn probe() -> io::Result<()> {
    let pipe = Pipe::new()?;
    pipe.vmsplice(&[libc::iovec { iov_base: b"?".as_ptr().cast_mut().cast(), iov_len: 1 }])?;
    pipe.drain(pipe.null.as_raw_fd(), 1).map(drop)
}

/// How many of `wanted` shards can have a pipe for zero-copy sends, if this user's limit on pipe memory allows some
/// but not all.
pub fn zero_copy_shards_max(wanted: usize) -> Option<usize> {
    let mut pipes = Vec::new();
    while pipes.len() < wanted {
        match Pipe::new() {
            Ok(pipe) => pipes.push(pipe.writer),
            Err(error) if error.raw_os_error() == Some(libc::EPERM) && !pipes.is_empty() => {
                return Some(pipes.len());
            }
            Err(_) => return None,
        }
    }
    None
}

impl Pipe {
    fn new() -> io::Result<Pipe> {
        let (reader, writer) = io::pipe()?;
        let resize = |bytes: libc::c_int| {
            // SAFETY: this command takes no pointer.
            check(unsafe { libc::fcntl(writer.as_raw_fd(), libc::F_SETPIPE_SZ, bytes) })
        };
        // The system may limit the size of pipes. What does not fit is copied.
        resize(PIPE_BYTES).or_else(|_| resize(PIPE_BYTES / 2))?;
        Ok(Pipe { reader, writer, null: File::options().write(true).open("/dev/null")? })
    }

    /// Queues the parts in the pipe. The head is copied, because its buffer is reused; it is far
    /// smaller than the pipe.
    fn fill(&self, parts: &mut Parts, head_bytes: usize) -> io::Result<usize> {
        let first = parts.slices().next().unwrap_or_default();
        (&self.writer).write_all(&first[..head_bytes])?;
        Ok(head_bytes + self.vmsplice(parts.message(head_bytes).slices())?)
    }

    fn vmsplice(&self, slices: &[libc::iovec]) -> io::Result<usize> {
        let (pipe, flags) = (self.writer.as_raw_fd(), libc::SPLICE_F_NONBLOCK);
        // SAFETY: pointer and length are a slice's. The kernel only reads what it points at, by page references of its own.
        count(unsafe { libc::vmsplice(pipe, slices.as_ptr(), slices.len(), flags) })
    }

    fn drain(&self, to: RawFd, bytes: usize) -> io::Result<usize> {
        let (pipe, no_offset) = (self.reader.as_raw_fd(), ptr::null_mut());
        // SAFETY: both pointers are null, as they may be.
        count(unsafe {
            libc::splice(pipe, no_offset, to, no_offset, bytes, libc::SPLICE_F_NONBLOCK)
        })
    }
}

fn count(result: isize) -> io::Result<usize> {
    usize::try_from(result).map_err(|_| io::Error::last_os_error())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::io::parts::HEAD_BUFFER_BYTES;

    /// A pipe has one slot for each page of its size, and a partly used page takes a whole slot.
    #[test]
    fn a_whole_send_fits_the_pipe_with_pages_of_any_size() {
        for page_bytes in [4 << 10, 16 << 10, 64 << 10] {
            let body_pages = ZERO_COPY_READ_BYTES_MAX as usize / page_bytes + 1;
            let pages = HEAD_BUFFER_BYTES.div_ceil(page_bytes) + body_pages;
            assert!(pages <= PIPE_BYTES as usize / page_bytes, "pages of {page_bytes}");
        }
    }
}
