//! `up.json`, in which a running `nilas up` tells other commands its addresses and key.
//! The file counts only while its writer holds a lock on it, so one that a crash or a copy left behind is ignored.

use std::fs::{self, File, TryLockError};
use std::io::{self, BufReader};
use std::path::Path;

use nilas_config::{Config, endpoint_url};
use serde::{Deserialize, Serialize};

use super::directory::write_private;
use super::ports::Ports;
use super::probe::{self, Attempt, Key};
use crate::exit::{Exit, Failure};

const FILE: &str = "up.json";
const DRAFT_FILE: &str = ".up.json.draft";
/// In a folder, because a change of the file locks its folder, and `nilas up` holds the lock of its own.
const KEYS_FOLDER: &str = "keys";
const VERSION: u32 = 1;
/// The space that the local origin sets aside for a full disk, and how much of it this file may take.
const RESERVE_FILE: &str = "data/.nilas-reserve";
const RESERVE_TAKEN_BYTES: u64 = 32 << 10;

#[derive(Deserialize, Serialize)]
pub(super) struct Running {
    version: u32,
    pub(super) pid: u32,
    pub(super) urls: Urls,
    pub(super) key: Key,
    /// What the servers are given in addition to the configuration file.
    pub(super) flags: Vec<String>,
    /// Whether the directory existed before, and so may have containers and databases.
    #[serde(default)]
    pub(super) is_restart: bool,
    /// The absolute path of `auth.credentials_file`.
    pub(super) credentials_file: Option<String>,
}

#[derive(Deserialize, Serialize)]
pub(super) struct Urls {
    pub(super) s3: String,
    pub(super) admin: String,
    pub(super) sql: String,
    pub(super) platform: String,
    /// Absent if `platform.catalog` is off.
    pub(super) catalog: Option<String>,
    /// Both are absent without `platform.postgres`.
    pub(super) gateway: Option<String>,
    pub(super) postgres: Option<String>,
}

/// Holds the lock, and removes the file when it is dropped.
pub(super) struct Published {
    _lock: File,
}

impl Drop for Published {
    fn drop(&mut self) {
        let _ = fs::remove_file(FILE);
    }
}

impl Running {
    pub(super) fn new(
        config: &Config,
        ports: &Ports,
        is_restart: bool,
    ) -> Result<Running, Failure> {
        let key = Key::of_platform(config).ok_or_else(|| {
            Exit::InvalidInput.because(
                "nilas.toml has no key for the platform; set platform.access_key to one of its [[credentials]]",
            )
        })?;
        let url = |address| endpoint_url(address, config.server.tls.is_some());
        let platform = url(ports.platform.address);
        let has_services = config.platform.postgres.is_some();
        let urls = Urls {
            s3: url(ports.s3.address),
            admin: endpoint_url(ports.admin.address, config.server.admin_uses_tls),
            sql: url(ports.sql.address),
            catalog: config.platform.catalog.then(|| format!("{platform}/catalog")),
            platform,
            gateway: has_services.then(|| url(ports.gateway.address)),
            postgres: has_services.then(|| format!("postgres://{}", ports.postgres.address)),
        };
        let flags = ports.flags(config, urls.catalog.as_deref());
        Ok(Running {
            version: VERSION,
            pid: std::process::id(),
            urls,
            key,
            flags,
            is_restart,
            credentials_file: None,
        })
    }

    /// Gives the servers a file for further keys, unless they have one. On a full disk they start without it.
    pub(super) fn add_credentials_file(&mut self, config: &Config, directory: &Path) {
        let own = format!("{KEYS_FOLDER}/credentials.toml");
        let create = || fs::create_dir_all(KEYS_FOLDER).and_then(|()| write_private(&own, ""));
        let path = match &config.auth.credentials_file {
            Some(path) => directory.join(path),
            None if Path::new(&own).exists() || create().is_ok() => {
                self.flags.push(format!("--auth.credentials_file={own}"));
                directory.join(&own)
            }
            None => return,
        };
        self.credentials_file = path.to_str().map(str::to_owned);
    }

    /// Writes the file into the working directory.
    pub(super) fn publish(&self) -> Result<Published, Failure> {
        let write = || -> io::Result<Published> {
            let file = write_private(DRAFT_FILE, &serde_json::to_string(self)?)?;
            file.lock()?;
            fs::rename(DRAFT_FILE, FILE)?;
            Ok(Published { _lock: file })
        };
        let written = match write() {
            // A lake on a full disk must start, so that its owner can purge a table.
            Err(error)
                if error.kind() == io::ErrorKind::StorageFull && shrink_reserve().is_ok() =>
            {
                write()
            }
            other => other,
        };
        written.map_err(|error| format!("cannot write {FILE}: {error}").into())
    }

    /// `None` if no `nilas up` runs in the directory.
    pub(super) fn read(directory: &Path) -> Result<Option<Running>, Failure> {
        let path = directory.join(FILE);
        let failed = |cause: String| {
            Exit::InvalidInput.because(format!("cannot read {}: {cause}", path.display()))
        };
        let file = match File::open(&path) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(failed(error.to_string())),
        };
        match file.try_lock_shared() {
            Ok(()) => return Ok(None),
            Err(TryLockError::WouldBlock) => {}
            Err(TryLockError::Error(error)) => return Err(failed(error.to_string())),
        }
        match serde_json::from_reader::<_, Running>(BufReader::new(file)) {
            Ok(running) if running.version == VERSION => Ok(Some(running)),
            _ => Err(failed("it is damaged or of another version; restart `nilas up`".to_owned())),
        }
    }
}

/// The URL and key of the platform in a directory, once it and the node respond. The catalog need not work.
pub(crate) async fn wait_for_platform(directory: &Path) -> Result<(String, Key), Failure> {
    let attempt = async || {
        let Some(Running { urls, key, .. }) = Running::read(directory)? else {
            return Ok(Attempt::Pending(format!(
                "`nilas up` is not running in {}",
                directory.display()
            )));
        };
        for (url, path) in [(&urls.admin, "/readyz"), (&urls.platform, "/healthz")] {
            if let Err(cause) = probe::get(url, path, None).await {
                return Ok(Attempt::Pending(cause));
            }
        }
        Ok(Attempt::Done((urls.platform, key)))
    };
    probe::poll(super::START_TIME_MAX, attempt).await
}

fn shrink_reserve() -> io::Result<()> {
    let file = File::options().write(true).open(RESERVE_FILE)?;
    file.set_len(file.metadata()?.len().saturating_sub(RESERVE_TAKEN_BYTES))?;
    file.sync_all()
}
