//! A cursor that reads Avro's primitive values from a slice. Truncated input is an error.

use crate::fault::Fault;

/// A [`Fault`] without its path.
#[derive(Debug)]
pub(super) enum AvroError {
    Damaged(Box<str>),
    TooLarge(&'static str, usize),
    Unsupported(Box<str>),
}

impl AvroError {
    pub(super) fn damaged(what: impl Into<Box<str>>) -> AvroError {
        AvroError::Damaged(what.into())
    }

    /// Converts the error to a fault of the object at `path`.
    pub(super) fn at(self, path: &str) -> Fault {
        match self {
            AvroError::Damaged(what) => Fault::damaged(path, what),
            AvroError::TooLarge(what, limit) => Fault::too_large(path, what, limit as u64),
            AvroError::Unsupported(what) => Fault::unsupported(path, what),
        }
    }
}

pub(super) struct Cursor<'a> {
    bytes: &'a [u8],
}

impl<'a> Cursor<'a> {
    pub(super) fn new(bytes: &'a [u8]) -> Cursor<'a> {
        Cursor { bytes }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    pub(super) fn left(&self) -> usize {
        self.bytes.len()
    }

    pub(super) fn rest(&self) -> &'a [u8] {
        self.bytes
    }

    pub(super) fn byte(&mut self) -> Result<u8, AvroError> {
        let (first, rest) = self.bytes.split_first().ok_or_else(truncated)?;
        self.bytes = rest;
        Ok(*first)
    }

    pub(super) fn take(&mut self, count: usize) -> Result<&'a [u8], AvroError> {
        let (taken, rest) = self.bytes.split_at_checked(count).ok_or_else(truncated)?;
        self.bytes = rest;
        Ok(taken)
    }

    /// Avro's `int` and `long`: zigzag, seven bits a byte, the lowest first.
    pub(super) fn long(&mut self) -> Result<i64, AvroError> {
        let mut value = 0_u64;
        for (index, byte) in self.bytes.iter().take(10).enumerate() {
            value |= u64::from(byte & 0x7f) << (7 * index);
            if byte & 0x80 == 0 {
                self.bytes = &self.bytes[index + 1..];
                return Ok((value >> 1) as i64 ^ -((value & 1) as i64));
            }
        }
        Err(if self.bytes.len() < 10 {
            truncated()
        } else {
            AvroError::damaged("a varint is too long")
        })
    }

    /// Reads a length, and checks it against the remaining bytes.
    pub(super) fn length(&mut self) -> Result<usize, AvroError> {
        let length = usize::try_from(self.long()?)
            .map_err(|_| AvroError::damaged("a length is negative"))?;
        if length > self.left() { Err(truncated()) } else { Ok(length) }
    }

    /// Reads Avro `bytes`, or a `string` without validating its UTF-8.
    pub(super) fn bytes(&mut self) -> Result<&'a [u8], AvroError> {
        let length = self.length()?;
        self.take(length)
    }
}

fn truncated() -> AvroError {
    AvroError::damaged("truncated in the middle of a value")
}
