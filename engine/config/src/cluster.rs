//! The `[cluster]` section. `address` parses seeds and the advertised address, and `secret` reads the secret file.
//! The rules between its keys are in `validate/cluster`.

mod address;
pub(super) mod secret;
#[cfg(test)]
mod tests;

pub use address::PeerAddress;
pub use secret::ClusterSecrets;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

/// `[cluster]`.
#[derive(Clone, Debug)]
pub struct ClusterConfig {
    /// The peer listener's address; port 0 takes any free one.
    pub listen: SocketAddr,
    /// Where other members are looked for.
    pub seeds: Vec<PeerAddress>,
    /// The file that `secrets` were read from.
    pub secret_file: PathBuf,
    /// What members authenticate each other with.
    pub secrets: ClusterSecrets,
    /// The node's name, unless it is the host name and the peer port.
    pub name: Option<String>,
    /// Where peers reach the node, unless that is `listen`.
    pub advertise: Option<PeerAddress>,
    /// The node's weight in placement, in bytes.
    pub weight: u64,
    /// How long a peer may be silent.
    pub peer_timeout: Duration,
    /// How long new owners ask the previous ones, and a drained node keeps running.
    pub warm_window: Duration,
}
