//! Loads the tables and views of a statement, and turns its syntax tree into a logical plan.

pub(crate) mod call_clauses;
pub(crate) mod calls;
pub(crate) mod expressions;
pub(crate) mod files;
pub(crate) mod filter;
pub(crate) mod graph;
pub(crate) mod information_schema;
pub(crate) mod names;
pub(crate) mod planner;
pub(crate) mod relations;

pub(crate) mod vector_search;
pub(crate) mod views;
