//! Vector indexes and graph traversals, without I/O.
//! Callers supply the vectors and edges.
pub mod filter;
pub mod graph;
pub mod vector;

// The fuzz target that the tests include names this crate.
#[cfg(test)]
extern crate self as nilas_search;
