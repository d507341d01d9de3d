//! Every Rust file opens with a `//!` comment that says what it is for. A hard module may use as many
//! lines as it needs; a small file or a file of tests may use one.

use super::{Finding, TextFile};

const HEADER_LINES_MIN: usize = 2;
/// A file of fewer lines needs only one line of header.
const SMALL_FILE_LINES: usize = 150;

pub(super) fn check(file: &TextFile) -> Option<Finding> {
    let lines = file.text.lines().take_while(|line| line.starts_with("//!")).count();
    let is_small = file.is_test() || file.text.lines().count() < SMALL_FILE_LINES;
    let text = if lines == 0 {
        "start the file with a `//!` comment that says what it is for"
    } else if lines < HEADER_LINES_MIN && !is_small {
        "a file of this size needs a `//!` comment of at least two lines"
    } else {
        return None;
    };
    Some(Finding::failure(&file.path, 1, text))
}
