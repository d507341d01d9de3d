//! Nearest-neighbour search over the vectors of data files: an exact scan ([`Nearest`]), and a
//! Vamana graph ([`build`], [`Index`]) that refers to the vectors by file and row.
//! Both search floats or [`Quantized`] vectors, and return distances computed from the floats in
//! double precision.

mod batch;
mod beam;
mod blob;
mod build;
mod code;
mod column;
mod exact;
mod index;
mod metric;
mod quantized;
mod reader;
mod row_set;
mod search;
#[cfg(test)]
mod tests;
mod vectors;

pub use build::{Build, BuildError, Built, Progress, build, build_bytes};
pub use column::{Column, Part};
pub use exact::{Hit, Nearest};
pub use index::{Index, Parameters};
pub use metric::{DIMENSION_MAX, Metric};
pub use quantized::Quantized;
pub use row_set::RowSet;
pub use search::{Found, Search, SearchError, default_list};
pub use vectors::{Segment, Vectors};
