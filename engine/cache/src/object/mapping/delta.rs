//! Encodes a mapping as its differences from another one, the *base*. Any base gives the mapping back exactly; a similar
//! one makes the encoding short. The bytes never leave the process, so the format may change and decoding trusts it.

use std::sync::Arc;

use super::{Mapping, StoreClass};
use crate::object::identity::{HomeHash, ObjectName};
use crate::object::purge_log::Era;

/// The tags of header lines. This one ends them.
const END: u8 = 0;
/// The line equals the base's line of the same number.
const SAME: u8 = 1;
/// The line's differences from that line follow.
const CHANGED: u8 = 2;
/// As `CHANGED`, but without the line's value, which is the ETag. The next tag stands for the modification time.
const REPEATS: u8 = 3;

/// Appends values to a buffer.
pub(super) struct Writer<'a>(pub(super) &'a mut Vec<u8>);

/// Reads values from the front of a slice.
pub(super) struct Reader<'a>(pub(super) &'a [u8]);

impl Writer<'_> {
    pub(super) fn bytes(&mut self, bytes: &[u8]) {
        self.0.extend_from_slice(bytes);
    }

    /// LEB128.
    pub(super) fn number(&mut self, mut number: u64) {
        while number >= 0x80 {
            self.0.push(number as u8 | 0x80);
            number >>= 7;
        }
        self.0.push(number as u8);
    }

    /// Up to eight in one byte, the first in its lowest bit.
    pub(super) fn flags<const N: usize>(&mut self, flags: [bool; N]) {
        self.0.push(flags.iter().rev().fold(0, |byte, flag| byte << 1 | u8::from(*flag)));
    }

    pub(super) fn mapping(&mut self, mapping: &Mapping, base: &Mapping) {
        let is_data = mapping.class == StoreClass::Data;
        self.flags([is_data, mapping.last_modified.is_some(), mapping.checksums.is_some()]);
        self.bytes(&mapping.home_hash.0.to_le_bytes());
        self.bytes(&mapping.version);
        self.number(mapping.length);
        self.number(mapping.tail_start ^ mapping.length);
        self.number(mapping.era.0 ^ base.era.0);
        for (text, base) in texts(mapping).into_iter().zip(texts(base)) {
            self.text(text, base);
        }
        let [_, _, repeated @ ..] = texts(mapping);
        for (lines, base) in line_groups(mapping).into_iter().zip(line_groups(base)) {
            self.lines(lines, base, repeated);
        }
    }

    /// The lengths of the start and the end that it shares with `base`, and what lies between them. The leading hex
    /// digits of that, as in most ETags, take half a byte each.
    fn text(&mut self, text: &[u8], base: &[u8]) {
        let start = text.iter().zip(base).take_while(|(one, other)| one == other).count();
        let backwards = text[start..].iter().rev().zip(base.iter().rev());
        let end = backwards.take_while(|(one, other)| one == other).count();
        let middle = &text[start..text.len() - end];
        let pairs =
            middle.iter().take_while(|it| matches!(it, b'0'..=b'9' | b'a'..=b'f')).count() / 2;
        let (digits, rest) = middle.split_at(2 * pairs);
        for number in [start, end, pairs, rest.len()] {
            self.number(number as u64);
        }
        // Without a branch, which the random digits of an ETag would mispredict. Only letters have bit 6 set.
        let value = |digit: u8| (digit & 0xf) + 9 * (digit >> 6);
        self.0.extend(
            digits.as_chunks::<2>().0.iter().map(|&[high, low]| value(high) << 4 | value(low)),
        );
        self.bytes(rest);
    }

    fn lines(&mut self, lines: &[u8], mut base: &[u8], repeated: [&[u8]; 2]) {
        let mut rest = lines;
        while !rest.is_empty() {
            let (line, base) = (take_line(&mut rest), take_line(&mut base));
            if line == base {
                self.0.push(SAME);
                continue;
            }
            let shortened = (REPEATS..).zip(repeated).find_map(|(tag, value)| {
                let name = line.strip_suffix(b"\r\n")?.strip_suffix(value)?;
                (!value.is_empty()).then_some((tag, name))
            });
            let (tag, text) = shortened.unwrap_or((CHANGED, line));
            self.0.push(tag);
            self.text(text, base);
        }
        self.0.push(END);
    }
}

impl<'a> Reader<'a> {
    fn take(&mut self, count: usize) -> &'a [u8] {
        let (taken, rest) = self.0.split_at(count);
        self.0 = rest;
        taken
    }

    pub(super) fn bytes<const N: usize>(&mut self) -> [u8; N] {
        self.take(N).try_into().expect("so many were taken")
    }

    pub(super) fn number(&mut self) -> u64 {
        let (mut number, mut shift) = (0, 0);
        loop {
            let [byte] = self.bytes();
            number |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return number;
            }
            shift += 7;
        }
    }

    pub(super) fn flags<const N: usize>(&mut self) -> [bool; N] {
        let [byte] = self.bytes();
        std::array::from_fn(|bit| byte >> bit & 1 == 1)
    }

    pub(super) fn mapping(&mut self, base: &Mapping) -> Mapping {
        let [is_data, has_last_modified, has_checksums] = self.flags();
        let home_hash = HomeHash(u64::from_le_bytes(self.bytes()));
        let version = self.bytes();
        let length = self.number();
        let tail_start = self.number() ^ length;
        let era = Era(self.number() ^ base.era.0);
        let mut buffer = Vec::with_capacity(base.headers.len() + self.0.len());
        let [bucket, key, etag, last_modified] = texts(base).map(|base| {
            buffer.clear();
            self.text(base, &mut buffer);
            Box::<str>::from(std::str::from_utf8(&buffer).expect("it was a string"))
        });
        let [headers, checksums] = line_groups(base).map(|base| {
            buffer.clear();
            self.lines(base, [etag.as_bytes(), last_modified.as_bytes()], &mut buffer);
            Box::<[u8]>::from(&buffer[..])
        });
        Mapping {
            name: Arc::new(ObjectName { bucket, key }),
            home_hash,
            version,
            etag,
            length,
            last_modified: has_last_modified.then_some(last_modified),
            headers,
            checksums: has_checksums.then_some(checksums),
            era,
            class: if is_data { StoreClass::Data } else { StoreClass::Metadata },
            tail_start,
        }
    }

    fn text(&mut self, base: &[u8], out: &mut Vec<u8>) {
        let [start, end, pairs, rest] = std::array::from_fn(|_| self.number() as usize);
        out.extend_from_slice(&base[..start]);
        let at = out.len();
        out.resize(at + 2 * pairs, 0);
        hex::encode_to_slice(self.take(pairs), &mut out[at..]).expect("the lengths agree");
        out.extend_from_slice(self.take(rest));
        out.extend_from_slice(&base[base.len() - end..]);
    }

    fn lines(&mut self, mut base: &[u8], repeated: [&[u8]; 2], out: &mut Vec<u8>) {
        loop {
            let base = take_line(&mut base);
            match self.bytes() {
                [END] => return,
                [SAME] => out.extend_from_slice(base),
                [CHANGED] => self.text(base, out),
                [tag] => {
                    self.text(base, out);
                    out.extend_from_slice(repeated[usize::from(tag - REPEATS)]);
                    out.extend_from_slice(b"\r\n");
                }
            }
        }
    }
}

fn texts(mapping: &Mapping) -> [&[u8]; 4] {
    let last_modified = mapping.last_modified.as_deref().unwrap_or_default();
    [&*mapping.name.bucket, &*mapping.name.key, &*mapping.etag, last_modified].map(str::as_bytes)
}

fn line_groups(mapping: &Mapping) -> [&[u8]; 2] {
    [&mapping.headers, mapping.checksums.as_deref().unwrap_or_default()]
}

/// Splits off the first line with its line feed. It is empty after the last one.
fn take_line<'a>(lines: &mut &'a [u8]) -> &'a [u8] {
    let end = memchr::memchr(b'\n', lines).map_or(lines.len(), |at| at + 1);
    let (line, rest) = lines.split_at(end);
    *lines = rest;
    line
}
