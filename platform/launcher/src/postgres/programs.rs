//! Finds the directory with Postgres's programs, which most distributions keep off the path.

use std::io;
use std::path::PathBuf;
use std::process::Command;

/// The major versions that are looked for. The job queue's SQL needs the first.
const VERSIONS: std::ops::RangeInclusive<u32> = 13..=40;

/// The first installation on the path, or else the newest. Existing data needs the major `version` that created it.
pub fn find(version: Option<&str>) -> io::Result<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let mut candidates: Vec<PathBuf> = std::env::split_paths(&path).collect();
    for major in VERSIONS.rev() {
        candidates.extend(packaged(&major.to_string()));
    }
    for directory in candidates {
        let server = directory.join("postgres");
        if directory.is_relative() || !server.is_file() || !directory.join("initdb").is_file() {
            continue;
        }
        // The path may have links to only some of the programs.
        let real = server.canonicalize()?.with_file_name("");
        let directory = if real.join("initdb").is_file() { real } else { directory };
        let Some(version) = version else { return Ok(directory) };
        // Running the program would add to each wake of a database.
        if packaged(version).contains(&directory) {
            return Ok(directory);
        }
        // It prints, for example, "postgres (PostgreSQL) 15.8 (Debian 15.8-0+deb12u1)".
        let output = Command::new(server).arg("--version").output()?;
        if String::from_utf8_lossy(&output.stdout).contains(&format!(") {version}")) {
            return Ok(directory);
        }
    }
    let message = match version {
        Some(version) => format!(
            "its data needs version {version}, which is not installed; run \
             `sudo apt-get install postgresql-{version}`, or put its programs on the path"
        ),
        None => "it is not installed; run `sudo apt-get install postgresql`, or put initdb and \
                 postgres on the path"
            .to_owned(),
    };
    Err(io::Error::new(io::ErrorKind::NotFound, message))
}

/// Where Debian and Red Hat install a major version.
fn packaged(major: &str) -> [PathBuf; 2] {
    [format!("/usr/lib/postgresql/{major}/bin").into(), format!("/usr/pgsql-{major}/bin").into()]
}
