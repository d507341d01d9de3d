//! `directory.json` in `platform.path`: the lake that the directory belongs to, and its last claim on that lake.
//! A failed write only warns, because the platform must start on a full disk.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use nilas_launcher::{create_private, unless_missing};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::shared::error::{ErrorKind, Result};

pub(super) const FILE: &str = "directory.json";
const VERSION: u32 = 1;

pub(super) struct Directory {
    pub path: PathBuf,
}

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Record {
    pub lake: Option<KnownLake>,
    /// The tokens that the lake's claim may have if this directory ran it last.
    pub tokens: Vec<String>,
    /// Set with the claim, and cleared by a clean stop. So it is also set in a copy of a running directory.
    #[serde(default)]
    pub is_running: bool,
    /// The directory has been used, but has no such file.
    #[serde(skip)]
    pub is_from_earlier_release: bool,
}

#[derive(PartialEq, Serialize, Deserialize)]
pub(super) struct KnownLake {
    pub id: String,
    pub location: String,
}

impl Directory {
    pub(crate) fn new(path: &Path) -> Directory {
        Directory { path: path.to_owned() }
    }

    pub(crate) fn mark_if_new(&self) {
        if !self.is_used() && !self.path.join(FILE).exists() {
            self.write(&Record::default());
        }
    }

    /// Every release creates the code cache when it starts.
    fn is_used(&self) -> bool {
        self.path.join("code").exists()
    }

    pub(crate) fn read(&self) -> Result<Record> {
        let path = self.path.join(FILE);
        let read = || -> io::Result<Record> {
            let Some(json) = unless_missing(fs::read(&path))? else {
                return Ok(Record { is_from_earlier_release: self.is_used(), ..Record::default() });
            };
            let json: Value = serde_json::from_slice(&json)?;
            if json["version"] != VERSION {
                return Err(io::Error::other("it is from a newer release"));
            }
            Ok(serde_json::from_value(json)?)
        };
        read().map_err(|error| {
            ErrorKind::Conflict
                .error(format!("cannot read {} ({error}); restore or delete it", path.display()))
        })
    }

    pub(crate) fn write(&self, record: &Record) {
        let mut json = json!(record);
        json["version"] = VERSION.into();
        let write = || -> io::Result<()> {
            create_private(&self.path)?;
            let mut file = tempfile::NamedTempFile::new_in(&self.path)?;
            file.write_all(json.to_string().as_bytes())?;
            file.as_file().sync_all()?;
            file.persist(self.path.join(FILE))?;
            File::open(&self.path)?.sync_all()
        };
        if let Err(error) = write() {
            tracing::warn!(
                "cannot write {FILE} in {} (platform.path): {error}",
                self.path.display()
            );
        }
    }
}
