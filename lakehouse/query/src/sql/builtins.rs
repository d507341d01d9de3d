//! Functions, aggregates and conversions that DataFusion lacks or computes differently.

pub(crate) mod buckets;
pub(crate) mod calendar;
pub(crate) mod conversions;
pub(crate) mod day_counts;
pub(crate) mod format;
pub(crate) mod functions;
pub(crate) mod intervals;
pub(crate) mod json;
pub(crate) mod json_building;
pub(crate) mod kernel;
pub(crate) mod nans;
pub(crate) mod nested;
pub(crate) mod ordered_sets;
pub(crate) mod percentile;
pub(crate) mod shorthands;
pub(crate) mod sum;
pub(crate) mod templates;
pub(crate) mod temporal;
