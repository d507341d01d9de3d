//! The grammar of each statement, and what it does.

pub mod alter;
pub mod catalog;
pub mod change;
pub mod columns;
pub mod copy;
pub mod create;
pub mod create_as;
pub mod index;
pub mod insert;
pub mod isolation;
pub mod overwrite;
pub mod parse;
pub mod show_create;
pub mod vacuum;
pub mod view_grammar;
pub mod view_statements;
pub mod write_grammar;
pub mod writes;
