//! A progress bar on standard error. It is drawn only on a terminal, and erased when dropped.

use std::io;

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressFinish, ProgressStyle};

use crate::output::{is_ansi_terminal, warn};

const DRAWS_PER_SECOND: u8 = 5;
const WITH_TOTAL: &str =
    "[{bar:30}] {percent:>3} %  {bytes} of {total_bytes}, {bytes_per_sec}, {eta} left";
const WITHOUT_TOTAL: &str = "{bytes}";

/// A bar that counts bytes, or a line of text.
pub(crate) struct Progress(ProgressBar);

impl Progress {
    /// A total of zero means that it is unknown.
    pub(crate) fn on_terminal(bytes_total: u64) -> Progress {
        let target = match is_ansi_terminal(&io::stderr()) {
            true => ProgressDrawTarget::stderr_with_hz(DRAWS_PER_SECOND),
            false => ProgressDrawTarget::hidden(),
        };
        Progress::new(target, bytes_total)
    }

    fn new(target: ProgressDrawTarget, bytes_total: u64) -> Progress {
        let template = if bytes_total == 0 { WITHOUT_TOTAL } else { WITH_TOTAL };
        let bar = ProgressBar::with_draw_target(Some(bytes_total), target);
        Progress(bar.with_style(style(template)).with_finish(ProgressFinish::AndClear))
    }

    /// Sets the number of bytes that are done.
    pub(crate) fn tell(&mut self, bytes_done: u64) {
        self.0.set_position(bytes_done);
    }

    /// Sets the number of bytes that are left. The total grows if they exceed it.
    pub(crate) fn set_remaining(&mut self, bytes_left: u64) {
        let bytes_total = self.0.length().unwrap_or(0).max(bytes_left);
        // A line from `draw` may stand in the bar's place.
        if self.0.length() != Some(bytes_total) || !self.0.message().is_empty() {
            self.0.set_message("");
            self.0.set_style(style(WITH_TOTAL));
            self.0.set_length(bytes_total);
        }
        self.tell(bytes_total - bytes_left);
    }

    /// Writes a line to standard error, above the bar if one is drawn.
    pub(crate) fn note(&self, line: &str) {
        self.0.suspend(|| warn(line));
    }

    /// Shows `line` instead of the bar.
    pub(crate) fn draw(&mut self, line: &str) {
        self.0.set_style(style("{wide_msg}"));
        self.0.set_message(line.to_owned());
    }
}

fn style(template: &str) -> ProgressStyle {
    ProgressStyle::with_template(template).expect("the template is valid").progress_chars("# ")
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use indicatif::TermLike;
    use nilas_base::GIB;

    use super::*;

    /// A terminal of one line.
    #[derive(Clone, Debug, Default)]
    struct Line(Arc<Mutex<String>>);

    impl Line {
        fn progress(&self, bytes_total: u64) -> Progress {
            Progress::new(ProgressDrawTarget::term_like(Box::new(self.clone())), bytes_total)
        }

        fn text(&self) -> String {
            self.0.lock().unwrap().trim_end().to_owned()
        }
    }

    #[rustfmt::skip]
    impl TermLike for Line {
        fn width(&self) -> u16 { 120 }
        fn move_cursor_up(&self, _: usize) -> io::Result<()> { Ok(()) }
        fn move_cursor_down(&self, _: usize) -> io::Result<()> { Ok(()) }
        fn move_cursor_right(&self, _: usize) -> io::Result<()> { Ok(()) }
        fn move_cursor_left(&self, _: usize) -> io::Result<()> { Ok(()) }
        fn write_line(&self, text: &str) -> io::Result<()> { self.write_str(text) }
        fn write_str(&self, text: &str) -> io::Result<()> { self.0.lock().unwrap().push_str(text); Ok(()) }
        fn clear_line(&self) -> io::Result<()> { self.0.lock().unwrap().clear(); Ok(()) }
        fn flush(&self) -> io::Result<()> { Ok(()) }
    }

    #[test]
    fn the_bar_shows_bytes_done_rate_and_time_left_and_is_erased_at_the_end() {
        let line = Line::default();
        let mut progress = line.progress(12 * GIB);
        progress.tell(3 * GIB);
        let text = line.text();
        let start = "[#######                       ]  25 %  3.00 GiB of 12.00 GiB, ";
        assert!(
            text.starts_with(start) && text.contains("/s, ") && text.ends_with("left"),
            "{text}"
        );
        drop(progress);
        assert_eq!(line.text(), "");
    }

    #[test]
    fn the_total_grows_with_what_is_left() {
        let line = Line::default();
        let mut progress = line.progress(0);
        progress.set_remaining(4 * GIB);
        progress.set_remaining(GIB);
        assert!(line.text().contains("75 %  3.00 GiB of 4.00 GiB"), "{}", line.text());
    }

    #[test]
    fn without_a_total_it_shows_bytes_or_a_text() {
        let line = Line::default();
        let mut progress = line.progress(0);
        progress.tell(GIB);
        assert_eq!(line.text(), "1.00 GiB");
        progress.draw("checking");
        assert_eq!(line.text(), "checking");
    }
}
