//! The list of the runs of a data directory, `nilas-runs.GENERATION` within it. docs/FORMATS.md describes it.
//!
//! WAL positions cannot show that two copies of a directory have gone separate ways, but these random IDs do. Lines have
//! a fixed length, so a wake reads two of them, however old the database is. The name has the generation, so that the
//! list in a backup never counts for a directory that is built from it.

use std::fmt::Debug;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};

use nilas_launcher::unless_missing;
use sha2::{Digest, Sha256};

use super::directory::names_in;
use super::protocol::{LastRun, Runs};

const PREFIX: &str = "nilas-runs.";
const LINE_BYTES: u64 = 64;
const OPEN: &str = "open\n";
const DONE: &str = "done\n";

pub(super) struct RunList {
    pub(super) path: PathBuf,
    disk: String,
}

impl RunList {
    pub(super) fn new(directory: &Path, generation: u64, disk: &str) -> RunList {
        RunList { path: directory.join(format!("{PREFIX}{generation}")), disk: disk.to_owned() }
    }

    /// Looks up the run with a number, counted from 1.
    pub(super) fn read(&self, number: u64) -> io::Result<Runs> {
        let Some(file) = unless_missing(File::open(&self.path))? else {
            return Ok(Runs::default());
        };
        let count = line_count(&file)?;
        let line = |number: u64| -> io::Result<String> {
            let mut bytes = [0; LINE_BYTES as usize];
            if (1..=count).contains(&number) {
                file.read_exact_at(&mut bytes, (number - 1) * LINE_BYTES)?;
            }
            Ok(String::from_utf8_lossy(&bytes).into_owned())
        };
        let [own_file, own_mount] = identity(&file, &self.disk)?;
        let last_line = line(count)?;
        let last = match last_line.split(' ').collect::<Vec<_>>()[..] {
            [_, _, _, DONE] => LastRun::Ended,
            [_, written_to, _, OPEN] if written_to != own_file => LastRun::CopiedMeanwhile,
            [_, _, mount, OPEN] if mount == own_mount => LastRun::Ended,
            _ => LastRun::Unknown,
        };
        let id = line(number)?.split_once(' ').map(|(id, _)| id.to_owned());
        Ok(Runs { count, id, last })
    }

    /// Returns the number of the new run, once that is durable. It overwrites a line that a crash has cut short.
    pub(super) fn append(&self, id: &str) -> io::Result<u64> {
        let file = self.create()?;
        let (count, [own_file, own_mount]) = (line_count(&file)?, identity(&file, &self.disk)?);
        let line = format!("{id} {own_file} {own_mount} {OPEN}");
        assert_eq!(line.len() as u64, LINE_BYTES, "an ID has 32 digits");
        file.write_all_at(line.as_bytes(), count * LINE_BYTES)?;
        file.sync_data()?;
        if count == 0 {
            File::open(self.path.parent().expect("it is in a directory"))?.sync_all()?;
        }
        Ok(count + 1)
    }

    /// Records that Postgres has exited, so any later copy has all commits of the run.
    pub(super) fn end(&self, number: u64) -> io::Result<()> {
        let file = File::options().write(true).open(&self.path)?;
        file.write_all_at(DONE.as_bytes(), number * LINE_BYTES - DONE.len() as u64)
    }

    pub(super) fn create(&self) -> io::Result<File> {
        File::options().write(true).create(true).truncate(false).open(&self.path)
    }
}

/// Removes the lists that came with a backup.
pub(super) fn remove_lists(directory: &Path) -> io::Result<()> {
    for name in names_in(directory)?.iter().filter(|name| name.starts_with(PREFIX)) {
        fs::remove_file(directory.join(name))?;
    }
    Ok(())
}

fn line_count(file: &File) -> io::Result<u64> {
    Ok(file.metadata()?.len() / LINE_BYTES)
}

/// Copying the file or its disk changes the first hash. A reboot changes only the second.
fn identity(file: &File, disk: &str) -> io::Result<[String; 2]> {
    fn hash(value: impl Debug) -> String {
        hex::encode(&Sha256::digest(format!("{value:?}"))[..6])
    }
    let metadata = file.metadata()?;
    let born = metadata.created().ok().and_then(|it| it.duration_since(std::time::UNIX_EPOCH).ok());
    let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
    let own_file = hash((metadata.ino(), born.unwrap_or_default().as_nanos(), disk));
    Ok([own_file, hash((metadata.dev(), boot))])
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(16))]

        #[test]
        fn a_run_is_found_after_any_content_and_its_copy_is_recognised(
            content in prop::collection::vec(any::<u8>(), 0..200),
            id in "[0-9a-f]{32}",
        ) {
            let directory = tempfile::tempdir().unwrap();
            let [list, copy] = [1, 2].map(|it| RunList::new(directory.path(), it, "disk"));
            let snapshot = RunList::new(directory.path(), 1, "another disk");
            fs::write(&list.path, content).unwrap();
            let number = list.read(1).unwrap().count + 1;
            assert_eq!(list.append(&id).unwrap(), number);
            let runs = list.read(number).unwrap();
            assert_eq!((runs.count, runs.id, runs.last), (number, Some(id), LastRun::Ended));
            assert_eq!(list.read(number + 1).unwrap().id, None);
            for expected in [LastRun::CopiedMeanwhile, LastRun::Ended] {
                fs::copy(&list.path, &copy.path).unwrap();
                assert_eq!(copy.read(0).unwrap().last, expected);
                assert_eq!(snapshot.read(0).unwrap().last, expected);
                list.end(number).unwrap();
            }
        }
    }
}
