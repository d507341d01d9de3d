//! Types that every other crate shares: identifiers, ranges, sizes, patterns, secrets, text files, the clock,
//! back-off and the sources of randomness.

mod backoff;
mod clock;
mod entropy;
mod glob;
mod network;
mod range;
mod release;
mod rng;
mod secret;
pub mod source_tree;
mod text;
mod text_file;

pub use backoff::{Backoff, doubled};
pub use clock::{Clock, Monotonic, UnixMillis};
pub use entropy::random_bytes;
pub use glob::Glob;
pub use network::Network;
pub use range::ByteRange;
pub use release::ReleaseWait;
pub use rng::Rng;
pub use secret::{HIDDEN, Secret};
pub use text::{counted, human_duration};
pub use text_file::{decode_text, decode_text_lossy, read_secret_text, read_text};

/// A hash map with a fast, fixed hasher: the same order of iteration for the same insertions.
pub type HashMap<K, V> = hashbrown::HashMap<K, V, foldhash::fast::FixedState>;
/// A hash set with the hasher of [`HashMap`].
pub type HashSet<K> = hashbrown::HashSet<K, foldhash::fast::FixedState>;

pub const KIB: u64 = 1 << 10;
pub const MIB: u64 = 1 << 20;
pub const GIB: u64 = 1 << 30;

/// A shard's index, from zero to the number of shards minus one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ShardId(pub u16);

impl ShardId {
    /// The number as an index into per-shard tables.
    pub fn index(self) -> usize {
        usize::from(self.0)
    }
}
