//! Merges runc's standard output and error by whole lines. runc copies the two independently and in blocks, so in a
//! shared pipe one could cut through a line of the other, and split a secret before it is masked.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::process::Child;
use std::thread::{self, JoinHandle};

use super::LINE_BYTES_MAX;

/// Copies the child's piped streams to this process's standard output. Each thread ends with its stream.
pub(super) fn merge(child: &mut Child) -> Vec<JoinHandle<io::Result<()>>> {
    let output = child.stdout.take().map(|stream| thread::spawn(|| copy_lines(stream)));
    let errors = child.stderr.take().map(|stream| thread::spawn(|| copy_lines(stream)));
    output.into_iter().chain(errors).collect()
}

fn copy_lines(stream: impl Read) -> io::Result<()> {
    let (mut stream, mut line) = (BufReader::new(stream), Vec::new());
    while stream.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut line)? > 0 {
        // The launcher ends a line at the same limit.
        if !line.ends_with(b"\n") && (line.len() as u64) < LINE_BYTES_MAX {
            line.push(b'\n');
        }
        let mut output = io::stdout().lock();
        output.write_all(&line)?;
        output.flush()?;
        line.clear();
    }
    Ok(())
}
