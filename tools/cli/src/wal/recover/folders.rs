//! The directories that a recovery fills: the data directory and one for each tablespace. Each must be empty, so no
//! running server's files are overwritten. They are emptied again unless the recovery is completed.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use super::super::backup::{Manifest, Tablespace};
use crate::exit::Failure;
use crate::output::{absolute_text, escape};

/// Postgres refuses a data directory that others can write to.
const MODE: u32 = 0o700;

/// See the module.
pub(super) struct Folders {
    /// One for each tar file of the backup.
    paths: Vec<PathBuf>,
    is_kept: bool,
}

pub(super) fn require_empty(path: &Path) -> Result<(), Failure> {
    let name = escape(&path.display().to_string());
    // The root of a file system has this folder, and Postgres does not mind it.
    match fs::read_dir(path)
        .map(|entries| entries.flatten().any(|it| it.file_name() != "lost+found"))
    {
        Ok(true) => {
            Err(format!("{name} is not empty; move it away, or name another directory").into())
        }
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(format!("cannot use {name}: {error}").into())
        }
        _ => Ok(()),
    }
}

/// Postgres replays `CREATE TABLESPACE` at the directory that the record names, whoever uses it, and fails if it is missing.
pub(super) fn prepare_new_tablespaces(paths: &[PathBuf], moves: &[String]) -> Result<(), Failure> {
    for path in paths {
        let text = path.display().to_string();
        let problem = if moves.iter().any(|it| moved(&text, it).is_some()) {
            "--tablespace cannot move".to_owned()
        } else if let Err(error) = fs::create_dir_all(path) {
            format!("cannot be created ({error})")
        } else if require_empty(path).is_err() {
            "is not empty".to_owned()
        } else {
            continue;
        };
        return Err(Failure::from(format!(
            "the WAL after the backup creates a tablespace in {}, which {problem}. The recovery \
             would overwrite the files of a server that uses it; recover on another machine, or \
             put an empty directory there if that server is gone",
            escape(&text)
        )));
    }
    Ok(())
}

impl Folders {
    /// `moves` are the arguments of `--tablespace`.
    pub(super) fn create(
        data: &Path,
        backup: &Manifest,
        moves: &[String],
    ) -> Result<Folders, Failure> {
        let tablespaces: Vec<&Tablespace> =
            backup.tars.iter().filter_map(|it| it.tablespace.as_ref()).collect();
        if tablespaces.is_empty() && !moves.is_empty() {
            return Err("the backup has no tablespaces; leave out --tablespace".to_owned().into());
        }
        if let Some(unused) =
            moves.iter().find(|it| tablespaces.iter().all(|old| moved(&old.path, it).is_none()))
        {
            let known: Vec<&str> = tablespaces.iter().map(|it| it.path.as_str()).collect();
            let unused = escape(unused);
            return Err(
                format!("--tablespace {unused} must be OLD=NEW, with OLD among {known:?}").into()
            );
        }
        let mut paths = Vec::new();
        for tar in &backup.tars {
            let path = match &tar.tablespace {
                None => data,
                Some(old) => {
                    Path::new(moves.iter().find_map(|it| moved(&old.path, it)).unwrap_or(&old.path))
                }
            };
            require_empty(path).map_err(|mut failure| {
                failure.message += " with --tablespace OLD=NEW";
                failure
            })?;
            let path = PathBuf::from(absolute_text(path));
            if paths
                .iter()
                .any(|other: &PathBuf| other.starts_with(&path) || path.starts_with(other))
            {
                let path = path.display();
                return Err(format!("{path} overlaps another directory; see --tablespace").into());
            }
            paths.push(path);
        }
        for path in &paths {
            fs::create_dir_all(path)
                .and_then(|()| fs::set_permissions(path, Permissions::from_mode(MODE)))
                .map_err(|error| format!("cannot create {}: {error}", path.display()))?;
        }
        Ok(Folders { paths, is_kept: false })
    }

    pub(super) fn paths(&self) -> &[PathBuf] {
        &self.paths
    }

    /// The file from which Postgres creates the links to its tablespaces.
    pub(super) fn tablespace_map(&self, backup: &Manifest) -> String {
        let line = |(tablespace, path): (&Option<Tablespace>, &PathBuf)| {
            let path = path.display().to_string();
            let path = path.replace('\\', "\\\\").replace('\n', "\\\n").replace('\r', "\\\r");
            Some(format!("{} {path}\n", tablespace.as_ref()?.oid))
        };
        backup.tars.iter().map(|tar| &tar.tablespace).zip(&self.paths).filter_map(line).collect()
    }

    /// Syncs all files, and then lets Postgres start on them. Without the signal file it refuses a backup that has no WAL.
    pub(super) fn keep(&mut self) -> io::Result<()> {
        for path in &self.paths {
            rustix::fs::syncfs(File::open(path)?)?;
        }
        File::create(self.paths[0].join("recovery.signal"))?;
        File::open(&self.paths[0])?.sync_all()?;
        self.is_kept = true;
        Ok(())
    }
}

/// The new place of a tablespace, if this argument names its old one.
fn moved<'a>(old: &str, argument: &'a str) -> Option<&'a str> {
    let rest = argument.strip_prefix(old)?;
    rest.trim_start_matches('/').strip_prefix('=').filter(|new| !new.is_empty())
}

impl Drop for Folders {
    fn drop(&mut self) {
        let folders = self.paths.iter().filter(|_| !self.is_kept);
        for entry in folders.filter_map(|path| fs::read_dir(path).ok()).flatten().flatten() {
            if entry.file_name() != "lost+found" {
                let _ = fs::remove_dir_all(entry.path()).or_else(|_| fs::remove_file(entry.path()));
            }
        }
    }
}
