//! An append-only file of lines that survives rotation. Failures are logged once, not for each write.

use std::fs::{File, Metadata, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

/// Only its owner may read a new file.
pub(crate) const FILE_MODE: u32 = 0o600;

/// The audit log or the access log.
#[derive(Debug)]
pub(crate) struct LogFile {
    /// The setting and the path, for messages.
    name: String,
    path: PathBuf,
    file: File,
    is_failing: bool,
    is_missing: bool,
}

impl LogFile {
    /// Opens or creates the file that `setting` names.
    pub(crate) fn open(setting: &str, path: &Path) -> io::Result<LogFile> {
        let (name, file) = (format!("{setting} {}", path.display()), open(path)?);
        Ok(LogFile { name, path: path.to_owned(), file, is_failing: false, is_missing: false })
    }

    /// Appends whole lines; false if they are lost.
    pub(crate) fn append(&mut self, lines: &[u8]) -> bool {
        // A failed write may have left half a line.
        let first: &[u8] = if self.is_failing { b"\n" } else { b"" };
        let written = self.file.write_all(first).and_then(|()| self.file.write_all(lines));
        let name = &self.name;
        match (&written, std::mem::replace(&mut self.is_failing, written.is_err())) {
            (Ok(()), true) => tracing::warn!("{name} is writable again"),
            (Err(error), false) => {
                tracing::warn!(
                    "{name} cannot be written: {error}; records are lost until a write succeeds"
                );
            }
            _ => {}
        }
        written.is_ok()
    }

    /// Reopens the path if the file was moved or removed.
    pub(crate) fn reopen_if_rotated(&mut self) {
        let identity = |facts: io::Result<Metadata>| facts.map(|it| (it.dev(), it.ino())).ok();
        let opened = identity(self.file.metadata());
        if opened.is_some() && opened == identity(std::fs::metadata(&self.path)) {
            return;
        }
        match open(&self.path) {
            Ok(file) => (self.file, self.is_missing) = (file, false),
            Err(error) if !std::mem::replace(&mut self.is_missing, true) => tracing::warn!(
                "{} is gone and cannot be reopened: {error}; records still go to the old file",
                self.name
            ),
            Err(_) => {}
        }
    }
}

fn open(path: &Path) -> io::Result<File> {
    OpenOptions::new().append(true).create(true).mode(FILE_MODE).open(path)
}
