//! The headers that the read path uses. The parser classifies each name once, so later lookups
//! compare no strings.

/// A header name, or a family of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Known {
    Host,
    Expect,
    Connection,
    ContentLength,
    TransferEncoding,
    Range,
    Origin,
    Authorization,
    CacheControl,
    AmzDate,
    AmzContentSha256,
    /// Any name that begins with `if-`.
    Condition,
    /// Any other name that begins with `x-amz-`.
    OtherAmz,
    Other,
}

const KNOWN_COUNT: usize = Known::Other as usize + 1;
/// The order of fields is recorded completely for heads with up to this many.
pub(crate) const ORDERED_FIELDS_MAX: usize = 31;

impl Known {
    /// Whether the variant covers several header names.
    pub(crate) fn is_family(self) -> bool {
        matches!(self, Known::Condition | Known::OtherAmz | Known::Other)
    }

    /// `name` must be a token, as the parser guarantees.
    #[inline]
    pub(crate) fn of(name: &[u8]) -> Known {
        match name.len() {
            4 if begins(name, b"host") => Known::Host,
            5 if begins(name, b"range") => Known::Range,
            6 if begins(name, b"expect") => Known::Expect,
            6 if begins(name, b"origin") => Known::Origin,
            10 if begins(name, b"x-amz-date") => Known::AmzDate,
            10 if begins(name, b"connection") => Known::Connection,
            13 if begins(name, b"authorization") => Known::Authorization,
            13 if begins(name, b"cache-control") => Known::CacheControl,
            14 if begins(name, b"content-length") => Known::ContentLength,
            17 if begins(name, b"transfer-encoding") => Known::TransferEncoding,
            20 if begins(name, b"x-amz-content-sha256") => Known::AmzContentSha256,
            _ if begins(name, b"x-amz-") => Known::OtherAmz,
            _ if begins(name, b"if-") => Known::Condition,
            _ => Known::Other,
        }
    }
}

/// Case-insensitive prefix test. Setting bit 5 lowercases a letter, and turns no other token byte
/// into a letter, digit or `-`.
#[inline(always)]
fn begins<const N: usize>(name: &[u8], lower: &[u8; N]) -> bool {
    let differences =
        |start: &[u8; N]| (0..N).fold(0, |all, at| all | ((start[at] | 0x20) ^ lower[at]));
    name.first_chunk().is_some_and(|start| differences(start) == 0)
}

/// The count and last position of each known header.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct KnownFields {
    counts: [u8; KNOWN_COUNT],
    last: [u8; KNOWN_COUNT],
    /// The kinds of the last 32 fields, as four nonzero bits each.
    pub(super) order: u128,
}

impl KnownFields {
    #[inline]
    pub(super) fn add(&mut self, known: Known, position: usize) {
        self.counts[known as usize] += 1;
        self.last[known as usize] = position as u8;
        self.order = self.order << 4 | (known as u128 + 1);
    }

    #[inline]
    pub(super) fn count(&self, known: Known) -> usize {
        self.counts[known as usize].into()
    }

    /// The header's position, if it occurs exactly once.
    #[inline]
    pub(super) fn only(&self, known: Known) -> Option<usize> {
        (self.count(known) == 1).then_some(self.last[known as usize].into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    proptest::proptest! {
        #[test]
        fn tokens_are_compared_without_case(at in 0..20_usize, token in "[-!#$%&'*+.^_`|~0-9A-Za-z]") {
            let mut name = *b"X-Amz-Content-Sha256";
            name[at] = token.as_bytes()[0];
            let is_same = name.eq_ignore_ascii_case(b"x-amz-content-sha256");
            assert_eq!(Known::of(&name) == Known::AmzContentSha256, is_same);
        }
    }
}
