//! Finds the directory with Postgres's programs, which most distributions keep off the path.

use std::io;
use std::path::PathBuf;
use std::process::Command;

/// The major versions that are looked for. The job queue's SQL needs the first.
const VERSIONS: std::ops::RangeInclusive<u32> = 13..=40;

/// The directories with a server's programs: those on the path, and then the packaged ones from the newest on.
pub fn installations() -> impl Iterator<Item = PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let mut candidates: Vec<PathBuf> = std::env::split_paths(&path).collect();
    for major in VERSIONS.rev() {
        candidates.extend(packaged(&major.to_string()));
    }
    candidates.into_iter().filter_map(|directory| {
        let server = directory.join("postgres");
        if directory.is_relative() || !server.is_file() || !directory.join("initdb").is_file() {
            return None;
        }
        // The path may have links to only some of the programs.
        let real = server.canonicalize().ok()?.with_file_name("");
        Some(if real.join("initdb").is_file() { real } else { directory })
    })
}

/// The first of the [`installations`]. Existing data needs the major `version` that created it.
pub fn find(version: Option<&str>) -> io::Result<PathBuf> {
    for directory in installations() {
        let Some(version) = version else { return Ok(directory) };
        // Running the program would add to each wake of a database.
        if packaged(version).contains(&directory) {
            return Ok(directory);
        }
        // It prints, for example, "postgres (PostgreSQL) 15.8 (Debian 15.8-0+deb12u1)".
        let output = Command::new(directory.join("postgres")).arg("--version").output();
        let printed = output.map(|it| it.stdout).unwrap_or_default();
        if String::from_utf8_lossy(&printed).contains(&format!(") {version}")) {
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
