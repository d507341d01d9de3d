//! Loads the tables and views of a statement, and turns its syntax tree into a logical plan.

pub mod call_clauses;
pub mod calls;
pub mod expressions;
pub mod files;
pub mod filter;
pub mod graph;
pub mod information_schema;
pub mod names;
pub mod planner;
pub mod relations;

pub mod vector_search;
pub mod views;
