//! Other ways to plan, for the tests that check that no result depends on the plan.
//! They are variables and not settings, because all they do for a user is to slow queries down. Optimised builds read
//! them too, since long runs of those tests need that speed.

use std::sync::Arc;

use datafusion::config::ConfigOptions;

use crate::error::{ErrorKind, Result};

/// Names of logical and physical optimiser rules, separated by commas.
const SKIPPED_RULES: &str = "TEST_SKIPPED_RULES";
/// DataFusion's options, as in `execution.target_partitions=1,execution.batch_size=3`.
const OPTIONS: &str = "TEST_DATAFUSION_OPTIONS";

/// `rules` without those that a test has turned off.
pub(super) fn without_skipped<R: ?Sized>(
    mut rules: Vec<Arc<R>>,
    name_of: fn(&R) -> &str,
) -> Vec<Arc<R>> {
    let skipped = std::env::var(SKIPPED_RULES).unwrap_or_default();
    rules.retain(|rule| !skipped.split(',').any(|name| name == name_of(rule)));
    rules
}

/// Sets the options that a test has chosen.
pub(super) fn override_options(options: &mut ConfigOptions) -> Result<()> {
    for option in std::env::var(OPTIONS).unwrap_or_default().split_terminator(',') {
        let (name, value) = option.split_once('=').unwrap_or((option, ""));
        options.set(&format!("datafusion.{name}"), value).map_err(|error| {
            ErrorKind::InvalidInput.error(format!("{OPTIONS} has {option}: {error}"))
        })?;
    }
    Ok(())
}
