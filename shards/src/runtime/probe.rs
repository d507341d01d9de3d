//! The startup probe checks what this machine allows, before anything is constructed, and selects the I/O backend. For
//! each limitation it reports the cause, the consequence and the fix. `facts` inspects the machine, and `judgement`
//! evaluates the results.

mod facts;
mod judgement;

use crate::ring::RingBody;
use std::fmt;

/// The configured I/O backend.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RingChoice {
    /// io_uring, or epoll if io_uring is unavailable.
    #[default]
    Auto,
    /// io_uring. The node does not start without it.
    IoUring,
    Epoll,
}

impl std::str::FromStr for RingChoice {
    type Err = UnknownRing;

    fn from_str(name: &str) -> Result<RingChoice, UnknownRing> {
        match name {
            "auto" => Ok(RingChoice::Auto),
            "io_uring" => Ok(RingChoice::IoUring),
            "epoll" => Ok(RingChoice::Epoll),
            other => Err(UnknownRing(other.to_owned())),
        }
    }
}

impl fmt::Display for RingChoice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            RingChoice::Auto => "auto",
            RingChoice::IoUring => "io_uring",
            RingChoice::Epoll => "epoll",
        })
    }
}

/// The name is not that of an I/O backend.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("unknown ring {0:?}: choose auto, io_uring or epoll")]
pub struct UnknownRing(pub String);

/// The severity of a [`Finding`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// The node runs, with reduced performance or capacity.
    Warning,
    /// A required feature is unavailable, so the node does not start.
    Fatal,
}

/// A limitation of the machine. Each of its texts is one sentence.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// What is missing, and how that was detected.
    pub cause: String,
    /// The effect on the node.
    pub consequence: String,
    /// How to fix it.
    pub cure: String,
    /// Whether the node can start.
    pub severity: Severity,
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} {}", self.cause, self.consequence, self.cure)
    }
}

/// The result of a probe that allows the node to start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProbeReport {
    /// The I/O backend to use.
    pub ring: RingBody,
    /// The limitations that were found.
    pub findings: Vec<Finding>,
}

/// The node cannot start as configured. The finding says why.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ProbeError(pub Finding);

/// Probes the machine. As a side effect, raises this process's limits on open files and locked memory as far as
/// allowed.
pub fn probe(choice: RingChoice, wanted_shards: usize) -> Result<ProbeReport, ProbeError> {
    judgement::judge(choice, wanted_shards, &facts::gather(choice))
}
