//! `cargo node`: tests the node without building SQL or the platform, in the `quick` profile.
//! Naming one crate builds only that crate, so an edit does not wait for the crates above it.

use std::io;
use std::path::Path;
use std::process::Command;

use nilas_base::Clock;

use super::count::Count;
use super::plan::Plan;
use super::rust_tests::RustTests;
use super::step::{self, Verifier};
use super::{end_to_end, machine};
use crate::python;

const PROFILE: &str = "quick";
/// The folders of the crates that `nilas-server` is made of.
const CRATES: [&str; 17] = [
    "base",
    "ec",
    "engine/block",
    "engine/cache",
    "engine/catalog_client",
    "engine/config",
    "engine/dashboard",
    "engine/durable",
    "engine/origin",
    "engine/server",
    "engine/service",
    "engine/tables",
    "engine/wal",
    "engine/write_back",
    "iceberg",
    "net",
    "shards",
];
/// `nilas-server`, and `nilas` and `nilas-recorder`, which the end-to-end tests of a node use too.
const PROGRAMS: [&str; 6] = [
    "--package=nilas-engine",
    "--bin=nilas-server",
    "--package=nilas-tools",
    "--bin=nilas",
    "--package=nilas-lab",
    "--bin=nilas-recorder",
];
const USAGE: &str = "usage: cargo node [FOLDER] [WORD]
       cargo node FILE.py [OPTIONS OF PYTEST]
FOLDER is that of one crate, WORD a part of the names of tests, and FILE.py a file in tools/end_to_end.";

/// What to test.
#[derive(Debug, PartialEq)]
enum Part<'a> {
    Rust { crates: Vec<&'a str>, word: Option<&'a str> },
    EndToEnd { file: &'a str, options: &'a [String] },
}

/// Runs the tests that `words` select. Returns whether all passed.
pub fn run(root: &Path, words: &[String]) -> bool {
    let Some(part) = parse(words) else {
        step::say(&format!("{USAGE}\nThe node's crates are in {}.", CRATES.join(", ")));
        return false;
    };
    machine::raise_open_files();
    let mut verifier = Verifier::new(Clock::system());
    match part {
        Part::Rust { crates, word } => test_crates(&mut verifier, root, &crates, word),
        Part::EndToEnd { file, options } => {
            if !python::folder(root).join(file.split("::").next().unwrap_or(file)).is_file() {
                step::say(&format!("tools/end_to_end has no file {file}"));
                return false;
            }
            if verifier.step("build", || build_programs(root)) {
                verifier.step("end-to-end", || test_file(root, file, options));
            }
        }
    }
    verifier.finish()
}

fn parse(words: &[String]) -> Option<Part<'_>> {
    let first = words.first().map_or("", |word| word.trim_end_matches('/'));
    if first.contains(".py") {
        let file = first.strip_prefix("tools/end_to_end/").unwrap_or(first);
        return Some(Part::EndToEnd { file, options: &words[1..] });
    }
    let (crates, rest) =
        if CRATES.contains(&first) { (vec![first], &words[1..]) } else { (CRATES.into(), words) };
    match rest {
        [] => Some(Part::Rust { crates, word: None }),
        [word] if !word.contains(['/', '-']) => Some(Part::Rust { crates, word: Some(word) }),
        _ => None,
    }
}

fn package(folder: &str) -> String {
    match folder.trim_start_matches("engine/") {
        "server" => "--package=nilas-engine".into(),
        name => format!("--package=nilas-{}", name.replace('_', "-")),
    }
}

fn quick_build(root: &Path) -> Command {
    let mut cargo = step::cargo_command(root);
    cargo.args(["build", "--profile", PROFILE]);
    cargo
}

fn test_crates(verifier: &mut Verifier, root: &Path, crates: &[&str], word: Option<&str>) {
    let cargo = || {
        let mut cargo = quick_build(root);
        cargo.args(crates.iter().map(|folder| package(folder)));
        cargo
    };
    let tests = RustTests::new(root, &cargo);
    let plan = Plan { only: word.map(String::from), ..Plan::default() };
    let build = || {
        tests.build()?.warnings.iter().for_each(|warning| step::say(warning));
        tests.build_step()
    };
    if verifier.step("build", build) {
        verifier.step("rust", || tests.run_timed(&plan));
        verifier.step("rust-untimed", || tests.run_untimed(&plan, step::say));
    }
}

fn build_programs(root: &Path) -> io::Result<Count> {
    let built = step::run(quick_build(root).args(PROGRAMS))?;
    Ok(Count { passed: 0, ..built })
}

fn test_file(root: &Path, file: &str, options: &[String]) -> io::Result<Count> {
    let mut pytest = end_to_end::module(root, &python::prepare(root)?, "pytest");
    let count = step::run(pytest.env("TEST_PROFILE", PROFILE).arg(file).args(options))?;
    if count.failed > 0 {
        step::say(&format!(
            "Only nilas-server, nilas and nilas-recorder are built, and unoptimised. If a test needs another program or has \
             a time limit, use `cargo verify --only {}`.",
            file.split('.').next().unwrap_or(file)
        ));
    }
    Ok(count)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(line: &str, expected: Option<Part<'_>>) {
        let words: Vec<_> = line.split_whitespace().map(String::from).collect();
        assert_eq!(parse(&words), expected, "{line}");
    }

    #[test]
    fn words_select_a_crate_tests_or_a_file() {
        let rust = |crates: &[&'static str], word| Some(Part::Rust { crates: crates.into(), word });
        check("", rust(&CRATES, None));
        check("fill", rust(&CRATES, Some("fill")));
        check("engine/cache/", rust(&["engine/cache"], None));
        check("engine/server serving", rust(&["engine/server"], Some("serving")));
        let options = ["-k", "alpn"].map(String::from);
        let file = Some(Part::EndToEnd { file: "test_tls.py", options: &options });
        check("tools/end_to_end/test_tls.py -k alpn", file);
        for refused in ["lakehouse/catalog", "--help", "one two", "net one two"] {
            check(refused, None);
        }
    }

    #[test]
    fn the_crates_are_those_that_the_server_depends_on() {
        let mut tree = step::cargo_command(nilas_base::source_tree::root());
        tree.args(["tree", "--package=nilas-engine", "--edges=normal", "--prefix=none"]);
        let tree = String::from_utf8(tree.output().expect("running cargo").stdout).expect("text");
        let names = tree.lines().filter_map(|line| line.split(' ').next());
        let own = names.filter(|name| name.starts_with("nilas-"));
        let found: std::collections::BTreeSet<_> =
            own.map(|it| format!("--package={it}")).collect();
        assert_eq!(found, CRATES.map(package).into());
    }
}
