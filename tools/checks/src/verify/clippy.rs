//! Runs clippy on every target of the workspace, with warnings as errors.

use std::path::Path;
use std::process::Command;

use super::step;

const TARGETS: [&str; 3] = ["--quiet", "--workspace", "--all-targets"];

/// If the workspace `is_built`, clippy reuses the dependencies of that build.
pub(super) fn command(root: &Path, is_built: bool) -> Command {
    let mut cargo = step::cargo_command(root);
    if is_built {
        let wrapper = concat!(env!("CARGO_MANIFEST_DIR"), "/lint-only");
        cargo.arg("build").args(TARGETS).env("RUSTC_WORKSPACE_WRAPPER", wrapper);
    } else {
        cargo.arg("clippy").args(TARGETS).args(["--", "-Dwarnings"]);
    }
    cargo
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    const CLEAN: [(&str, &str); 4] = [
        ("build.rs", "fn main() {}"),
        ("src/lib.rs", "pub fn word() -> &'static str { \"built\" }"),
        ("src/main.rs", "fn main() { print!(\"{}\", sample::word()); }"),
        ("tests/word.rs", "#[test] fn word() { assert_eq!(sample::word(), \"built\"); }"),
    ];
    const MANIFEST: &str = "[workspace]\n[package]\nname = 'sample'\nedition = '2024'";
    const FLAW: &str = "const _: fn() -> u8 = || { return 1; };";

    #[test]
    fn linting_after_a_build_finds_a_warning_in_each_target_and_keeps_the_programs() {
        let folder = tempfile::tempdir().expect("a folder");
        let root = folder.path();
        let write = |name: &str, text: &str| {
            let path = root.join(name);
            fs::create_dir_all(path.parent().expect("a parent")).expect("creating a folder");
            fs::write(path, text).expect("writing a file");
        };
        let run = |command: &mut Command| {
            let output = command.env("CARGO_TARGET_DIR", root.join("target")).output();
            let output = output.expect("running cargo");
            (output.status.success(), String::from_utf8_lossy(&output.stderr).into_owned())
        };
        write("Cargo.toml", MANIFEST);
        for (name, text) in CLEAN {
            write(name, text);
        }
        let passed = (true, String::new());
        assert_eq!(run(step::cargo_command(root).arg("build").args(TARGETS)), passed);
        assert_eq!(run(&mut command(root, true)), passed);
        let program = Command::new(root.join("target/debug/sample")).output();
        assert_eq!(program.expect("the program remains").stdout, b"built");

        for (name, text) in CLEAN {
            write(name, &format!("{text}\n{FLAW}"));
            let (has_passed, errors) = run(&mut command(root, true));
            assert!(!has_passed, "{name}");
            assert!(errors.contains("needless_return") && errors.contains(name), "{errors}");
            write(name, text);
        }
    }
}
