//! Timeline history files, and the decision which timeline a stream receives next.
//! A file lists the ancestors of its timeline, oldest first, each with the position at which it was left.

use std::cmp::Ordering;

use crate::name::Lsn;

/// A timeline and its ancestors.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct History {
    timeline: u32,
    /// In ascending order of timelines.
    ancestors: Vec<(u32, Lsn)>,
}

/// What a stream does next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// The server has the continuation of its timeline.
    Continue,
    /// It leaves its timeline for this one, which forks at this position.
    Switch(u32, Lsn),
    /// The server's timeline is older, or has no ancestor in common with the stream's.
    Unrelated,
}

impl History {
    /// Reads the file of a timeline; that of timeline 1 is empty. `None` if it is malformed.
    pub fn parse(timeline: u32, content: &[u8]) -> Option<History> {
        let (text, mut ancestors) = (String::from_utf8_lossy(content), Vec::<(u32, Lsn)>::new());
        for line in text.lines().map(str::trim).filter(|it| !it.is_empty() && !it.starts_with('#'))
        {
            let mut words = line.split_whitespace();
            let (ancestor, end) = (words.next()?.parse().ok()?, words.next()?.parse().ok()?);
            if ancestor >= timeline || ancestors.last().is_some_and(|last| last.0 >= ancestor) {
                return None;
            }
            ancestors.push((ancestor, end));
        }
        Some(History { timeline, ancestors })
    }

    /// The ancestors, oldest first, each with the position at which it was left.
    pub fn ancestors(&self) -> &[(u32, Lsn)] {
        &self.ancestors
    }

    /// The timeline on which the WAL at a position was written.
    pub fn timeline_at(&self, at: Lsn) -> u32 {
        let ancestor = self.ancestors.iter().find(|(_, end)| at < *end);
        ancestor.map_or(self.timeline, |(ancestor, _)| *ancestor)
    }

    /// Whether the WAL of a timeline up to `end` is part of this history.
    pub fn includes(&self, timeline: u32, end: Lsn) -> bool {
        timeline == self.timeline || self.end_of(timeline).is_some_and(|left| end <= left)
    }

    /// Where its timeline forks from its parent.
    pub fn fork(&self) -> Option<Lsn> {
        self.ancestors.last().map(|(_, end)| *end)
    }

    /// Where an ancestor was left.
    pub fn end_of(&self, timeline: u32) -> Option<Lsn> {
        self.ancestors.iter().find(|(it, _)| *it == timeline).map(|(_, end)| *end)
    }

    /// For a stream that has received `timeline` up to `end`, from a server with this history.
    pub(crate) fn step(&self, timeline: u32, end: Lsn) -> Step {
        match timeline.cmp(&self.timeline) {
            Ordering::Equal => Step::Continue,
            Ordering::Greater => Step::Unrelated,
            Ordering::Less if self.end_of(timeline).is_some_and(|left| end < left) => {
                Step::Continue
            }
            // After a point-in-time recovery, the stream's timeline need not be an ancestor at all.
            Ordering::Less => {
                let older = self.ancestors.partition_point(|(it, _)| *it <= timeline);
                let next = self.ancestors.get(older).map_or(self.timeline, |(it, _)| *it);
                let fork = self.ancestors[..older].last();
                fork.map_or(Step::Unrelated, |(_, fork)| Step::Switch(next, *fork))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stream_finishes_each_ancestor_and_skips_abandoned_timelines() {
        let file = b"1\t0/100\tno recovery target specified\n\n# comment\n3\t0/300\tbefore 2026\n";
        let history = History::parse(5, file).unwrap();
        for (timeline, end, step) in [
            (1, 0xff, Step::Continue),
            (1, 0x100, Step::Switch(3, Lsn(0x100))),
            (1, 0x999, Step::Switch(3, Lsn(0x100))),
            (2, 0x50, Step::Switch(3, Lsn(0x100))),
            (3, 0x2ff, Step::Continue),
            (3, 0x300, Step::Switch(5, Lsn(0x300))),
            (4, 0x999, Step::Switch(5, Lsn(0x300))),
            (5, 0x999, Step::Continue),
            (6, 0, Step::Unrelated),
        ] {
            assert_eq!(history.step(timeline, Lsn(end)), step, "{timeline} {end:x}");
        }
        assert_eq!(History::parse(2, b"").unwrap().step(1, Lsn(0)), Step::Unrelated);
        for malformed in ["1", "x 0/1", "1 1", "5 0/1", "2 0/1\n1 0/2"] {
            assert_eq!(History::parse(5, malformed.as_bytes()), None, "{malformed}");
        }
    }
}
