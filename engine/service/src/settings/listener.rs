//! The settings of the S3 listener: limits on connections, PROXY headers,
//! and which uploads are cached.

use std::time::Duration;

use nilas_base::Network;

/// Limits on a client's connection.
#[derive(Clone, Copy, Debug)]
pub struct ClientLimits {
    /// Connections of one shard.
    pub connections_max: usize,
    /// For a head to arrive, once its first byte has.
    pub header_timeout: Duration,
    /// Between two pieces of a body.
    pub body_idle_timeout: Duration,
    /// For a client to take some of a send.
    pub send_idle_timeout: Duration,
    /// The same, while others wait for what the send keeps.
    pub send_stall_max: Duration,
    /// Between two requests.
    pub keep_alive_idle: Duration,
}

/// Which uploads populate the cache as they pass.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteAllocate {
    /// None.
    Off,
    /// Those of what engines plan with.
    Metadata,
    /// All.
    All,
}

/// Whose PROXY headers are believed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProxyTrust {
    /// Those from here; from anywhere where there is none.
    pub networks: Vec<Network>,
}
