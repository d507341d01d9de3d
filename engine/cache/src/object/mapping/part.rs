//! Caches the range and the specific headers of each requested part of a multipart object.
//!
//! Only the origin knows them. A shard reuses them while the object's ETag, length and other headers are unchanged. A
//! part's response never creates a mapping.

use std::rc::Rc;

use http::HeaderMap;
use nilas_base::ByteRange;
use nilas_net::range::{RangeForm, SingleRange};

use super::Mapping;
use super::learned::{content_range, header_lines, length_of, strong_etag};
use crate::object::header::is_told_anew;
use crate::object::identity::{HomeHash, NameRef};

/// Parts cached per shard. A part that is displaced is requested again.
const PARTS_MAX: usize = 256;
/// A response with more bytes of header lines is not cached.
const LINES_BYTES_MAX: usize = 2048;

/// A request for a part.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PartAsked {
    /// Its number, from 1.
    pub number: u16,
    /// Whether the request wants the bytes, and not only the headers.
    pub body: bool,
    /// Whether the request wants the checksums.
    pub checksums: bool,
}

/// The origin's description of a part.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Part {
    etag: Box<str>,
    length: u64,
    /// Where it lies in its object.
    pub range: ByteRange,
    /// Header lines that a response for the whole object has too.
    common: Box<[u8]>,
    /// Header lines of this part alone.
    pub lines: Box<[u8]>,
}

impl Part {
    /// Parses the response to a request for a part. `None` if it does not prove the range and version, or is too long.
    pub(crate) fn told(status: u16, headers: &HeaderMap) -> Option<Part> {
        let etag = strong_etag(headers).filter(|_| status == 206)?;
        let (range, length) = content_range(headers)?;
        if headers.contains_key(http::header::TRANSFER_ENCODING)
            || length_of(headers) != Some(range.len())
        {
            return None;
        }
        let told = headers.iter().filter(|(name, _)| !is_told_anew(name.as_str()));
        let (own, common): (Vec<_>, Vec<_>) =
            told.partition(|(name, _)| is_of_a_part(name.as_str()));
        let (lines, common) = (header_lines(&own), header_lines(&common));
        let is_short = lines.len() + common.len() <= LINES_BYTES_MAX;
        is_short.then(|| Part { etag: etag.into(), length, range, common, lines })
    }

    /// Whether the part belongs to the version and headers of `mapping`.
    pub(crate) fn is_of(&self, mapping: &Mapping) -> bool {
        *self.etag == *mapping.etag
            && self.length == mapping.length
            && *self.common == *mapping.headers
    }

    /// The part's bytes as a range request.
    pub(crate) fn range_form(&self) -> RangeForm {
        let ByteRange { start: first, end } = self.range;
        RangeForm::Single(SingleRange::FromTo { first, last: end - 1 })
    }
}

/// Whether a header describes the part rather than the object.
fn is_of_a_part(name: &str) -> bool {
    name == "x-amz-mp-parts-count" || name.starts_with("x-amz-checksum-")
}

/// One shard's cached parts, by object name.
#[derive(Debug)]
pub(crate) struct PartTable {
    slots: Box<[Option<Slot>]>,
}

#[derive(Debug)]
struct Slot {
    bucket: Box<str>,
    key: Box<str>,
    asked: PartAsked,
    part: Rc<Part>,
}

impl Default for PartTable {
    fn default() -> PartTable {
        PartTable { slots: (0..PARTS_MAX).map(|_| None).collect() }
    }
}

impl PartTable {
    /// A cached part of the named object, which may belong to any version.
    pub(crate) fn find(
        &self,
        name: NameRef<'_>,
        hash: HomeHash,
        asked: PartAsked,
    ) -> Option<Rc<Part>> {
        let slot = self.slots[place(hash, asked)].as_ref()?;
        let is_it = *slot.bucket == *name.bucket && *slot.key == *name.key && slot.asked == asked;
        is_it.then(|| Rc::clone(&slot.part))
    }

    pub(crate) fn keep(&mut self, name: NameRef<'_>, hash: HomeHash, asked: PartAsked, part: Part) {
        let (bucket, key) = (name.bucket.into(), name.key.into());
        let slot = Slot { bucket, key, asked, part: Rc::new(part) };
        self.slots[place(hash, asked)] = Some(slot);
    }
}

fn place(hash: HomeHash, asked: PartAsked) -> usize {
    let PartAsked { number, body, checksums } = asked;
    let form = u64::from(number) << 2 | u64::from(body) << 1 | u64::from(checksums);
    let mixed = (hash.0 ^ form.wrapping_mul(0x9E37_79B9_7F4A_7C15)) >> 32;
    mixed as usize % PARTS_MAX
}

#[cfg(test)]
mod tests {
    use super::*;

    const ASKED: PartAsked = PartAsked { number: 2, body: true, checksums: false };
    const RESPONSE: [(&str, &str); 6] = [
        ("etag", "\"a-3\""),
        ("content-range", "bytes 10-19/25"),
        ("content-length", "10"),
        ("x-amz-mp-parts-count", "3"),
        ("x-amz-checksum-crc32", "AAAAAA=="),
        ("content-type", "text/csv"),
    ];

    fn headers(lines: &[(&str, &str)]) -> HeaderMap {
        let line = |(name, value): &(&str, &str)| {
            let name = http::HeaderName::from_bytes(name.as_bytes()).expect("a name");
            (name, http::HeaderValue::from_bytes(value.as_bytes()).expect("a value"))
        };
        lines.iter().map(line).collect()
    }

    fn part_with_header(name: &str, value: Option<&str>) -> Option<Part> {
        let mut headers = headers(&RESPONSE);
        headers.remove(name);
        if let Some(value) = value {
            let name = http::HeaderName::from_bytes(name.as_bytes()).expect("a name");
            headers.insert(name, http::HeaderValue::from_str(value).expect("a value"));
        }
        Part::told(206, &headers)
    }

    #[test]
    fn a_part_has_its_range_and_its_own_headers() {
        let part = Part::told(206, &headers(&RESPONSE)).expect("it is proven");
        assert_eq!((part.range, part.length), (ByteRange::new(10, 20), 25));
        assert_eq!(&*part.lines, b"x-amz-mp-parts-count: 3\r\nx-amz-checksum-crc32: AAAAAA==\r\n");
        assert_eq!(&*part.common, b"etag: \"a-3\"\r\ncontent-type: text/csv\r\n");
    }

    #[test]
    fn a_part_without_a_proven_range_and_version_is_rejected() {
        assert_eq!(Part::told(200, &headers(&RESPONSE)), None);
        for (name, value) in [
            ("etag", None),
            ("etag", Some("W/\"a\"")),
            ("content-range", None),
            ("content-range", Some("bytes */25")),
            ("content-range", Some("bytes 10-30/25")),
            ("content-length", None),
            ("content-length", Some("11")),
            ("transfer-encoding", Some("chunked")),
            ("x-amz-meta-long", Some(&*"a".repeat(LINES_BYTES_MAX))),
        ] {
            assert_eq!(part_with_header(name, value), None, "{name} {value:?}");
        }
    }

    #[test]
    fn a_cached_part_matches_only_the_same_request() {
        let mut table = PartTable::default();
        let name = NameRef { bucket: "lake", key: "key" };
        let part = || Part::told(206, &headers(&RESPONSE)).expect("it is proven");
        for number in 1..2000_u16 {
            let asked = PartAsked { number, ..ASKED };
            table.keep(name, HomeHash(7), asked, part());
            assert!(table.find(name, HomeHash(7), asked).is_some());
            let others = [
                PartAsked { body: false, ..asked },
                PartAsked { checksums: true, ..asked },
                PartAsked { number: number + 1, ..asked },
            ];
            assert!(others.iter().all(|it| table.find(name, HomeHash(7), *it).is_none()));
            let other = NameRef { key: "another", ..name };
            assert!(table.find(other, HomeHash(7), asked).is_none());
        }
        assert_eq!(table.slots.len(), PARTS_MAX);
    }
}
