//! Runs `cargo build`, and collects its test executables and the compiler's warnings.

use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use serde_json::Value;

use super::process;

/// What a build has made or found to be fresh.
#[derive(Default)]
pub(super) struct Build {
    /// By package and target.
    pub(super) tests: Vec<TestTarget>,
    /// As the compiler prints them, each once. Cargo repeats those of fresh crates.
    pub(super) warnings: Vec<String>,
    pub(super) cpu: Duration,
}

/// One test executable.
pub(super) struct TestTarget {
    /// The folder of its package.
    pub(super) package: PathBuf,
    pub(super) name: String,
    pub(super) path: PathBuf,
}

impl Build {
    /// Cargo shows its progress itself, and `say` gets the errors.
    pub(super) fn run(mut cargo: Command, mut say: impl FnMut(&str)) -> io::Result<Build> {
        let mut build = Build::default();
        let ended = process::for_each_line(cargo.arg("--message-format=json"), |line| {
            let Ok(message) = serde_json::from_str::<Value>(line) else { return };
            build.tests.extend(test_target(&message));
            let Some(text) = message["message"]["rendered"].as_str() else { return };
            if message["message"]["level"] != "warning" {
                say(text);
            } else if !build.warnings.iter().any(|known| known == text) {
                build.warnings.push(text.to_owned());
            }
        })?;
        if !ended.status.success() {
            return Err(io::Error::other("the build has failed"));
        }
        build.tests.sort_by_key(|test| test.package.join(&test.name).into_os_string());
        Ok(Build { cpu: ended.cpu, ..build })
    }
}

fn test_target(message: &Value) -> Option<TestTarget> {
    if message["profile"]["test"] != true {
        return None;
    }
    Some(TestTarget {
        package: Path::new(message["manifest_path"].as_str()?).parent()?.into(),
        name: message["target"]["name"].as_str()?.to_owned(),
        path: message["executable"].as_str()?.into(),
    })
}
