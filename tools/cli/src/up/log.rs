//! A server's output, copied from a pipe to `logs/NAME.log`. A full file replaces `NAME.log.1`.

use std::fs::{self, OpenOptions};
use std::io::{self, PipeReader, PipeWriter, Read, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use nilas_base::MIB;
use tokio::sync::watch;

pub(super) const DIRECTORY: &str = "logs";
const FILE_BYTES_MAX: u64 = 8 * MIB;
const READ_BYTES_MAX: usize = 16 << 10;
const TAIL_BYTES_MAX: usize = 2 << 10;
/// A server's own children may keep the pipe open after it has exited.
const CLOSE_TIME_MAX: Duration = Duration::from_secs(1);

/// The output of one process.
pub(super) struct Log {
    /// Kept in memory, because a full disk is a likely reason for a server to fail.
    tail: watch::Receiver<Vec<u8>>,
}

impl Log {
    /// Also returns the pipe for the process to write to.
    pub(super) fn open(path: PathBuf) -> io::Result<(Log, PipeWriter)> {
        let (reader, writer) = io::pipe()?;
        let (sender, tail) = watch::channel(Vec::new());
        std::thread::Builder::new().spawn(move || copy(reader, &path, &sender))?;
        Ok((Log { tail }, writer))
    }

    /// Waits for the rest of an exited process's output, and returns its end.
    pub(super) async fn finish(&mut self) -> String {
        let closed = async { while self.tail.changed().await.is_ok() {} };
        let _ = tokio::time::timeout(CLOSE_TIME_MAX, closed).await;
        String::from_utf8_lossy(&self.tail.borrow()).trim_end().to_owned()
    }
}

fn copy(mut pipe: PipeReader, path: &Path, tail: &watch::Sender<Vec<u8>>) {
    let mut buffer = [0; READ_BYTES_MAX];
    loop {
        let bytes = match pipe.read(&mut buffer) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            Ok(0) | Err(_) => return,
            Ok(length) => &buffer[..length],
        };
        // The pipe is drained regardless, so that a log that cannot be written never blocks the server.
        let _ = append(path, bytes);
        tail.send_modify(|tail| {
            tail.extend_from_slice(bytes);
            tail.drain(..tail.len().saturating_sub(TAIL_BYTES_MAX));
        });
    }
}

/// Opens the file each time, so that users can delete logs at any moment.
fn append(path: &Path, bytes: &[u8]) -> io::Result<()> {
    match fs::metadata(path) {
        Ok(file) if file.len() + bytes.len() as u64 <= FILE_BYTES_MAX => {}
        Ok(_) => fs::rename(path, path.with_extension("log.1"))?,
        Err(_) => fs::create_dir_all(DIRECTORY)?,
    }
    OpenOptions::new().append(true).create(true).open(path)?.write_all(bytes)
}
