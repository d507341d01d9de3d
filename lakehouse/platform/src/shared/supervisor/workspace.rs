//! The files and the environment that the supervisor shares with the programs that it starts.
//!
//! They inherit open descriptors, and address them as `/proc/self/fd/N`. Such a path fits a socket's address, needs no
//! quoting in a command, and works for `nobody` even if a parent directory is private.

use std::ffi::OsStr;
use std::fs::{self, DirBuilder, File, TryLockError};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use nilas_launcher::postgres::{USER, leave_root};
use rustix::io::{FdFlags, fcntl_setfd};
use tokio::process::Command;

use super::directory::{DataDirectory, names_in};
use super::disk::disk_id;
use super::protocol::{Assignment, Key, POSTGRES_PORT};
use super::runs::RunList;
use super::tools;

/// The processes of a killed server notice that within 10 s.
const LOCK_ATTEMPTS_MAX: u32 = 1000;
const LOCK_INTERVAL: Duration = Duration::from_millis(20);
const CREDENTIALS: &str = "credentials";
const CERTIFICATES: &str = "ca.pem";
pub(super) const ACCESS_RULES: &str = "pg_hba.conf";
const ACCESS_RULES_TEXT: &str = "\
local all,replication postgres trust
host all,replication postgres all reject
host all,replication all all scram-sha-256
";

pub(super) struct Workspace {
    /// Has a data directory for each generation.
    pub(super) volume: Inherited,
    /// Has the socket and the credentials, and is removed with the instance.
    pub(super) private: Inherited,
    pub(super) nilas: Inherited,
    lock: Inherited,
    pub(super) disk: String,
    endpoint: String,
    has_certificates: bool,
}

/// A file or directory that stays open in all child processes.
pub(super) struct Inherited(File);

impl Inherited {
    fn new(file: File) -> io::Result<Self> {
        fcntl_setfd(&file, FdFlags::empty())?;
        Ok(Self(file))
    }

    pub(super) fn path(&self) -> String {
        format!("/proc/self/fd/{}", self.0.as_raw_fd())
    }

    pub(super) fn join(&self, name: &str) -> PathBuf {
        Path::new(&self.path()).join(name)
    }
}

impl Workspace {
    /// Opens everything, and gives up the rights of root. The process must have only one thread.
    pub(super) fn enter(assignment: &Assignment) -> io::Result<Self> {
        let volume_path = PathBuf::from(variable(nilas_launcher::VOLUME_VARIABLE)?);
        let private_path = Path::new("private");
        DirBuilder::new().mode(0o700).create(private_path)?;
        let nilas = assignment.nilas.clone().map_or_else(tools::find_nilas, Ok)?;
        let open = |path: &Path| Inherited::new(File::open(path)?);
        let (volume, private, nilas) = (open(&volume_path)?, open(private_path)?, open(&nilas)?);
        let disk = assignment.disk.clone().unwrap_or_else(|| disk_id(&volume_path));
        leave_root(&[&volume_path, private_path])?;
        fs::write(private.join(ACCESS_RULES), ACCESS_RULES_TEXT)?;
        if let Some(certificates) = &assignment.certificates {
            fs::write(private.join(CERTIFICATES), certificates)?;
        }
        Ok(Self {
            lock: Inherited::new(File::create(volume.join("lock"))?)?,
            volume,
            private,
            nilas,
            disk,
            endpoint: assignment.endpoint.clone(),
            has_certificates: assignment.certificates.is_some(),
        })
    }

    /// Waits until no process of an earlier server is left. `postmaster.pid` cannot show that across namespaces.
    pub(super) async fn lock(&self) -> io::Result<()> {
        for _ in 0..LOCK_ATTEMPTS_MAX {
            match self.lock.0.try_lock() {
                Err(TryLockError::WouldBlock) => tokio::time::sleep(LOCK_INTERVAL).await,
                result => return Ok(result?),
            }
        }
        Err(io::Error::other("processes of an earlier server still use its directory; end them"))
    }

    pub(super) fn directory(&self, generation: u64) -> DataDirectory {
        DataDirectory { path: self.volume.join(&generation.to_string()) }
    }

    pub(super) fn runs(&self, generation: u64) -> RunList {
        RunList::new(&self.directory(generation).path, generation, &self.disk)
    }

    /// Those that have a directory.
    pub(super) fn generations(&self) -> io::Result<Vec<u64>> {
        let names = names_in(Path::new(&self.volume.path()))?;
        Ok(names.iter().filter_map(|name| name.parse().ok()).collect())
    }

    pub(super) fn socket(&self) -> io::Result<PathBuf> {
        Ok(self.private.join(&format!(".s.PGSQL.{}", port(POSTGRES_PORT.0)?)))
    }

    /// A running `nilas` reads the file again every few seconds.
    pub(super) fn store_credentials(&self, key: &Key) -> io::Result<()> {
        let Key { access_key, secret_key, session_token } = key;
        let profile = format!(
            "[default]\naws_access_key_id = {access_key}\naws_secret_access_key = {secret_key}\n\
             aws_session_token = {session_token}\n"
        );
        let new = self.private.join("credentials.new");
        fs::write(&new, profile)?;
        fs::rename(new, self.private.join(CREDENTIALS))
    }

    /// A program that can reach the archives and the private socket.
    pub(super) fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = Command::new(program);
        command.current_dir("/").stdin(Stdio::null()).kill_on_drop(true);
        // A named profile rules out every other source of credentials.
        command.envs([("AWS_PROFILE", "default"), ("AWS_CONFIG_FILE", "/dev/null")]);
        command.env("AWS_SHARED_CREDENTIALS_FILE", self.private.join(CREDENTIALS));
        command.env("AWS_ENDPOINT_URL", &self.endpoint);
        if self.has_certificates {
            command.env("AWS_CA_BUNDLE", self.private.join(CERTIFICATES));
        }
        command.envs([("TZ", "UTC"), ("PGHOST", &self.private.path()), ("PGUSER", USER)]);
        command
    }

    /// A `nilas wal` command that uses no admin port.
    pub(super) fn wal_command(&self, verb: &str, location: &str) -> Command {
        let mut command = self.command(self.nilas.path());
        command.arg0("nilas").args(["wal", verb, location, "--admin="]);
        command
    }
}

/// A port that the launcher has chosen.
pub(super) fn port(name: &str) -> io::Result<u16> {
    variable(name)?.parse().map_err(io::Error::other)
}

fn variable(name: &str) -> io::Result<String> {
    std::env::var(name).map_err(|error| io::Error::other(format!("{name}: {error}")))
}
