//! Vector search, and what graph traversal shares with it. A [`Source`] is one snapshot whose files are decoded
//! once and then cached. `nearest` searches it, through the index that `stored` finds or else exactly. `build`
//! writes indexes, for `CREATE INDEX` and for `background`. The algorithms are in the crate `nilas-search`.

mod background;
mod build;
mod columns;
mod deferred;
mod definition;
mod listing;
mod nearest;
mod selection;
mod source;
mod stored;
mod streaming;
mod vectors;

use datafusion::common::ScalarValue;

pub(crate) use self::background::build_in_background;
pub(crate) use self::build::{create_index, drop_index};
pub(crate) use self::deferred::{Deferred, Wanted, in_batches};
pub(crate) use self::definition::Definition;
pub(crate) use self::nearest::{Request, nearest};
pub(crate) use self::selection::Filter;
pub(crate) use self::source::{Source, parse_name};
pub(crate) use self::vectors::vector_field;

/// A call of a table function whose first argument names a table.
pub(crate) struct Call {
    /// The function's name.
    pub function: &'static str,
    /// The arguments after the table.
    pub positional: Vec<ScalarValue>,
    /// The arguments of the form `name => value`, with their names in lower case.
    pub named: Vec<(String, ScalarValue)>,
    /// False if the statement is only described. Arguments with parameters are then null.
    pub is_bound: bool,
}
