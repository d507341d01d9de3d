//! The plot of what the origin would have sent at other cache sizes, summed over nodes.

use nilas_base::counted;
use nilas_service::sizing::{SizeEstimate, SizePoint};
use serde::Deserialize;

use super::sample::Sample;
use super::uptime_text;
use crate::output::{Style, escape, percent_text, size_text, table};

const BAR_COLUMNS: f64 = 40.0;

/// The sum of the estimates that these nodes have.
pub(super) fn total(samples: &[&Sample]) -> Option<SizeEstimate> {
    let estimates = samples.iter().map(|it| SizeEstimate::deserialize(&it.0["size_estimate"]));
    estimates.flatten().reduce(|mut sum, other| {
        sum.add(&other);
        sum
    })
}

/// `None` until clients have read data.
pub(super) fn plot(estimate: &SizeEstimate) -> Option<String> {
    if estimate.served_bytes == 0 {
        return None;
    }
    let longest_bytes = estimate.sizes.iter().map(|it| it.origin_bytes).max()?.max(1);
    let columns = |bytes: u64| (bytes as f64 / longest_bytes as f64 * BAR_COLUMNS).round() as usize;
    let first_columns = columns(estimate.first_read_bytes.min(longest_bytes));
    let row = |point: &SizePoint| {
        let saved_share = 1.0 - point.origin_bytes as f64 / estimate.served_bytes as f64;
        let repeated = "#".repeat(columns(point.origin_bytes).saturating_sub(first_columns));
        [
            if point.factor == 1.0 { "now".to_owned() } else { format!("x{}", point.factor) },
            size_text(point.size_bytes),
            size_text(point.origin_bytes),
            percent_text(Some(saved_share.max(0.0))),
            format!("|{}{}", ".".repeat(first_columns), Style::Cyan.paint(&repeated)),
        ]
    };
    let heads = ["SIZE", "BUDGET", "FROM ORIGIN", "NET HIT RATIO", ""];
    let mut lines = vec![
        format!(
            "Estimated for other data budgets ({}), from the {} that clients read in the last {}:",
            escape(&estimate.tier),
            size_text(estimate.served_bytes),
            uptime_text(estimate.seconds.max(1)),
        ),
        table(heads, estimate.sizes.iter().map(row)),
        format!(
            ". first reads ({}), which no size prevents   # fetched again after eviction",
            size_text(estimate.first_read_bytes)
        ),
    ];
    if estimate.dropped_samples > 0 {
        let dropped = counted(estimate.dropped_samples, "sample");
        lines.push(format!("The estimate may be low: it fell behind, and lost {dropped}."));
    }
    Some(lines.join("\n"))
}
