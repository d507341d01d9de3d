//! The names of a database's WAL segments.
//! A name has the timeline, the high half of the position, and the number of the segment within those 4 GiB.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::directory::SEGMENT_MIB;
use super::protocol::is_segment;

const SEGMENTS_PER_HALF: u64 = 4096 / SEGMENT_MIB;

/// Segments sort as their names do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Segment {
    pub timeline: u32,
    pub number: u64,
}

impl Segment {
    pub(crate) fn containing(timeline: u32, position: u64) -> Segment {
        Segment { timeline, number: position / (SEGMENT_MIB << 20) }
    }

    pub(crate) fn parse(name: &str) -> Option<Segment> {
        if !is_segment(name) {
            return None;
        }
        let field = |start: usize| u32::from_str_radix(&name[start..start + 8], 16).ok();
        let number = u64::from(field(8)?) * SEGMENTS_PER_HALF + u64::from(field(16)?);
        Some(Segment { timeline: field(0)?, number })
    }

    pub(crate) fn next(self) -> Segment {
        Segment { number: self.number + 1, ..self }
    }
}

impl fmt::Display for Segment {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (high, low) = (self.number / SEGMENTS_PER_HALF, self.number % SEGMENTS_PER_HALF);
        write!(formatter, "{:08X}{high:08X}{low:08X}", self.timeline)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn only_names_of_segments_are_parsed(timeline: u32, position: u64, text in ".{0,23}") {
            let segment = Segment::containing(timeline, position);
            assert_eq!(Segment::parse(&segment.to_string()), Some(segment));
            assert_eq!(Segment::parse(&text), None);
        }
    }
}
