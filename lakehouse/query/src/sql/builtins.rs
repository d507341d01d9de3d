//! Functions, aggregates and conversions that DataFusion lacks or computes differently.

pub mod buckets;
pub mod calendar;
pub mod conversions;
pub mod day_counts;
pub mod format;
pub mod functions;
pub mod intervals;
pub mod json;
pub mod json_building;
pub mod kernel;
pub mod nans;
pub mod nested;
pub mod ordered_sets;
pub mod percentile;
pub mod shorthands;
pub mod sum;
pub mod templates;
pub mod temporal;
