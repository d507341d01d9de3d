//! What a stream knows when it stops at a gap: how far the server's WAL goes. Without this record, the last file before
//! the gap would look like the end of the WAL until later files arrive.

use serde::{Deserialize, Serialize};

use crate::name::Lsn;

/// The name of the object.
pub const GAP_NAME: &str = "nilas-wal-gap.json";

/// See the module.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GapNotice {
    /// Timelines, each with a position that it has reached.
    pub reached: Vec<(u32, Lsn)>,
}
