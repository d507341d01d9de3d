//! Large data outside the log: how it is cut into stripes and fragments, and where those are.

use std::fmt;
use std::ops::Range;
use std::str::FromStr;

use nilas_base::ByteRange;
use serde::{Deserialize, Serialize};

use crate::{BlobId, ChunkId, Holder, code};

/// The most fragments of a blob.
pub const FRAGMENTS_MAX: u8 = 16;
/// The most nodes whose loss can be tolerated.
pub const TOLERATE_MAX: u8 = 4;

/// How a blob is coded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Geometry {
    /// Data fragments (k). Any k fragments rebuild the blob.
    pub data: u8,
    /// Parity fragments (m).
    pub parity: u8,
    /// Fragments that must be synced before the blob is durable (w).
    pub quorum: u8,
}

impl Geometry {
    /// The default for a tolerance on so many nodes; `None` if they are too few.
    pub fn fitting(tolerate: u8, nodes: usize) -> Option<Geometry> {
        let nodes = u8::try_from(nodes).unwrap_or(u8::MAX);
        let data = [4, 2].into_iter().find(|data| data + tolerate < nodes).unwrap_or(1);
        // A spare copy would cost as much as the object, and without one a failure still leaves enough to relay it.
        let parity = tolerate + u8::from(data > 1);
        (data + parity <= nodes).then_some(Geometry { data, parity, quorum: data + tolerate })
    }

    /// Data and parity fragments together.
    pub fn fragments(self) -> usize {
        usize::from(self.data) + usize::from(self.parity)
    }

    /// Says why the geometry cannot keep a tolerance.
    pub fn check(self, tolerate: u8) -> Result<(), String> {
        let (least, most) = (usize::from(self.data) + usize::from(tolerate), self.fragments());
        if self.data == 0 || most > FRAGMENTS_MAX.into() {
            return Err(format!(
                "geometry {self} needs K of at least 1, and K + M of at most {FRAGMENTS_MAX}"
            ));
        }
        if !(least..=most).contains(&self.quorum.into()) {
            return Err(format!(
                "geometry {self} cannot tolerate {tolerate}: W must be at least K + {tolerate} = \
                 {least}, and at most K + M = {most}"
            ));
        }
        Ok(())
    }
}

impl fmt::Display for Geometry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{},{},{}", self.data, self.parity, self.quorum)
    }
}

impl FromStr for Geometry {
    type Err = String;

    fn from_str(text: &str) -> Result<Geometry, String> {
        let numbers: Result<Vec<u8>, _> = text.split(',').map(|it| it.trim().parse()).collect();
        match numbers.as_deref() {
            Ok(&[data, parity, quorum]) => Ok(Geometry { data, parity, quorum }),
            _ => Err(format!(
                "{text:?} is not a geometry; write the data, parity and required fragments as \
                 K,M,W, such as 4,2,5"
            )),
        }
    }
}

/// A staged blob.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Blob {
    /// Which.
    pub id: BlobId,
    /// Its length in bytes.
    pub length: u64,
    /// Its data fragments.
    pub data: u8,
    /// The length of a chunk in all stripes but the last; even.
    pub chunk_bytes: u32,
    /// Where each fragment is, data first. A fragment without a holder is missing.
    pub holders: Vec<Option<Holder>>,
}

impl Blob {
    /// The length of all stripes but the last.
    pub(crate) fn stripe_bytes(&self) -> u64 {
        u64::from(self.data) * u64::from(self.chunk_bytes)
    }

    /// Its parity fragments.
    pub fn parity(&self) -> u8 {
        self.holders.len() as u8 - self.data
    }

    /// The stripes that hold a range.
    pub fn stripes(&self, range: ByteRange) -> Range<u32> {
        let first = (range.start / self.stripe_bytes()) as u32;
        first..if range.is_empty() { first } else { range.end.div_ceil(self.stripe_bytes()) as u32 }
    }

    /// All its bytes.
    pub fn whole(&self) -> ByteRange {
        ByteRange::new(0, self.length)
    }

    /// The bytes in a stripe.
    pub fn stripe_range(&self, stripe: u32) -> ByteRange {
        let start = u64::from(stripe) * self.stripe_bytes();
        ByteRange::new(start, self.length.min(start + self.stripe_bytes()))
    }

    /// The length of a stripe's chunks.
    pub fn chunk_length(&self, stripe: u32) -> usize {
        code::chunk_bytes(self.data, self.stripe_range(stripe).len() as usize)
    }

    /// The data fragments that hold a range within a stripe, each with the wanted part of its chunk.
    pub fn pieces(&self, stripe: u32, range: ByteRange) -> Vec<(usize, Range<usize>)> {
        let (first, length) = (self.stripe_range(stripe).start, self.chunk_length(stripe) as u64);
        let piece = |fragment: usize| {
            let start = first + fragment as u64 * length;
            let wanted = range.intersection(self.stripe_range(stripe))?;
            let wanted = wanted.intersection(ByteRange::new(start, start + length))?;
            Some((fragment, (wanted.start - start) as usize..(wanted.end - start) as usize))
        };
        (0..self.data.into()).filter_map(piece).collect()
    }

    /// One of its chunks.
    pub fn chunk(&self, stripe: u32, fragment: usize) -> ChunkId {
        ChunkId { blob: self.id, stripe, fragment: fragment as u8 }
    }
}
