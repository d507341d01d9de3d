//! Why a peer connection ended. A refusal is counted each time and logged once, although the dialer keeps trying.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::io;
use std::time::Duration;

use nilas_base::Monotonic;
use nilas_net::peer::{DecodeError, Rejection};
use nilas_net::tls::{self, PeerKeys};
use nilas_shards::Elapsed;

use super::{MEMBERS_MAX, lock};
use crate::metrics::PeerRefusal;
use crate::shard::Shard;

/// How long the same refusal of the same host is not logged again.
const QUIET_TIME: Duration = Duration::from_secs(600);
/// Different refusals that are logged within that time.
const LOGGED_MAX: usize = 256;

/// Why a connection cannot be used any further.
#[derive(Debug)]
pub(crate) enum LinkError {
    /// It failed, timed out or was closed.
    Lost,
    /// One side does not accept the other. The text says why, and what to change.
    Refused(PeerRefusal, String),
}

impl LinkError {
    /// A valid message that the protocol does not allow at this point.
    pub(crate) fn unexpected() -> LinkError {
        LinkError::malformed("it sent an unexpected message")
    }

    pub(crate) fn malformed(cause: impl Display) -> LinkError {
        let advice = "only Nilas nodes should reach cluster.listen or be listed in cluster.seeds";
        LinkError::Refused(PeerRefusal::Malformed, format!("{cause}; {advice}"))
    }
}

impl From<io::Error> for LinkError {
    fn from(_: io::Error) -> LinkError {
        LinkError::Lost
    }
}

impl From<Elapsed> for LinkError {
    fn from(_: Elapsed) -> LinkError {
        LinkError::Lost
    }
}

impl From<DecodeError> for LinkError {
    fn from(error: DecodeError) -> LinkError {
        match error {
            DecodeError::Version(_) => LinkError::Refused(
                PeerRefusal::Version,
                format!("{error}; run compatible releases on all nodes"),
            ),
            _ => LinkError::malformed(error),
        }
    }
}

impl From<tls::Error> for LinkError {
    fn from(error: tls::Error) -> LinkError {
        if !PeerKeys::is_wrong_secret(&error) {
            return LinkError::malformed(format_args!("it does not use the peers' TLS ({error})"));
        }
        let text = "the two nodes have different secrets; give them the same cluster.secret_file";
        LinkError::Refused(PeerRefusal::Secret, text.to_owned())
    }
}

impl From<Rejection> for LinkError {
    fn from(rejection: Rejection) -> LinkError {
        let (reason, text) = match rejection {
            Rejection::Origin => (
                PeerRefusal::Origin,
                "the two nodes have different origins; give them the same [origin] and \
                 [[bucket_group]] settings"
                    .to_owned(),
            ),
            Rejection::Name { expected, actual } => (
                PeerRefusal::Name,
                format!(
                    "member {expected:?} was expected at the address of {actual:?}; unless the \
                     address was reassigned, check cluster.advertise"
                ),
            ),
            Rejection::Duplicate(name) => (
                PeerRefusal::Duplicate,
                format!("two running nodes are named {name:?}; give each its own cluster.name"),
            ),
            Rejection::Full => (
                PeerRefusal::Full,
                format!("the cluster already has {MEMBERS_MAX} members; drain one first"),
            ),
        };
        LinkError::Refused(reason, text)
    }
}

/// When each refusal was logged, by host and reason.
#[derive(Default)]
pub(crate) struct RefusalLog(BTreeMap<(String, usize), Monotonic>);

impl RefusalLog {
    fn is_new(&mut self, host: &str, reason: PeerRefusal, now: Monotonic) -> bool {
        self.0.retain(|_, logged_at| now.since(*logged_at) < QUIET_TIME);
        let key = (host.to_owned(), reason.index());
        self.0.len() < LOGGED_MAX && !self.0.contains_key(&key) && self.0.insert(key, now).is_none()
    }
}

impl super::Cluster {
    /// Whether a connection was refused lately because two running nodes have the same name.
    pub fn has_met_duplicate_name(&self) -> bool {
        lock(&self.refusals).0.keys().any(|(_, reason)| *reason == PeerRefusal::Duplicate.index())
    }
}

/// Counts and logs why a connection with `address` ended, if it was refused.
pub(crate) fn report(shard: &Shard, address: &dyn Display, error: &LinkError) {
    let LinkError::Refused(reason, text) = error else { return };
    shard.counters.peer_refused(*reason);
    let (cluster, address) = (&shard.member().shared, address.to_string());
    let host = address.rsplit_once(':').map_or(&address[..], |(host, _)| host);
    if lock(&cluster.refusals).is_new(host, *reason, cluster.clock.now()) {
        tracing::warn!(peer = address, "a peer connection was refused: {text}");
    }
}
