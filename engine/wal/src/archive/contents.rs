//! What an archive holds, and what it should hold. A missing segment is the end of the WAL only if nothing shows that
//! its timeline went on: a later segment, the history of a timeline that forked from it later, or a notice of a gap.

use std::collections::{BTreeMap, BTreeSet};

use crate::history::History;
use crate::name::{FileName, Lsn, Segment, SegmentSize};

/// The first and the last of consecutive segments that are missing or incomplete.
pub type Gap = (Segment, Segment);

/// The files of an archive.
#[derive(Debug)]
pub struct Contents {
    size: SegmentSize,
    /// Whether each is complete.
    segments: BTreeMap<Segment, bool>,
    histories: BTreeMap<u32, History>,
    /// How far other evidence shows each timeline to go.
    reached: BTreeMap<u32, Lsn>,
}

impl Contents {
    /// From a listing. Histories are added separately, since their content matters.
    pub fn new(size: SegmentSize, files: impl IntoIterator<Item = FileName>) -> Contents {
        let mut segments = BTreeMap::new();
        for file in files {
            if let FileName::Segment(segment) | FileName::Partial(segment) = file {
                *segments.entry(segment).or_default() |= file == FileName::Segment(segment);
            }
        }
        Contents { size, segments, histories: BTreeMap::new(), reached: BTreeMap::new() }
    }

    /// Adds the history of a timeline.
    pub fn add_history(&mut self, timeline: u32, history: History) {
        self.histories.insert(timeline, history);
    }

    /// Records that a timeline has WAL up to a position, whether or not the archive has that.
    pub fn add_reach(&mut self, timeline: u32, end: Lsn) {
        let reached = self.reached.entry(timeline).or_default();
        *reached = end.max(*reached);
    }

    /// The history of a timeline, if it was added.
    pub fn history(&self, timeline: u32) -> Option<&History> {
        self.histories.get(&timeline)
    }

    /// The number of bytes that a segment is known to have had.
    pub fn required_bytes(&self, segment: Segment) -> u64 {
        let start = self.size.start(segment);
        if start < self.size.round_down(self.fork(segment.timeline).unwrap_or_default()) {
            return 0;
        }
        self.known_end(segment.timeline).since(start).min(self.size.bytes())
    }

    /// The last file of the highest timeline.
    pub fn newest(&self) -> Option<FileName> {
        self.segments.last_key_value().map(|(segment, is_complete)| match is_complete {
            true => FileName::Segment(*segment),
            false => FileName::Partial(*segment),
        })
    }

    /// Where a timeline begins, if it has a history.
    pub fn fork(&self, timeline: u32) -> Option<Lsn> {
        self.histories.get(&timeline)?.fork()
    }

    /// Whether a segment was completed at some time, so that its absence is a gap.
    pub fn requires(&self, segment: Segment) -> bool {
        self.required_bytes(segment) == self.size.bytes()
    }

    /// The gaps of all timelines. What precedes the oldest files was pruned or never received, and is no gap.
    pub fn gaps(&self) -> Vec<Gap> {
        let timelines: BTreeSet<u32> = self.segments.keys().map(|it| it.timeline).collect();
        let mut gaps = Vec::new();
        for timeline in timelines {
            let first = self.starts(timeline).next().map(|(start, _)| start).unwrap_or_default();
            let is_reached = |fork: &Lsn| {
                self.segments
                    .keys()
                    .any(|it| it.timeline < timeline && self.size.start(*it) < *fork)
            };
            let fork = self.fork(timeline).filter(is_reached);
            let mut expected = fork.map_or(first, |it| self.size.round_down(it));
            let complete = self.starts(timeline).filter(|(_, is_complete)| *is_complete);
            for start in complete.map(|(start, _)| start).chain([self.required_end(timeline)]) {
                if start > expected {
                    let segment = |at| self.size.segment(timeline, at);
                    gaps.push((segment(expected), segment(Lsn(start.0 - 1))));
                }
                expected = expected.max(start.after(self.size.bytes()));
            }
        }
        gaps
    }

    /// The start of the last segment that a timeline is known to have reached.
    fn required_end(&self, timeline: u32) -> Lsn {
        self.size.round_down(self.known_end(timeline))
    }

    fn known_end(&self, timeline: u32) -> Lsn {
        let forks = self.histories.values().filter_map(|history| history.end_of(timeline));
        let last = self.starts(timeline).next_back().map(|(start, _)| start);
        forks.chain(last).chain(self.reached.get(&timeline).copied()).max().unwrap_or_default()
    }

    fn starts(&self, timeline: u32) -> impl DoubleEndedIterator<Item = (Lsn, bool)> {
        let range =
            self.size.segment(timeline, Lsn(0))..=self.size.segment(timeline, Lsn(u64::MAX));
        self.segments.range(range).map(|(it, is_complete)| (self.size.start(*it), *is_complete))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn segment(text: &str) -> Segment {
        let (timeline, number) = text.trim_end_matches('p').split_once('/').unwrap();
        format!("{timeline:0>8}{number:0>16}").parse().unwrap()
    }

    /// Files are `TIMELINE/NUMBER`, with a `p` if they are partial. Timeline 2 forks within segment 5.
    fn contents(files: &str, has_history: bool) -> Contents {
        let file = |text: &str| match text.ends_with('p') {
            true => FileName::Partial(segment(text)),
            false => FileName::Segment(segment(text)),
        };
        let mut contents = Contents::new((1 << 20).try_into().unwrap(), files.split(' ').map(file));
        if has_history {
            contents.add_history(2, History::parse(2, b"1 0/500100").unwrap());
        }
        contents
    }

    #[test]
    fn gaps_are_found_within_and_between_timelines() {
        for (files, has_history, gaps) in [
            ("1/3 1/4p 1/4 1/5p", false, vec![]),
            ("1/1 1/4 1/5p 1/6p", false, vec![("1/2", "1/3"), ("1/5", "1/5")]),
            ("1/4 1/5p 2/5 2/6p", true, vec![]),
            ("1/4 1/5 1/6 1/7p 2/5p", true, vec![]),
            ("1/2 1/3p 2/5p", true, vec![("1/3", "1/4")]),
            ("1/4 1/5p 2/7", true, vec![("2/5", "2/6")]),
            ("1/7 1/8p 2/7", true, vec![]),
        ] {
            let gaps: Vec<Gap> = gaps.iter().map(|(a, b)| (segment(a), segment(b))).collect();
            assert_eq!(contents(files, has_history).gaps(), gaps, "{files}");
        }
    }

    #[test]
    fn a_missing_segment_ends_the_wal_only_if_its_timeline_ends() {
        let contents = contents("1/2 2/7p", true);
        for required in ["1/1", "1/3", "1/4", "2/5", "2/6"] {
            assert!(contents.requires(segment(required)), "{required}");
        }
        for optional in ["1/5", "1/6", "2/4", "2/7", "2/8", "3/1"] {
            assert!(!contents.requires(segment(optional)), "{optional}");
        }
        assert_eq!(contents.required_bytes(segment("1/5")), 0x100);
    }

    #[test]
    fn wal_that_is_known_to_follow_the_last_file_is_a_gap() {
        let mut contents = contents("1/2 1/3p", false);
        contents.add_reach(1, Lsn(0x60_0010));
        assert_eq!(contents.gaps(), [(segment("1/3"), segment("1/5"))]);
        assert_eq!(contents.required_bytes(segment("1/6")), 0x10);
    }
}
