//! The files of one data directory that show its version and its progress.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use nilas_launcher::postgres::find_programs;

use super::segment::Segment;

/// A quarter of the default: a stop may archive a whole segment, and a wake has the stream compare the open one.
pub(super) const SEGMENT_MIB: u64 = 4;
/// The first with `READ_REPLICATION_SLOT`.
const VERSION_MIN: u32 = 15;
/// `DB_SHUTDOWNED`.
const STATE_SHUT_DOWN: u32 = 1;

pub(super) struct DataDirectory {
    pub(super) path: PathBuf,
}

/// Fields of `ControlFileData`, whose offsets have been the same since Postgres 11.
pub(super) struct Control {
    state: u32,
    /// The position of the latest checkpoint's record.
    pub(super) checkpoint: u64,
    pub(super) timeline: u32,
}

impl Control {
    /// The name of the segment that has the checkpoint.
    pub(super) fn segment(&self) -> String {
        Segment::containing(self.timeline, self.checkpoint).to_string()
    }
}

impl DataDirectory {
    /// The directory with the programs of its major version.
    pub(super) fn programs(&self) -> io::Result<PathBuf> {
        let version = fs::read_to_string(self.path.join("PG_VERSION"))?;
        let version = version.trim();
        if version.parse().is_ok_and(|major: u32| major < VERSION_MIN) {
            let message = format!("Postgres {version} is too old; install {VERSION_MIN} or later");
            return Err(io::Error::other(message));
        }
        programs(Some(version))
    }

    pub(super) fn control(&self) -> io::Result<Control> {
        fn field<const N: usize>(bytes: &[u8], offset: usize) -> [u8; N] {
            std::array::from_fn(|index| bytes[offset + index])
        }
        let mut bytes = [0; 52];
        File::open(self.path.join("global/pg_control"))?.read_exact(&mut bytes)?;
        Ok(Control {
            state: u32::from_ne_bytes(field(&bytes, 16)),
            checkpoint: u64::from_ne_bytes(field(&bytes, 32)),
            timeline: u32::from_ne_bytes(field(&bytes, 48)),
        })
    }

    /// Fails unless the server has shut down cleanly, which its exit code does not prove.
    pub(super) fn clean_checkpoint(&self) -> io::Result<u64> {
        let control = self.control()?;
        if control.state != STATE_SHUT_DOWN {
            return Err(io::Error::other("Postgres has not written its shutdown checkpoint"));
        }
        Ok(control.checkpoint)
    }

    pub(super) fn wal(&self) -> PathBuf {
        self.path.join("pg_wal")
    }

    pub(super) fn archive_status(&self) -> PathBuf {
        self.wal().join("archive_status")
    }

    pub(super) fn has_unarchived_wal(&self) -> io::Result<bool> {
        Ok(names_in(&self.archive_status())?.iter().any(|name| name.ends_with(".ready")))
    }
}

/// The programs of a major version, or of the one for new databases.
pub(super) fn programs(version: Option<&str>) -> io::Result<PathBuf> {
    find_programs(version)
        .map_err(|error| io::Error::other(format!("Postgres cannot run: {error}")))
}

pub(super) fn names_in(directory: &Path) -> io::Result<Vec<String>> {
    fs::read_dir(directory)?.map(|it| Ok(it?.file_name().to_string_lossy().into_owned())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_segment_is_named_by_its_timeline_and_both_halves_of_its_position() {
        let name = |checkpoint| Control { state: 0, checkpoint, timeline: 26 }.segment();
        assert_eq!(name(0xFFFF_FFF8), "0000001A00000000000003FF");
        assert_eq!(name(0x1_0040_0028), "0000001A0000000100000001");
    }
}
