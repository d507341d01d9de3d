//! The runtime of a shard's thread: the reactor, its tasks, timers and sockets, and calls between shards.

pub mod confinement;
pub(crate) mod exchange;
pub(crate) mod executor;
pub(crate) mod inbox;
pub(crate) mod listener;
pub(crate) mod operation;
pub(crate) mod pin;
pub(crate) mod probe;
pub(crate) mod reactor;
pub(crate) mod signal;
pub(crate) mod socket;
pub(crate) mod timer;
