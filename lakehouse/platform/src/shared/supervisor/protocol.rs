//! The messages between the platform and a database's supervisor.
//!
//! A connection to the control port carries one [`Request`] and its response, a `Result<_, String>`. Each is JSON after
//! its length in four bytes. Closing the connection cancels the order.

use std::io;
use std::net::IpAddr;
use std::path::PathBuf;

use jiff::Timestamp;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

pub(crate) use super::segment::Segment;

/// An upgrade can replace the supervisor below a running platform.
pub(crate) const VERSION: u32 = 2;
/// The variable that has each port, and its value where the instance has a network of its own.
pub(crate) const POSTGRES_PORT: (&str, u16) = ("PGPORT", 5432);
pub(crate) const CONTROL_PORT: (&str, u16) = ("CONTROL_PORT", 5433);
/// The advice for a directory with changes that the bucket lacks.
pub(crate) const KEEP_OR_MOVE: &str = "continue from this directory with `nilas db recover \
    --keep-directory`, or move it away and run `nilas db recover` to get the bucket's state";
const MESSAGE_BYTES_MAX: u32 = 64 << 10;

/// What the supervisor needs before its first order.
#[derive(Serialize, Deserialize)]
pub(crate) struct Assignment {
    pub version: u32,
    /// Every request must have it.
    pub token: String,
    /// Where both ports listen.
    pub address: IpAddr,
    /// The `nilas` program, unless the supervisor shall find it.
    pub nilas: Option<PathBuf>,
    /// The URL of the node's S3 port.
    pub endpoint: String,
    /// The CAs to trust there, in PEM.
    pub certificates: Option<String>,
    /// The ID of the volume's disk, unless the supervisor shall find it. A sandbox shows no devices.
    pub disk: Option<String>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Request {
    pub token: String,
    /// Without one, the connection continues to Postgres's private socket, which admits the superuser.
    pub order: Option<Order>,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Order {
    /// Replaces the credentials for the archives, also in commands that are running.
    Credentials(Key),
    /// Works on the data directory of a generation, before `Start`.
    Prepare { generation: u64, preparation: Preparation },
    /// Responds with the [`Volume`]. `run` is the number of the run whose ID is wanted.
    Inspect { generation: u64, run: u64 },
    /// Responds with the [`WalRelation`] to an archive and its newest segment.
    CompareWal { generation: u64, location: String, newest: Segment },
    /// Adds a run to the directory's list, and responds with its number.
    RecordRun { generation: u64, id: String },
    /// Ends a supervisor that has not started Postgres.
    Exit,
    /// Responds once Postgres accepts connections.
    Start(Settings),
    /// Responds with a [`Backup`] once the archive has it and its WAL.
    Backup,
    /// Responds with [`Stopped`].
    Stop,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Key {
    pub access_key: String,
    pub secret_key: String,
    pub session_token: String,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Preparation {
    /// Takes over the directory of this earlier generation.
    Rename(u64),
    /// Creates the directory with an empty database system.
    Initialise,
    /// Creates the directory from an archive.
    Replay(Replay),
    /// Removes what ties the directory to its archive, so that it can begin another.
    LeaveArchive,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Volume {
    /// The highest generation that has a directory, or 0.
    pub highest: u64,
    /// The highest one with a list of runs, which a failed recovery does not leave.
    pub last_served: Option<u64>,
    /// That of the requested generation.
    pub directory: Option<Directory>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Directory {
    /// The position of its latest checkpoint, or why that cannot be read.
    pub checkpoint: Result<u64, String>,
    pub is_shut_down: bool,
    pub has_wal: bool,
    pub runs: Runs,
}

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Runs {
    pub count: u64,
    /// That of the requested run.
    pub id: Option<String>,
    pub last: LastRun,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum LastRun {
    /// The directory has all of it, and it is over.
    Ended,
    /// The directory is a copy from before its end was recorded.
    CopiedMeanwhile,
    /// There was none, or the machine has restarted, or its disk was rolled back.
    #[default]
    Unknown,
}

/// How the WAL of a directory relates to an archive.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum WalRelation {
    /// The archive has WAL that the directory lacks.
    Behind,
    Continues,
    /// The directory would not supply the archive's next segment.
    Gap,
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Replay {
    pub location: String,
    /// The archive's newest segment.
    pub newest_segment: String,
    pub to: Option<Timestamp>,
    /// Whether the archive is known to have every commit up to `to`.
    pub is_complete: bool,
    pub predecessor: Option<Predecessor>,
}

/// In a recovery, the generation that wrote the archive.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Predecessor {
    pub generation: u64,
    /// Whether its directory here may have WAL that continues the archive.
    pub is_related: bool,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Settings {
    pub generation: u64,
    /// The archive.
    pub location: String,
    /// The name of the synchronous standby. Without one, Postgres archives its WAL itself.
    pub standby: Option<String>,
    pub memory_bytes: u64,
}

/// A part of the output of `nilas wal backup --json`.
#[derive(Deserialize)]
pub(crate) struct Backup {
    pub consistent_at: Timestamp,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Stopped {
    /// The position of the shutdown checkpoint.
    pub checkpoint: u64,
    /// Whether `archive_command` has left files behind.
    pub has_unarchived_wal: bool,
}

pub(crate) async fn send(connection: &mut TcpStream, message: &impl Serialize) -> io::Result<()> {
    let json = serde_json::to_vec(message)?;
    connection.write_all(&[&(json.len() as u32).to_be_bytes(), &json[..]].concat()).await
}

/// Reads no byte beyond the message.
pub(crate) async fn receive<T: DeserializeOwned>(connection: &mut TcpStream) -> io::Result<T> {
    let length = connection.read_u32().await?;
    if length > MESSAGE_BYTES_MAX {
        return Err(io::Error::other("a message on the control port is too long"));
    }
    let mut json = vec![0; length as usize];
    connection.read_exact(&mut json).await?;
    Ok(serde_json::from_slice(&json)?)
}

/// Whether a file's name is that of a WAL segment. Such names sort by timeline, and then by position.
pub(crate) fn is_segment(name: &str) -> bool {
    name.len() == 24 && name.bytes().all(|byte| byte.is_ascii_hexdigit())
}
