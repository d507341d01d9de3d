//! Nearest-neighbour search over the vectors of data files: an exact scan ([`Nearest`]), and a
//! Vamana graph ([`build`], [`Index`]) that refers to the vectors by file and row.
//! Both return distances computed in double precision.

mod batch;
mod beam;
mod blob;
mod build;
mod exact;
mod index;
mod metric;
mod row_set;
mod search;
#[cfg(test)]
mod tests;
mod vectors;

pub use blob::DamagedIndex;
pub use build::{Build, BuildError, Built, Progress, build, build_bytes};
pub use exact::{Hit, Nearest};
pub use index::{Index, Parameters};
pub use metric::{DIMENSION_MAX, InvalidVector, Metric};
pub use row_set::RowSet;
pub use search::{Found, Search, default_list};
pub use vectors::{Segment, Vectors};
