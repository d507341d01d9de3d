//! The durable log, on the shards. A [`Log`] is a replicated sequence of records with one writer, and large data is
//! staged beside it in erasure-coded blobs (`blob`). Both live in the nodes' stores (`lane`). The first shard keeps the
//! node in step with the layout and the members (`upkeep`). The protocols and formats are in `nilas_ec`.
//! What the records mean is up to the [`LogUser`].

mod blob;
mod counters;
mod lane;
mod local;
mod log;
mod mailbox;
mod node;
mod transport;
mod upkeep;

pub use blob::{Lease, Staged, Stager, Unreadable};
pub use counters::{Counter, Counters, SYNC_BOUNDS_US};
pub use local::{Local, LogUser, View};
pub use log::{Log, NotConfirmed};
pub use mailbox::Mailboxes;
pub use node::{Node, Settings};
pub use transport::{CallFailure, Patience};
pub use upkeep::LayoutError;
