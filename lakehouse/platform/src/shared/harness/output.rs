//! Turns what a program prints into reports: whole lines, without secrets, and within the limits of a run's log.
//! A line is masked only once it is complete, so a secret that arrives in two reads is still found.

use std::io::{Stdout, Write};

use super::{Failure, Report};
use crate::shared::logs::{Kind, LINE_BYTES_MAX, Mask, QUOTED_BYTES_MAX};

const LOG_BYTES_MAX: usize = 10 << 20;
/// Each line is a row in Postgres, however short it is.
const LINES_MAX: usize = 100_000;
/// In one report, which has to fit into a line.
const REPORTED_KEYS_MAX: usize = 500;

/// Writes all reports, so that none can miss the masking.
pub(super) struct Reporter<W = Stdout> {
    out: W,
    mask: Mask,
    /// Enough of a line to recognise a secret that starts just before the cut.
    kept_bytes_max: usize,
    line: Vec<u8>,
    last_line: Vec<u8>,
    lines: usize,
    bytes: usize,
}

impl<W: Write> Reporter<W> {
    pub(super) fn new(secrets: &[String], out: W) -> Self {
        let mask = Mask::new(secrets);
        let kept_bytes_max = LINE_BYTES_MAX + mask.pattern_bytes_max() + 1;
        let (line, last_line) = (Vec::new(), Vec::new());
        Self { out, mask, kept_bytes_max, line, last_line, lines: 0, bytes: 0 }
    }

    /// Takes the program's next bytes.
    pub(super) fn print(&mut self, bytes: &[u8]) {
        for (index, part) in bytes.split(|&byte| byte == b'\n').enumerate() {
            if index > 0 {
                self.end_line();
            }
            let room = self.kept_bytes_max - self.line.len();
            self.line.extend_from_slice(&part[..part.len().min(room)]);
        }
    }

    /// Ends the program's output. Returns its last line with text, even if the log had no room for it.
    pub(super) fn last_line(&mut self) -> Option<String> {
        if !self.line.is_empty() {
            self.end_line();
        }
        let line = String::from_utf8_lossy(self.last_line.trim_ascii());
        (!line.is_empty()).then(|| self.mask.apply(&line, QUOTED_BYTES_MAX))
    }

    pub(super) fn entry(&mut self, kind: Kind, message: &str) {
        self.send(&Report::Entry(kind, self.mask.apply(message, LINE_BYTES_MAX)));
    }

    pub(super) fn keys(&mut self, output: &str, hashes: &[i64]) {
        // An output without keys needs a report too.
        for part in hashes.chunks(REPORTED_KEYS_MAX).chain([&[][..]]) {
            self.send(&Report::Keys(output.to_owned(), part.to_vec()));
        }
    }

    pub(super) fn finish(mut self, mut result: Result<(), Failure>) {
        if let Err(failure) = &mut result {
            failure.message = self.mask.apply(&failure.message, LINE_BYTES_MAX);
        }
        self.send(&Report::Finished(result));
    }

    fn is_full(&self) -> bool {
        self.lines > LINES_MAX || self.bytes > LOG_BYTES_MAX
    }

    fn end_line(&mut self) {
        let line = std::mem::take(&mut self.line);
        if !self.is_full() {
            let text =
                self.mask.apply(&String::from_utf8_lossy(line.trim_ascii_end()), LINE_BYTES_MAX);
            self.lines += 1;
            self.bytes += text.len();
            if self.is_full() {
                let limits = format!("{}MiB or {LINES_MAX} lines", LOG_BYTES_MAX >> 20);
                let warning = format!("the log has reached {limits}; further lines are dropped");
                self.entry(Kind::Warning, &warning);
            } else {
                self.send(&Report::Entry(Kind::Log, text));
            }
        }
        if !line.trim_ascii().is_empty() {
            self.last_line = line;
        }
    }

    fn send(&mut self, report: &Report) {
        let line = serde_json::to_string(report).expect("a report is JSON") + "\n";
        // If the platform is gone, the sandbox is about to be removed.
        let _ = self.out.write_all(line.as_bytes());
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn logged(secrets: &[String], text: &str, chunk_bytes: usize) -> Vec<String> {
        let mut reporter = Reporter::new(secrets, Vec::new());
        text.as_bytes().chunks(chunk_bytes).for_each(|chunk| reporter.print(chunk));
        reporter.last_line();
        let reports = serde_json::Deserializer::from_slice(&reporter.out).into_iter();
        let message = |report| match report {
            Ok(Report::Entry(_, message)) => message,
            _ => panic!("not an entry"),
        };
        reports.map(message).collect()
    }

    proptest! {
        #[test]
        fn only_secrets_are_removed_however_the_output_is_split(
            secrets in prop::collection::vec("[abé]{1,4}", 0..3),
            text in "[abéx\n]{0,60}",
            chunk_bytes in 1..9_usize,
        ) {
            let lines = logged(&secrets, &text, chunk_bytes);
            prop_assert_eq!(lines.len(), text.lines().count());
            let has_secret = |line: &str| secrets.iter().any(|secret| line.contains(secret));
            for (logged, printed) in lines.iter().zip(text.lines()) {
                prop_assert!(!has_secret(logged));
                prop_assert_eq!(logged != printed, has_secret(printed));
                prop_assert_eq!(logged.matches('x').count(), printed.matches('x').count());
            }
        }
    }

    #[test]
    fn a_secret_across_the_cut_of_a_long_line_is_masked() {
        let start = "x".repeat(LINE_BYTES_MAX - 5);
        let lines = logged(&["swordfish".into()], &format!("{start}swordfish{start}\nnext"), 999);
        assert_eq!(lines, [format!("{start}*** [truncated]"), "next".into()]);
    }

    #[test]
    fn a_blank_secret_masks_nothing() {
        assert_eq!(logged(&[" ".into(), String::new()], "a b", 9), ["a b"]);
    }

    #[test]
    fn empty_lines_count_towards_the_limit() {
        let lines = logged(&[], &"\n".repeat(LINES_MAX + 9), 999);
        assert_eq!(lines.len(), LINES_MAX + 1);
        assert!(lines[LINES_MAX].contains("further lines are dropped"));
    }
}
