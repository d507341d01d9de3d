//! The durable log, on the shards. A [`Log`] is a replicated sequence of records with one writer, and large data is
//! staged beside it in erasure-coded blobs (`blob`). Both live in the nodes' stores (`lane`). The first shard keeps the
//! node in step with the layout and the members (`upkeep`). The protocols and formats are in `nilas_ec`.
//! What the records mean is up to a [`LogUser`]: write-back for the partitions, and one for each kind of `named` log.
//! Users reach the origin through `objects`, once it has passed the `probe`.

mod blob;
mod cached;
mod counters;
pub mod document;
mod fleet;
mod lane;
mod local;
mod log;
mod mailbox;
mod named;
mod node;
mod objects;
mod probe;
mod transport;
mod upkeep;

pub use blob::{Lease, Staged, Stager, Unreadable};
pub use cached::CachedObject;
pub(crate) use counters::Counters;
pub use counters::{Counter, SYNC_BOUNDS_US};
pub use fleet::Impairment;
pub use local::{Local, LogUser, View};
pub use log::{Log, NotConfirmed};
pub use mailbox::Mailboxes;
pub use named::LogError;
pub use node::{Node, Settings};
pub(crate) use objects::etag_of;
pub use objects::{Condition, Object, ObjectError, Objects, decode_name};
pub use transport::{CallFailure, Patience};
pub(crate) use upkeep::BrokenLink;
pub use upkeep::{LayoutError, Remains};
