//! Corrects, optimises and starts a logical plan.

pub mod checked_calls;
pub mod checked_windows;
pub mod comparisons;
pub mod convert;
pub mod decimals;
pub mod decorrelate;
pub mod duplicates;
pub mod frames;
pub mod grouping_sets;
pub mod joins;
pub mod lambdas;
pub mod large_values;
pub mod materialized;
pub mod optimize;
pub mod overflow;
pub mod repeatable;
pub mod run;
pub mod sharing;
pub mod subqueries;
pub mod uuid_columns;
