//! The node's read policies as pure functions: where a block is placed, what a read requests from the origin, and what
//! is read ahead. Tools that replay reads through their own stores use them to get the same results as a node.

pub use crate::home::open::{Arrival, SequentialReads, first_question};
pub use crate::object::identity::{Digest16, Geometry, HomeHash, NameRef, block_id};
pub use crate::object::purge_log::Era;
pub use crate::owner::fill::ahead::{has_room_ahead, room_ahead};
pub use crate::owner::fill::parts::{BLOCKS_AHEAD_MAX, Parts};
pub use crate::owner::fill::read_kind;
