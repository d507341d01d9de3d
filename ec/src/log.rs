//! The replicated log. A [`Writer`] sends its records to fixed replicas, and a record is durable once a quorum has
//! synced it. A [`Replica`] keeps one copy of the log per term, without gaps, and refuses terms below its fence. A new
//! writer fences enough replicas to intersect every quorum, so the longest of their copies has every durable record.

mod replica;
mod witness;
mod writer;

pub use replica::{Accepted, Replica};
pub use witness::Witness;
pub use writer::{Entry, Ticket, Writer};
