//! The grammar of each statement, and what it does.

pub(crate) mod alter;
pub(crate) mod catalog;
pub(crate) mod change;
pub(crate) mod columns;
pub(crate) mod copy;
pub(crate) mod create;
pub(crate) mod create_as;
pub(crate) mod index;
pub(crate) mod insert;
pub(crate) mod isolation;
pub(crate) mod overwrite;
pub(crate) mod parse;
pub(crate) mod show_create;
pub(crate) mod vacuum;
pub(crate) mod view_grammar;
pub(crate) mod view_statements;
pub(crate) mod write_grammar;
pub(crate) mod writes;
