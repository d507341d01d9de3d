//! Extracts the file from a streaming form, and checks its length against the policy. Anything
//! after the file is discarded, as in S3.

use memchr::memmem;

use super::LengthRange;
use crate::{Code, S3Error};

/// Limit on the bytes after the file, such as submit buttons and the closing delimiter.
pub(crate) const AFTER_FILE_BYTES_MAX: u64 = 64 << 10;

/// Streaming parser for the file part of a form.
#[derive(Debug)]
pub struct FormFile {
    /// The delimiter that ends the file, including the preceding CR LF.
    delimiter: Vec<u8>,
    /// Bytes still to skip before the file begins.
    before_bytes: usize,
    /// Bytes held back because they may be the start of the delimiter.
    held: Vec<u8>,
    file_bytes: u64,
    range: LengthRange,
    stage: Stage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Begins,
    Within,
    /// The file has ended. Holds the number of bytes since.
    Ended(u64),
}

/// Why a file is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileError {
    /// The part is not terminated correctly, or its end is ambiguous.
    Malformed,
    /// The file's length is below the policy's range.
    TooSmall(u64, LengthRange),
    /// The length received so far exceeds the policy's range.
    TooLarge(u64, LengthRange),
}

impl From<FileError> for S3Error {
    fn from(error: FileError) -> S3Error {
        match error {
            FileError::Malformed => S3Error::new(Code::MalformedPOSTRequest),
            FileError::TooSmall(bytes, range) => S3Error::new(Code::EntityTooSmall)
                .with("ProposedSize", bytes.to_string())
                .with("MinSizeAllowed", range.bytes_min.to_string()),
            FileError::TooLarge(bytes, range) => S3Error::new(Code::EntityTooLarge)
                .with("ProposedSize", bytes.to_string())
                .with("MaxSizeAllowed", range.bytes_max.to_string()),
        }
    }
}

impl FormFile {
    /// `before_bytes` is the offset of the file's content in the request body.
    pub fn new(boundary: &str, before_bytes: usize, range: LengthRange) -> FormFile {
        let delimiter = format!("\r\n--{boundary}").into_bytes();
        let (held, stage) = (Vec::new(), Stage::Begins);
        FormFile { delimiter, before_bytes, held, file_bytes: 0, range, stage }
    }

    /// Fails early if the remaining `rest_bytes` of the form cannot hold a file of the minimum
    /// length.
    pub fn check_rest(&self, rest_bytes: u64) -> Result<(), FileError> {
        let end_bytes = self.delimiter.len() as u64 + 2;
        let most = rest_bytes.saturating_sub(end_bytes);
        if most < self.range.bytes_min {
            return Err(FileError::TooSmall(most, self.range));
        }
        Ok(())
    }

    /// Consumes the next bytes of the form, and appends those that belong to the file to `file`.
    pub fn pass(&mut self, mut piece: &[u8], file: &mut Vec<u8>) -> Result<(), FileError> {
        let before = piece.len().min(self.before_bytes);
        self.before_bytes -= before;
        piece = &piece[before..];
        if let Stage::Ended(after) = self.stage {
            return self.count_after(after + piece.len() as u64);
        }
        self.held.extend_from_slice(piece);
        // Parsers disagree on whether a part that starts with a delimiter is empty.
        let dashes = &self.delimiter[2..];
        if self.stage == Stage::Begins {
            if self.held.starts_with(dashes) {
                return Err(FileError::Malformed);
            }
            if self.held.len() < dashes.len() {
                return Ok(());
            }
            self.stage = Stage::Within;
        }
        self.release(file)
    }

    fn release(&mut self, file: &mut Vec<u8>) -> Result<(), FileError> {
        let Some(at) = memmem::find(&self.held, &self.delimiter) else {
            let keep = self.held.len().min(self.delimiter.len() - 1);
            return self.emit(self.held.len() - keep, file);
        };
        self.emit(at, file)?;
        let after = self.held.len() - self.delimiter.len();
        match self.held.get(self.delimiter.len()..self.delimiter.len() + 2) {
            None => Ok(()),
            Some(b"--" | b"\r\n") => {
                self.held = Vec::new();
                self.count_after(after as u64)
            }
            // Some parsers would not treat this as the delimiter, and would continue the file.
            Some(_) => Err(FileError::Malformed),
        }
    }

    fn emit(&mut self, count: usize, file: &mut Vec<u8>) -> Result<(), FileError> {
        self.file_bytes += count as u64;
        if self.file_bytes > self.range.bytes_max {
            return Err(FileError::TooLarge(self.file_bytes, self.range));
        }
        file.extend_from_slice(&self.held[..count]);
        self.held.drain(..count);
        Ok(())
    }

    fn count_after(&mut self, bytes: u64) -> Result<(), FileError> {
        self.stage = Stage::Ended(bytes);
        if bytes > AFTER_FILE_BYTES_MAX {
            return Err(FileError::Malformed);
        }
        Ok(())
    }

    /// Call at the end of the form. Fails if the file is incomplete or too short.
    pub fn finish(&self) -> Result<(), FileError> {
        if !matches!(self.stage, Stage::Ended(_)) {
            return Err(FileError::Malformed);
        }
        if self.file_bytes < self.range.bytes_min {
            return Err(FileError::TooSmall(self.file_bytes, self.range));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
