//! Corrects, optimises and starts a logical plan.

pub(crate) mod checked_calls;
pub(crate) mod checked_windows;
pub(crate) mod comparisons;
pub(crate) mod convert;
pub(crate) mod decimals;
pub(crate) mod decorrelate;
pub(crate) mod duplicates;
pub(crate) mod frames;
pub(crate) mod grouping_sets;
pub(crate) mod joins;
pub(crate) mod lambdas;
pub(crate) mod large_values;
pub(crate) mod materialized;
pub(crate) mod optimize;
pub(crate) mod overflow;
pub(crate) mod repeatable;
pub(crate) mod run;
pub(crate) mod sharing;
pub(crate) mod subqueries;
pub(crate) mod uuid_columns;
