//! Lints Python with ruff, and type-checks with mypy the files that are not tests.
//! The files in `unlinted_python.txt` are exempt from both.

use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::count::Count;
use super::step;
use crate::tidy;

const EXEMPT: &str = include_str!("unlinted_python.txt");

const RUFF: [&str; 4] = ["ruff", "check", "--no-cache", "--config=tools/end_to_end/ruff.toml"];
const MYPY: [&str; 5] = [
    "mypy",
    "--cache-dir=target/mypy",
    "--disallow-untyped-defs",
    "--ignore-missing-imports",
    "--follow-imports=silent",
];

pub(super) fn check(root: &Path, interpreter: &Path) -> io::Result<Count> {
    let paths = tidy::tracked_files(root)?.into_iter().map(|file| file.path);
    let linted: Vec<PathBuf> = paths.filter(|path| is_linted(path)).collect();
    let typed: Vec<PathBuf> = linted.iter().filter(|path| !is_test(path)).cloned().collect();
    let tools = [(&RUFF[..], linted), (&MYPY[..], typed)].into_iter();
    let run = |(tool, files)| {
        step::run(Command::new(interpreter).arg("-m").args(tool).args(files).current_dir(root))
    };
    tools.filter(|(_, files)| !files.is_empty()).map(run).sum()
}

fn is_linted(path: &Path) -> bool {
    path.extension().is_some_and(|it| it == "py")
        && !EXEMPT.lines().any(|line| Path::new(line) == path)
}

fn is_test(path: &Path) -> bool {
    path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"test_"))
}
