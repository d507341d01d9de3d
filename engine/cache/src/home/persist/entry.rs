//! The encoding of journal entries.
//!
//! An entry starts with the format version. Numbers are little-endian, strings and lists have a length prefix, and
//! trailing bytes are an error. The journal verifies integrity. This module validates the content, so that recovery
//! restores no mapping that a response could not have produced. `outline` interprets a sequence of entries.

use std::borrow::Cow;

use super::term::Term;
use crate::call::WriteId;
use crate::object::freshness::Voucher;
use crate::object::identity::HomeHash;
use crate::object::mapping::{Mapping, StoreClass};
use crate::object::purge_log::{Era, Home, Purged};

/// The format version. A journal with another version has another [`owner`](super::owner).
pub(crate) const ENTRY_VERSION: u8 = 2;
/// Keys per entry. Longer lists are split.
pub(crate) const KEYS_MAX: usize = 1024;
/// The limit on a recovered object's length, which keeps its block count below 2^32.
const OBJECT_BYTES_MAX: u64 = 1 << 50;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Entry<'a> {
    /// The node has started. Writes that were open will never get an end entry.
    Started,
    /// The mapping of an immutable object.
    Learnt(Learnt<'a>),
    /// A write is about to be relayed.
    Began(WriteId, Reach<'a>),
    /// A write has ended, with this outcome.
    Ended(WriteId, End),
    /// Keys that are held because of writes with an unknown outcome. Checkpoints write this entry.
    Held(Reach<'a>),
    /// A tombstone: the key's earlier mapping is invalid.
    Gone(HomeHash),
    /// A purge, by its number.
    Purged(Era, Purged<'a>),
    /// A purge at a former home, before the shard count changed. Only pooled devices and their mirrors have these.
    Inherited(Home, Era, Purged<'a>),
    /// This copy of the journal has every entry of a term.
    Term(Term),
    /// This copy is stale: no earlier entry counts.
    Reset,
}

/// The outcome of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// It has happened, or never will.
    Settled,
    /// It may still happen.
    Unknown,
}

/// The keys that a write or a hold affects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reach<'a> {
    /// Keys by hash. A collision only costs an origin request.
    Keys(Cow<'a, [HomeHash]>),
    Bucket(Cow<'a, str>),
    All,
}

/// A mapping, without the fields that are derived from it and the node's geometry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Learnt<'a> {
    pub bucket: &'a str,
    pub key: &'a str,
    pub etag: &'a str,
    pub length: u64,
    pub last_modified: Option<&'a str>,
    pub headers: &'a [u8],
    /// The header lines of the checksums, if they were fetched.
    pub checksums: Option<&'a [u8]>,
    /// The key's era when the mapping was requested.
    pub era: Era,
    /// Which store its blocks are in.
    pub class: StoreClass,
    /// See [`Mapping::tail_start`].
    pub tail_start: u64,
    /// Why the object counts as immutable.
    pub voucher: Voucher,
}

/// The bytes are not a valid entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a journal entry is malformed")]
pub struct NoEntry;

const STARTED: u8 = 1;
const LEARNT: u8 = 2;
const BEGAN: u8 = 3;
const ENDED: u8 = 4;
const HELD: u8 = 5;
const GONE: u8 = 6;
const PURGED: u8 = 7;
const TERM: u8 = 8;
const RESET: u8 = 9;
const INHERITED: u8 = 10;

impl<'a> Learnt<'a> {
    pub fn of(mapping: &'a Mapping, voucher: Voucher) -> Learnt<'a> {
        Learnt {
            bucket: &mapping.name.bucket,
            key: &mapping.name.key,
            etag: &mapping.etag,
            length: mapping.length,
            last_modified: mapping.last_modified.as_deref(),
            headers: &mapping.headers,
            checksums: mapping.checksums.as_deref(),
            era: mapping.era,
            class: mapping.class,
            tail_start: mapping.tail_start,
            voucher,
        }
    }

    fn is_possible(&self) -> bool {
        let texts = [self.bucket, self.key, self.etag];
        let is_named = texts.iter().all(|text| !text.is_empty());
        let is_strong = !self.etag.starts_with("W/") && is_value(self.etag.as_bytes());
        is_named
            && is_strong
            && self.length < OBJECT_BYTES_MAX
            && self.last_modified.is_none_or(|text| is_value(text.as_bytes()))
            && are_header_lines(self.headers)
            && self.checksums.is_none_or(are_header_lines)
    }
}

impl Entry<'_> {
    /// `None` if a string or a key list is too long for the format.
    pub fn encode(&self) -> Option<Vec<u8>> {
        let mut fields = Fields { bytes: vec![ENTRY_VERSION], is_whole: true };
        match self {
            Entry::Started => fields.byte(STARTED),
            Entry::Learnt(learnt) => fields.byte(LEARNT).learnt(learnt),
            Entry::Began(write, reach) => fields.byte(BEGAN).number(write.0).reach(reach),
            Entry::Ended(write, end) => {
                fields.byte(ENDED).number(write.0).byte(u8::from(*end == End::Unknown))
            }
            Entry::Held(reach) => fields.byte(HELD).reach(reach),
            Entry::Gone(hash) => fields.byte(GONE).number(hash.0),
            Entry::Purged(era, purged) => fields.byte(PURGED).number(era.0).purged(purged),
            Entry::Term(term) => {
                fields.byte(TERM).number(term.id).numbers(&term.members).numbers(&term.ancestors)
            }
            Entry::Inherited(home, era, purged) => {
                fields.byte(INHERITED).number(u64::from(home.shards) << 16 | u64::from(home.shard));
                fields.number(era.0).purged(purged)
            }
            Entry::Reset => fields.byte(RESET),
        };
        fields.is_whole.then_some(fields.bytes)
    }
}

impl<'a> Entry<'a> {
    pub fn decode(bytes: &'a [u8]) -> Result<Entry<'a>, NoEntry> {
        match Entry::decode_again(bytes) {
            Ok(Entry::Learnt(learnt)) if !learnt.is_possible() => Err(NoEntry),
            decoded => decoded,
        }
    }

    /// Reads an entry that [`Entry::decode`] has accepted, without validating its headers again.
    pub(crate) fn decode_again(bytes: &'a [u8]) -> Result<Entry<'a>, NoEntry> {
        let mut rest = Rest(bytes);
        let entry = entry(&mut rest).ok_or(NoEntry)?;
        if rest.0.is_empty() { Ok(entry) } else { Err(NoEntry) }
    }
}

fn entry<'a>(rest: &mut Rest<'a>) -> Option<Entry<'a>> {
    if rest.byte()? != ENTRY_VERSION {
        return None;
    }
    Some(match rest.byte()? {
        STARTED => Entry::Started,
        LEARNT => Entry::Learnt(rest.learnt()?),
        BEGAN => Entry::Began(WriteId(rest.number()?), rest.reach()?),
        ENDED => {
            let write = WriteId(rest.number()?);
            Entry::Ended(write, if rest.flag()? { End::Unknown } else { End::Settled })
        }
        HELD => Entry::Held(rest.reach()?),
        GONE => Entry::Gone(HomeHash(rest.number()?)),
        PURGED => Entry::Purged(Era(rest.number()?), rest.purged()?),
        TERM => Entry::Term(Term {
            id: rest.number()?,
            members: rest.numbers()?,
            ancestors: rest.numbers()?,
        }),
        INHERITED => Entry::Inherited(rest.home()?, Era(rest.number()?), rest.purged()?),
        RESET => Entry::Reset,
        _ => return None,
    })
}

/// Whether the bytes are a valid header value.
fn is_value(bytes: &[u8]) -> bool {
    value_length(bytes) == bytes.len()
}

/// The number of bytes before the first control character other than a tab.
fn value_length(bytes: &[u8]) -> usize {
    const ONES: u64 = u64::MAX / 0xff;
    let mut rest = bytes;
    // Skips eight bytes at a time while all are from 0x20 to 0x7e: the first other one sets its high bit.
    while let Some((chunk, later)) = rest.split_first_chunk() {
        let word = u64::from_le_bytes(*chunk);
        if (word.wrapping_sub(0x20 * ONES) | word.wrapping_add(ONES)) & (0x80 * ONES) != 0 {
            break;
        }
        rest = later;
    }
    while let [b'\t' | 0x20..=0x7e | 0x80.., later @ ..] = rest {
        rest = later;
    }
    bytes.len() - rest.len()
}

/// Whether the bytes are header lines in the format that `mapping::learned` produces.
fn are_header_lines(mut bytes: &[u8]) -> bool {
    while !bytes.is_empty() {
        let mut rest = bytes;
        // The name has visible characters other than the colon.
        while let [b'!'..=b'9' | b';'..=b'~', later @ ..] = rest {
            rest = later;
        }
        let [b':', b' ', value @ ..] = rest else { return false };
        match &value[value_length(value)..] {
            [b'\r', b'\n', later @ ..] if rest.len() < bytes.len() => bytes = later,
            _ => return false,
        }
    }
    true
}

/// An entry that is being encoded.
struct Fields {
    bytes: Vec<u8>,
    is_whole: bool,
}

impl Fields {
    fn byte(&mut self, byte: u8) -> &mut Fields {
        self.bytes.push(byte);
        self
    }

    fn number(&mut self, number: u64) -> &mut Fields {
        self.bytes.extend_from_slice(&number.to_le_bytes());
        self
    }

    fn numbers(&mut self, numbers: &[u64]) -> &mut Fields {
        self.number(numbers.len() as u64);
        numbers.iter().fold(self, |fields, number| fields.number(*number))
    }

    fn text(&mut self, bytes: &[u8]) -> &mut Fields {
        self.is_whole &= u16::try_from(bytes.len()).is_ok();
        self.bytes.extend_from_slice(&(bytes.len() as u16).to_le_bytes());
        self.bytes.extend_from_slice(bytes);
        self
    }

    fn text_if_any(&mut self, bytes: Option<&[u8]>) -> &mut Fields {
        match bytes {
            Some(bytes) => self.byte(1).text(bytes),
            None => self.byte(0),
        }
    }

    fn learnt(&mut self, learnt: &Learnt<'_>) -> &mut Fields {
        self.text(learnt.bucket.as_bytes()).text(learnt.key.as_bytes());
        self.text(learnt.etag.as_bytes()).number(learnt.length);
        self.text_if_any(learnt.last_modified.map(str::as_bytes));
        self.text(learnt.headers).text_if_any(learnt.checksums).number(learnt.era.0);
        self.byte(u8::from(learnt.class == StoreClass::Data)).number(learnt.tail_start);
        self.byte(match learnt.voucher {
            Voucher::Rule => 0,
            Voucher::Table => 1,
            Voucher::Catalog => 2,
        })
    }

    fn reach(&mut self, reach: &Reach<'_>) -> &mut Fields {
        match reach {
            Reach::Keys(hashes) => {
                self.is_whole &= hashes.len() <= KEYS_MAX;
                self.byte(0).number(hashes.len() as u64);
                hashes.iter().for_each(|hash| {
                    self.number(hash.0);
                });
                self
            }
            Reach::Bucket(bucket) => self.byte(1).text(bucket.as_bytes()),
            Reach::All => self.byte(2),
        }
    }

    fn purged(&mut self, purged: &Purged<'_>) -> &mut Fields {
        match purged {
            Purged::Key(hash) => self.byte(0).number(hash.0),
            Purged::Slot(slot) => self.byte(1).number(u64::from(*slot)),
            Purged::Prefix(bucket, prefix) => {
                self.byte(2).text(bucket.as_bytes()).text(prefix.as_bytes())
            }
            Purged::Bucket(bucket) => self.byte(3).text(bucket.as_bytes()),
            Purged::All => self.byte(4),
        }
    }
}

/// The undecoded rest of an entry.
struct Rest<'a>(&'a [u8]);

impl<'a> Rest<'a> {
    fn bytes(&mut self, count: usize) -> Option<&'a [u8]> {
        let (now, later) = self.0.split_at_checked(count)?;
        self.0 = later;
        Some(now)
    }

    fn byte(&mut self) -> Option<u8> {
        self.bytes(1).map(|bytes| bytes[0])
    }

    fn flag(&mut self) -> Option<bool> {
        match self.byte()? {
            0 => Some(false),
            1 => Some(true),
            _ => None,
        }
    }

    fn voucher(&mut self) -> Option<Voucher> {
        match self.byte()? {
            0 => Some(Voucher::Rule),
            1 => Some(Voucher::Table),
            2 => Some(Voucher::Catalog),
            _ => None,
        }
    }

    fn number(&mut self) -> Option<u64> {
        let (now, later) = self.0.split_first_chunk()?;
        self.0 = later;
        Some(u64::from_le_bytes(*now))
    }

    fn numbers(&mut self) -> Option<Vec<u64>> {
        (0..self.number()?).map(|_| self.number()).collect()
    }

    fn lines(&mut self) -> Option<&'a [u8]> {
        let (now, later) = self.0.split_first_chunk()?;
        self.0 = later;
        self.bytes(usize::from(u16::from_le_bytes(*now)))
    }

    fn text(&mut self) -> Option<&'a str> {
        std::str::from_utf8(self.lines()?).ok()
    }

    fn learnt(&mut self) -> Option<Learnt<'a>> {
        Some(Learnt {
            bucket: self.text()?,
            key: self.text()?,
            etag: self.text()?,
            length: self.number()?,
            last_modified: if self.flag()? { Some(self.text()?) } else { None },
            headers: self.lines()?,
            checksums: if self.flag()? { Some(self.lines()?) } else { None },
            era: Era(self.number()?),
            class: if self.flag()? { StoreClass::Data } else { StoreClass::Metadata },
            tail_start: self.number()?,
            voucher: self.voucher()?,
        })
    }

    fn reach(&mut self) -> Option<Reach<'a>> {
        match self.byte()? {
            0 => {
                let count = usize::try_from(self.number()?).ok().filter(|it| *it <= KEYS_MAX)?;
                let hashes = (0..count).map(|_| self.number().map(HomeHash));
                Some(Reach::Keys(hashes.collect::<Option<Vec<_>>>()?.into()))
            }
            1 => Some(Reach::Bucket(self.text()?.into())),
            2 => Some(Reach::All),
            _ => None,
        }
    }

    fn home(&mut self) -> Option<Home> {
        let number = self.number()?;
        let home = Home { shard: number as u16, shards: u16::try_from(number >> 16).ok()? };
        (home.shard < home.shards).then_some(home)
    }

    fn purged(&mut self) -> Option<Purged<'a>> {
        Some(match self.byte()? {
            0 => Purged::Key(HomeHash(self.number()?)),
            1 => Purged::Slot(u16::try_from(self.number()?).ok()?),
            2 => Purged::Prefix(self.text()?, self.text()?),
            3 => Purged::Bucket(self.text()?),
            4 => Purged::All,
            _ => return None,
        })
    }
}

#[cfg(test)]
mod tests;
