//! A record's figures as tables, for the terminal (aligned Markdown) and for the HTML report.

use std::collections::BTreeSet;

use super::{Metric, NGINX, Ratio, Run, Series};
use crate::latency::Latencies;

const PERCENTILES: [(&str, f64); 6] = [
    ("p50 µs", 0.5),
    ("p90", 0.9),
    ("p99", 0.99),
    ("p99.9", 0.999),
    ("p99.99", 0.9999),
    ("max", 1.0),
];

/// Rows of equal length; the first is the heading.
#[derive(Clone, Debug)]
pub(crate) struct Table(pub Vec<Vec<String>>);

impl Table {
    /// A table without rows.
    pub(crate) fn new<'a>(heading: impl IntoIterator<Item = &'a str>) -> Table {
        Table(vec![heading.into_iter().map(str::to_owned).collect()])
    }

    /// The first column aligned left, the others right.
    pub(crate) fn markdown(&self) -> String {
        let width =
            |at: usize| self.0.iter().map(|row| row[at].chars().count()).fold(3, usize::max);
        let widths: Vec<usize> = (0..self.0[0].len()).map(width).collect();
        let mut rule: Vec<String> =
            widths.iter().map(|width| format!("{:->width$}", ':')).collect();
        rule[0] = "-".repeat(widths[0]);
        let mut text = String::new();
        for row in [&self.0[0], &rule].into_iter().chain(&self.0[1..]) {
            text += &format!("| {:<1$} |", row[0], widths[0]);
            text.extend(
                row.iter().zip(&widths).skip(1).map(|(it, width)| format!(" {it:>width$} |")),
            );
            text.push('\n');
        }
        text + "\n"
    }
}

/// Three significant digits, but all digits of a larger number; a dash for none.
pub(crate) fn rounded(value: impl Into<Option<f64>>) -> String {
    match value.into() {
        None => "–".to_owned(),
        Some(value) if value.fract() == 0.0 => format!("{value}"),
        Some(value) => {
            let decimals = (2.0 - value.abs().log10().floor()).clamp(0.0, 5.0) as usize;
            format!("{value:.decimals$}")
        }
    }
}

/// The series of one case: throughput, latency and CPU time; then everything else.
pub(crate) fn series_tables(run: &Run, case: &[&Series]) -> [Table; 2] {
    let name = case[0].case.as_str();
    let mut metrics = vec![Metric::RequestsPerSecond, Metric::MegabytesPerSecond, Metric::CpuUs];
    let occurred = |metric: &Metric| case.iter().any(|it| it.summary(*metric) > Some(0.0));
    metrics.extend([Metric::Errors, Metric::Unsent].into_iter().filter(occurred));
    let reference = run.find(name, NGINX).map(|_| "CPU × nginx");
    let heading = [name].into_iter().chain(PERCENTILES.map(|(label, _)| label));
    let mut main = Table::new(heading.chain(metrics.iter().map(|it| it.label())).chain(reference));
    let begin_row = |name: String, latency: &Latencies| -> Vec<String> {
        [name].into_iter().chain(PERCENTILES.map(|it| rounded(latency.quantile_us(it.1)))).collect()
    };
    for series in case {
        let mut row = begin_row(series.server.clone(), &series.pooled());
        row.extend(metrics.iter().map(|metric| rounded(series.summary(*metric))));
        let ratio = run.ratio(name, [&series.server, NGINX], Metric::CpuUs);
        row.extend(reference.map(|_| rounded(ratio)));
        main.0.push(row);
        for (operation, latency) in series.latency.iter().filter(|_| series.latency.len() > 1) {
            let mut row = begin_row(format!("· {operation:?}").to_lowercase(), latency);
            row.resize(main.0[0].len(), String::new());
            main.0.push(row);
        }
    }
    let mut rest = Table::new([name].into_iter().chain(case.iter().map(|it| it.server.as_str())));
    let measured = case.iter().flat_map(|series| &series.rounds).flat_map(|round| round.keys());
    for metric in measured.filter(|metric| **metric > Metric::CpuUs).collect::<BTreeSet<_>>() {
        let values = case.iter().map(|series| rounded(series.summary(*metric)));
        rest.0.push([metric.label().to_owned()].into_iter().chain(values).collect());
    }
    [main, rest]
}

/// A run's ratios beside their aims, then the figures that have none.
pub(crate) fn ratio_table(run: &Run) -> Table {
    let mut table = Table::new(["ratio", "value", "aim", "result"]);
    for Ratio { name, value, aim, met } in &run.ratios {
        let result = match (value, aim) {
            (None, _) => "failed",
            (_, None) => "not judged",
            _ if *met => "met",
            _ => "missed",
        };
        let aim = aim.map(|aim| aim.to_string()).unwrap_or_default();
        table.0.push(vec![name.clone(), rounded(*value), aim, result.to_owned()]);
    }
    for (name, value) in &run.figures {
        table.0.push(vec![name.clone(), rounded(*value), String::new(), String::new()]);
    }
    table
}
