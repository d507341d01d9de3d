//! Positions in the WAL, and the names that Postgres gives its files.
//! A segment's name depends on the segment size, which is chosen for each database system.

use std::fmt;
use std::str::FromStr;

/// A byte position in the WAL, written as in Postgres: `0/16B3748`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Lsn(pub u64);

impl Lsn {
    /// The position so many bytes later.
    #[must_use]
    pub fn after(self, bytes: u64) -> Lsn {
        Lsn(self.0.saturating_add(bytes))
    }

    /// The bytes since an earlier position, or zero.
    pub fn since(self, earlier: Lsn) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
}

impl fmt::Display for Lsn {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{:X}/{:X}", self.0 >> 32, self.0 as u32)
    }
}

impl FromStr for Lsn {
    type Err = ();

    fn from_str(text: &str) -> Result<Lsn, ()> {
        let half = |text| u32::from_str_radix(text, 16).map(u64::from).map_err(drop);
        let (high, low) = text.split_once('/').ok_or(())?;
        Ok(Lsn(half(high)? << 32 | half(low)?))
    }
}

impl serde::Serialize for Lsn {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> serde::Deserialize<'de> for Lsn {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Lsn, D::Error> {
        let text = String::deserialize(deserializer)?;
        text.parse().map_err(|()| serde::de::Error::custom("expected a position such as 0/16B3748"))
    }
}

/// The size of a system's segments: a power of two from 1 MiB to 1 GiB.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(try_from = "u64")]
pub struct SegmentSize(u64);

impl TryFrom<u64> for SegmentSize {
    type Error = String;

    fn try_from(bytes: u64) -> Result<SegmentSize, String> {
        match bytes.is_power_of_two() && (1 << 20..=1 << 30).contains(&bytes) {
            true => Ok(SegmentSize(bytes)),
            false => Err(format!("{bytes} bytes is not the size of a WAL segment")),
        }
    }
}

impl SegmentSize {
    /// In bytes.
    pub fn bytes(self) -> u64 {
        self.0
    }

    /// The start of the segment that holds a position.
    pub fn round_down(self, at: Lsn) -> Lsn {
        Lsn(at.0 - at.0 % self.0)
    }

    /// The segment of a timeline that holds a position.
    pub fn segment(self, timeline: u32, at: Lsn) -> Segment {
        Segment {
            timeline,
            high: (at.0 >> 32) as u32,
            low: (u64::from(at.0 as u32) / self.0) as u32,
        }
    }

    /// The first position of a segment.
    pub fn start(self, segment: Segment) -> Lsn {
        Lsn(u64::from(segment.high) << 32).after(u64::from(segment.low) * self.0)
    }

    /// The position after a segment.
    pub fn end(self, segment: Segment) -> Lsn {
        self.start(segment).after(self.0)
    }

    /// The following segment of the same timeline.
    pub fn next(self, segment: Segment) -> Segment {
        self.segment(segment.timeline, self.end(segment))
    }
}

/// The name of a segment: 24 hexadecimal digits. The order is that of the names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Segment {
    /// Its timeline.
    pub timeline: u32,
    high: u32,
    low: u32,
}

impl fmt::Display for Segment {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{:08X}{:08X}{:08X}", self.timeline, self.high, self.low)
    }
}

impl FromStr for Segment {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Segment, Self::Err> {
        let expected = "expected the name of a WAL segment, such as 000000010000000000000002";
        let part = |range| text.get(range).and_then(parse_word).ok_or(expected);
        Ok(Segment { timeline: part(0..8)?, high: part(8..16)?, low: part(16..text.len())? })
    }
}

/// A file in an archive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileName {
    /// A complete segment.
    Segment(Segment),
    /// The beginning of a segment.
    Partial(Segment),
    /// The ancestors of a timeline.
    History(u32),
    /// The label of a base backup that began at this offset of a segment.
    Backup(Segment, u32),
}

impl FileName {
    /// The segment that it holds or refers to.
    pub fn segment(self) -> Option<Segment> {
        match self {
            FileName::Segment(it) | FileName::Partial(it) | FileName::Backup(it, _) => Some(it),
            FileName::History(_) => None,
        }
    }
}

impl fmt::Display for FileName {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            FileName::Segment(segment) => write!(formatter, "{segment}"),
            FileName::Partial(segment) => write!(formatter, "{segment}.partial"),
            FileName::History(timeline) => write!(formatter, "{timeline:08X}.history"),
            FileName::Backup(segment, offset) => write!(formatter, "{segment}.{offset:08X}.backup"),
        }
    }
}

impl FromStr for FileName {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<FileName, Self::Err> {
        let parsed = match text.split_once('.') {
            None => text.parse().ok().map(FileName::Segment),
            Some((stem, "partial")) => stem.parse().ok().map(FileName::Partial),
            Some((stem, "history")) => parse_word(stem).map(FileName::History),
            Some((stem, rest)) => {
                let offset = rest.strip_suffix(".backup").and_then(parse_word);
                stem.parse().ok().zip(offset).map(|(it, offset)| FileName::Backup(it, offset))
            }
        };
        parsed.ok_or("expected the name of a WAL file, such as 000000010000000000000002")
    }
}

/// Exactly eight upper-case hexadecimal digits.
fn parse_word(text: &str) -> Option<u32> {
    let is_word = text.len() == 8 && text.bytes().all(|it| matches!(it, b'0'..=b'9' | b'A'..=b'F'));
    u32::from_str_radix(text, 16).ok().filter(|_| is_word)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_those_of_postgres() {
        let at: Lsn = "2A/FF000028".parse().unwrap();
        for (mib, name, next) in [
            (1, "000000030000002A00000FF0", "000000030000002A00000FF1"),
            (16, "000000030000002A000000FF", "000000030000002B00000000"),
            (1024, "000000030000002A00000003", "000000030000002B00000000"),
        ] {
            let size = SegmentSize::try_from(mib << 20).unwrap();
            let segment = size.segment(3, at);
            assert_eq!([segment, size.next(segment)].map(|it| it.to_string()), [name, next]);
            assert_eq!(size.start(name.parse().unwrap()), size.round_down(at));
        }
        for name in ["0000000A.history", "000000010000000000000002.00000028.backup"] {
            assert_eq!(name.parse::<FileName>().unwrap().to_string(), name);
        }
        for name in ["", "pg_wal/RECOVERYXLOG", "0000000a.history", "0000000100000000000000020"] {
            assert!(name.parse::<FileName>().is_err(), "{name}");
        }
    }
}
