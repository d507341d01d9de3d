//! Runs clippy on every target of the workspace, with warnings as errors.
//!
//! `.ci/rustc` compiles tests with `clippy-driver`, and a crate's unit tests contain all of its code. So the build of the
//! tests has usually found every warning already, and no crate is analysed again.

use std::fs;
use std::io;
use std::path::Path;

use super::build::Build;
use super::count::Count;
use super::{process, step};

const CLIPPY: [&str; 6] = ["clippy", "--workspace", "--all-targets", "--", "-D", "warnings"];

/// Uses the warnings of `build` if clippy has compiled all of its tests. Appends what it finds to `output`.
pub(super) fn check(root: &Path, build: Option<&Build>, output: &mut String) -> io::Result<Count> {
    let is_linted = |it: &&Build| it.tests.iter().all(|test| was_linted(&test.path));
    if let Some(build) = build.filter(is_linted) {
        output.extend(build.warnings.iter().map(String::as_str));
        return Ok(Count::default().with_outcome(build.warnings.is_empty()));
    }
    let mut cargo = step::cargo_command(root);
    cargo.args(CLIPPY);
    let (text, ended) = process::capture(cargo)?;
    output.push_str(&text);
    Ok(Count::default().ended(&ended))
}

/// Cargo does not compile again for another wrapper, so an executable may be that of an earlier `cargo test`.
/// Clippy lists a variable of its own among the dependencies.
fn was_linted(executable: &Path) -> bool {
    let dependencies = fs::read_to_string(executable.with_extension("d"));
    dependencies.is_ok_and(|text| text.contains("# env-dep:CLIPPY_ARGS"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLEAN: [(&str, &str); 4] = [
        ("build.rs", "fn main() {}"),
        ("src/lib.rs", "pub fn word() -> &'static str { \"built\" }"),
        ("src/main.rs", "fn main() { print!(\"{}\", sample::word()); }"),
        ("tests/word.rs", "#[test] fn word() { assert_eq!(sample::word(), \"built\"); }"),
    ];
    const MANIFEST: &str = "[workspace]\n[package]\nname = 'sample'\nedition = '2024'\n\
        [profile.dev]\ndebug = 'line-tables-only'";
    const FLAW: &str = "const _: fn() -> u8 = || { return 1; };";
    const ONLY_TESTED: &str = "fn unused() {}\n#[test] fn calls() { unused(); }";

    struct Sample(tempfile::TempDir);

    impl Sample {
        fn new() -> Sample {
            let sample = Sample(tempfile::tempdir().expect("a folder"));
            sample.write("Cargo.toml", MANIFEST);
            for (name, text) in CLEAN {
                sample.write(name, text);
            }
            sample
        }

        fn write(&self, name: &str, text: &str) {
            let path = self.0.path().join(name);
            fs::create_dir_all(path.parent().expect("a parent")).expect("creating a folder");
            fs::write(path, text).expect("writing a file");
        }

        /// Returns whether the build has linted the tests, and what the check has found if it fails.
        fn check(&self, wrapper: &Path) -> (bool, Option<String>) {
            let (root, mut output) = (self.0.path(), String::new());
            let mut cargo = step::cargo_command(root);
            cargo.env("CARGO_TARGET_DIR", root.join("target")).env("RUSTC_WRAPPER", wrapper);
            cargo.args(["build", "--quiet", "--all-targets"]);
            let build = Build::run(cargo, |_| ()).expect("it compiles");
            let count = check(root, Some(&build), &mut output).expect("running cargo");
            let is_linted = build.tests.iter().all(|test| was_linted(&test.path));
            (is_linted, (count.failed > 0).then_some(output))
        }
    }

    #[test]
    fn the_build_finds_a_warning_in_each_target_also_when_nothing_is_compiled_again() {
        let (sample, wrapper) = (Sample::new(), step::compiler_wrapper());
        assert_eq!(sample.check(&wrapper), (true, None));
        let flaws = CLEAN.map(|target| (target, FLAW, "needless_return"));
        for ((name, text), flaw, lint) in
            [&flaws[..], &[(CLEAN[2], ONLY_TESTED, "dead_code")]].concat()
        {
            sample.write(name, &format!("{text}\n{flaw}"));
            for _ in 0..2 {
                let found = sample.check(&wrapper).1.expect(name);
                assert!(found.contains(lint) && found.contains(name), "{found}");
            }
            sample.write(name, text);
        }
    }

    #[test]
    fn tests_that_were_compiled_without_clippy_are_linted_afterwards() {
        let sample = Sample::new();
        sample.write("tests/word.rs", FLAW);
        sample.check(Path::new(""));
        let (is_linted, found) = sample.check(&step::compiler_wrapper());
        assert!(!is_linted && found.is_some_and(|it| it.contains("needless_return")));
    }
}
