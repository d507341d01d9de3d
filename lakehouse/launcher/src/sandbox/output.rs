//! Merges runc's standard output and error by whole lines. runc copies the two independently and in blocks, so in a
//! shared pipe one could cut through a line of the other, and split a secret before it is masked.

use std::io::{self, Write};
use std::os::fd::OwnedFd;
use std::process::{ChildStderr, ChildStdout};

use rustix::buffer::spare_capacity;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::{read, retry_on_intr};

use super::LINE_BYTES_MAX;

/// The capacity of a pipe, so that one read empties it.
const READ_BYTES: usize = 64 << 10;

/// Copies both streams to this process's standard output until they have ended. If both have lines waiting, the errors
/// come second, as they do when a program fails.
pub(super) fn merge(output: ChildStdout, errors: ChildStderr) -> io::Result<()> {
    let mut streams = vec![Stream::new(output), Stream::new(errors)];
    while !streams.is_empty() {
        let mut polled: Vec<_> =
            streams.iter().map(|it| PollFd::new(&it.pipe, PollFlags::IN)).collect();
        retry_on_intr(|| poll(&mut polled, None))?;
        let ready: Vec<bool> = polled.iter().map(|it| !it.revents().is_empty()).collect();
        for (stream, is_ready) in streams.iter_mut().zip(ready) {
            if is_ready {
                stream.copy_lines()?;
            }
        }
        streams.retain(|it| !it.has_ended);
    }
    Ok(())
}

struct Stream {
    pipe: OwnedFd,
    /// Between reads, the start of an unfinished line.
    buffer: Vec<u8>,
    has_ended: bool,
}

impl Stream {
    fn new(pipe: impl Into<OwnedFd>) -> Stream {
        Stream { pipe: pipe.into(), buffer: Vec::new(), has_ended: false }
    }

    /// Reads once, and writes the lines that are now complete.
    fn copy_lines(&mut self) -> io::Result<()> {
        let start = self.buffer.len();
        self.buffer.reserve(READ_BYTES);
        self.has_ended = retry_on_intr(|| read(&self.pipe, spare_capacity(&mut self.buffer)))? == 0;
        if self.has_ended && start > 0 {
            self.buffer.push(b'\n');
        }
        if let Some(last) = self.buffer[start..].iter().rposition(|byte| *byte == b'\n') {
            io::stdout().write_all(self.buffer.drain(..=start + last).as_slice())?;
        }
        self.buffer.truncate(LINE_BYTES_MAX as usize);
        Ok(())
    }
}
