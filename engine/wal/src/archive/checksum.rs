//! The checksum of an archived file. It is an object of its own, written after the file, so it outlasts a copy that
//! drops metadata, and it shows that a file is missing. That of a partial file covers what the file had at that time.

use crc_fast::{CrcAlgorithm, Digest};
use serde::{Deserialize, Serialize};

use super::sealed::crc64_text;
use crate::name::FileName;

/// The longest checksum object that is read.
pub const CHECKSUM_BYTES_MAX: usize = 4 << 10;
const SUFFIX: &str = ".checksum";

/// The name of the object that has a file's checksum.
pub fn checksum_name(file: FileName) -> String {
    format!("{file}{SUFFIX}")
}

/// The file whose checksum an object has.
pub fn checked_file(name: &str) -> Option<FileName> {
    name.strip_suffix(SUFFIX)?.parse().ok()
}

/// The length and the CRC-64/NVME of some content.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Checksum {
    bytes: u64,
    crc64: String,
}

/// Computes a [`Checksum`] in steps.
pub(crate) struct Summing(Digest);

impl Summing {
    pub(crate) fn new() -> Summing {
        Summing(Digest::new(CrcAlgorithm::Crc64Nvme))
    }

    pub(crate) fn update(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    pub(crate) fn finish(self) -> Checksum {
        Checksum { bytes: self.0.get_amount(), crc64: crc64_text(self.0.finalize()) }
    }
}

impl Checksum {
    /// Of this content.
    pub fn of(content: &[u8]) -> Checksum {
        let mut summing = Summing::new();
        summing.update(content);
        summing.finish()
    }

    /// The length of the content.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Says how `content` differs from what was stored.
    pub fn check(&self, content: &[u8]) -> Result<(), String> {
        if content.len() as u64 != self.bytes {
            return Err(format!("it has {} bytes instead of {}", content.len(), self.bytes));
        }
        if Checksum::of(content) != *self {
            return Err("its checksum does not match".to_owned());
        }
        Ok(())
    }

    /// The same for an archived file. A partial one may have grown.
    pub fn check_file(&self, name: FileName, content: &[u8]) -> Result<(), String> {
        match name {
            FileName::Partial(_) => {
                self.check(content.get(..self.bytes as usize).unwrap_or(content))
            }
            _ => self.check(content),
        }
    }
}
