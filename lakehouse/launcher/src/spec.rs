//! The description of one instance: a run, a replica or a database.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::{Image, kubernetes};

/// Tells a command where its volume is.
pub const VOLUME_VARIABLE: &str = "NILAS_VOLUME";
/// The folder that holds the volume, within the directory of a stateful sandbox.
pub const VOLUME_FOLDER: &str = "volume";

/// What to run, and what it may use besides its read-only root.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Spec {
    /// Identifies it across repeated starts. Sandboxes do not need it.
    pub name: String,
    /// The root file system. Without one, it has the system directories and the launching program.
    pub image: Option<Image>,
    /// The program and its arguments. If this is empty, the image's are used.
    pub command: Vec<String>,
    /// The default is the image's, or else an empty directory on disk, which is removed with the instance.
    pub workdir: Option<PathBuf>,
    /// Its variables, which override the image's. They may be secret, and reach the disk only in a snapshot.
    pub environment: BTreeMap<String, String>,
    /// Sent to standard input, which then stays open for as long as the parent lives.
    pub input: String,
    /// The TCP ports on which it listens, each with the variable that tells it the number to use.
    /// That is another number if the port might be taken, as on the machine's network.
    pub ports: BTreeMap<String, u16>,
    /// Further files and directories.
    pub mounts: Vec<Mount>,
    /// Directories in private memory, besides `/tmp`. In a sandbox, they start with the image's content.
    pub writable: Vec<PathBuf>,
    /// Paths of the machine that appear empty, even if they lie within a mounted directory.
    pub hidden: Vec<PathBuf>,
    /// The directory of this machine for its volume and snapshot. At most one instance with this home exists.
    pub home: Option<PathBuf>,
    /// Where it sees the volume of its `home`, which is created if it is missing.
    pub volume: Option<PathBuf>,
    /// The snapshot in `home` is restored if it has this label, and discarded otherwise.
    pub snapshot: Option<String>,
    /// Whether it shares the machine's network.
    pub has_host_network: bool,
    /// Otherwise, the hosts and TCP ports that it can reach.
    pub destinations: Vec<(String, u16)>,
    /// The TCP ports that it can also reach at any IPv4 address, except for link-local ones. Names then resolve as on
    /// the machine. It excludes `destinations`, and applies only to sandboxes.
    pub open_ports: BTreeSet<u16>,
    /// Ports that stay closed at the machine's own addresses, even if they are in `open_ports`.
    pub closed_ports: BTreeSet<u16>,
    /// The limit of memory, which includes `/tmp` and `writable`.
    pub memory_bytes: u64,
    /// The limit of CPU time, in cores.
    pub cpu: f64,
    /// Whether the command calls [`crate::postgres::leave_root`] first, which an ordinary user's sandbox must allow.
    pub leaves_root: bool,
    /// What only a Pod needs.
    #[serde(skip)]
    pub pod: kubernetes::Options,
}

/// A file or directory of the machine that a sandbox can see.
#[derive(Clone, Serialize, Deserialize)]
pub struct Mount {
    pub(crate) source: PathBuf,
    pub(crate) target: PathBuf,
    pub(crate) is_writable: bool,
}

impl Mount {
    /// Shows `source` at `target`. Both are absolute.
    pub fn read_only(source: impl Into<PathBuf>, target: impl Into<PathBuf>) -> Mount {
        Mount { source: source.into(), target: target.into(), is_writable: false }
    }

    /// The same for writing. Under root, all of `source` is given to the sandbox's user.
    pub fn writable(source: impl Into<PathBuf>, target: impl Into<PathBuf>) -> Mount {
        Mount { is_writable: true, ..Mount::read_only(source, target) }
    }
}
