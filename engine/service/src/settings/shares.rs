//! How the operator divides the cache.

use nilas_base::Glob;

/// One item of `[[share]]`. An object belongs to the first rule that matches it.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ShareRule {
    /// Unique among the rules.
    pub name: String,
    /// Patterns of `catalog.namespace.table`.
    pub tables: Vec<Glob>,
    /// Patterns of `bucket/key`.
    pub objects: Vec<Glob>,
    /// The percentage of each tier within which other data cannot evict the share's.
    pub guaranteed_percent: f64,
    /// The percentage of each tier that the share's data may take, if that is less than all.
    pub max_percent: Option<f64>,
}

/// Each fill is compared with the rules in turn.
pub const SHARE_RULES_MAX: usize = 64;
