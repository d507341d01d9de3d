//! Rows as a Markdown table: for the terminal, and to be pasted into docs/BENCHMARKS.md.
//! Rounded for people; the exact figures are in the record.

use std::fmt::Write;

use crate::regression::Comparison;
use crate::time_row::TimeRow;

/// The rows of a suite of whole workloads, one line each; `aim` gives the limit of a row's ratio, if it has one.
pub fn time_rows_table(rows: &[TimeRow], aim: impl Fn(&TimeRow) -> Option<f64>) -> String {
    let mut text = "| link | workload | server | s, min/median | MB/s | p50/p99 ms | server CPU s \
        | origin bytes | time | aim |\n|---|---|---|---:|---:|---:|---:|---:|---:|---:|\n"
        .to_owned();
    for row in rows {
        let aim = aim(row).map_or_else(|| "–".to_owned(), |aim| format!("≤ {aim:.2}"));
        let TimeRow { link, workload, server, reference, cpu_seconds, .. } = row;
        let cpu = if *cpu_seconds > 0.0 { format!("{cpu_seconds:.2}") } else { "–".to_owned() };
        let _ = writeln!(
            text,
            "| {link} | {workload} | {server} | {:.2}/{:.2} | {:.0} | {:.1}/{:.1} | {cpu} | {:.2} \
             | {:.2} × {reference} | {aim} |",
            row.seconds_min,
            row.seconds_median,
            row.bytes as f64 / 1e6 / row.seconds_median,
            row.p50_ms,
            row.p99_ms,
            row.origin_bytes_ratio,
            row.time_ratio,
        );
    }
    text
}

/// What changed from one record to another.
pub(crate) fn comparisons_table(comparisons: &[Comparison], tolerance: f64) -> String {
    let mut text = "| cell | before | after | |\n|---|---:|---:|---|\n".to_owned();
    for comparison in comparisons {
        let after = comparison.after.map_or_else(|| "–".to_owned(), |after| format!("{after:.3}"));
        let verdict = if comparison.is_worse(tolerance) { "worse" } else { "" };
        let (name, before) = (&comparison.name, comparison.before);
        let _ = writeln!(text, "| {name} | {before:.3} | {after} | {verdict} |");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_worse_cell_is_marked() {
        let comparison = Comparison { name: "x".to_owned(), before: 1.0, after: Some(1.2) };
        assert!(comparisons_table(&[comparison], 0.1).contains("| 1.200 | worse |"));
    }
}
