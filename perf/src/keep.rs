//! Where a run's record goes.

use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use nilas_base::Clock;

use crate::cleanup::unless_interrupted;
use crate::error::{Doing, Result};
use crate::machine::utc_text;

/// The tree's own records.
pub(crate) const RECORD_FOLDER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/record");

/// Options of every command that writes a record.
#[derive(Debug, clap::Args)]
pub struct Keep {
    /// The folder for the record; perf/record by default.
    #[arg(long, default_value = RECORD_FOLDER, hide_default_value = true, help_heading = "Record")]
    pub record: PathBuf,
    /// Keep no record of this run.
    #[arg(long, help_heading = "Record")]
    pub no_record: bool,
}

impl Keep {
    /// Writes `<date>-<suite>.<extension>` and gives its path, unless no record is wanted.
    pub fn write(&self, suite: &str, extension: &str, text: &str) -> Result<Option<PathBuf>> {
        if self.no_record {
            return Ok(None);
        }
        let date = utc_text(Clock::system().wall());
        let path = free_path(&self.record, &format!("{date}-{suite}"), extension);
        std::fs::create_dir_all(&self.record)
            .and_then(|()| unless_interrupted(|| write_by_rename(&self.record, &path, text)))
            .doing(format!("writing {} (see --record)", path.display()))?;
        Ok(Some(path))
    }
}

/// A reader sees the whole file or none.
fn write_by_rename(folder: &Path, path: &Path, text: &str) -> std::io::Result<()> {
    let permissions = std::fs::Permissions::from_mode(0o666);
    let mut file = tempfile::Builder::new().permissions(permissions).tempfile_in(folder)?;
    file.write_all(text.as_bytes())?;
    file.as_file().sync_all()?;
    file.persist(path)?;
    Ok(())
}

/// A file that is not there yet: two runs may end within the same second.
fn free_path(folder: &Path, name: &str, extension: &str) -> PathBuf {
    let mut path = folder.join(format!("{name}.{extension}"));
    for number in 2.. {
        if !path.exists() {
            break;
        }
        path = folder.join(format!("{name}-{number}.{extension}"));
    }
    path
}

#[cfg(test)]
mod tests {
    use super::free_path;

    #[test]
    fn a_record_takes_no_other_ones_place() {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let first = free_path(folder.path(), "now-replay", "csv");
        assert_eq!(first, folder.path().join("now-replay.csv"));
        std::fs::write(&first, "kept").expect("a writable folder");
        assert_eq!(
            free_path(folder.path(), "now-replay", "csv"),
            folder.path().join("now-replay-2.csv")
        );
    }
}
