//! The plots of a report: percentile curves, histograms, bars, and history over commits.
//! Each has a name, which becomes its file's.

use std::collections::BTreeMap;

use super::svg::{Axis, Bar, Line, Stroke, bar_chart, extent, line_chart};
use crate::latency::Latencies;
use crate::run::{Metric, NGINX, NILAS, Run, Series};

const PERCENTILE_TICKS: [&str; 5] = ["p0", "p90", "p99", "p99.9", "p99.99"];
/// Points of a curve from one tick to the next.
const POINTS_A_TICK: u32 = 30;
/// Bins of a histogram for each factor of ten.
const BINS_A_DECADE: f64 = 24.0;
const COMMIT_LABELS_MAX: usize = 6;

pub(super) struct Plot {
    pub(super) name: String,
    pub(super) svg: String,
}

/// The plots of one case.
pub(super) fn case_plots(run: &Run, case: &[&Series]) -> Vec<Plot> {
    // A server keeps its colour through all cases of a run.
    let all = run.cases().concat();
    let mut servers: Vec<&str> = Vec::new();
    for series in all {
        if !servers.contains(&series.server.as_str()) {
            servers.push(&series.server);
        }
    }
    let colour = |series: &Series| servers.iter().position(|it| *it == series.server).unwrap_or(0);
    let lines = |points: fn(&Latencies) -> Vec<(f64, f64)>| -> Vec<Line> {
        let line = |it: &&Series| Line {
            name: it.server.clone(),
            colour: colour(it),
            points: points(&it.pooled()),
        };
        case.iter().map(line).collect()
    };
    let name = &case[0].case;
    let plot = |kind, svg| Plot { name: format!("{}-{name}-{kind}", run.suite), svg };
    let (curves, steps) = (lines(percentile_curve), lines(histogram));
    let mut ticks: Vec<_> = (0..).map(f64::from).zip(PERCENTILE_TICKS.map(str::to_owned)).collect();
    ticks.insert(1, (2_f64.log10(), "p50".to_owned()));
    let axes = [Axis(ticks), Axis::latency(points(&curves).map(|it| it.1))];
    let title = format!("{name}: latency by percentile");
    let mut plots = vec![plot("percentiles", line_chart(&title, axes, &curves, Stroke::Plain))];
    let axes = [
        Axis::latency(points(&steps).map(|it| it.0)),
        Axis::linear(points(&steps).map(|it| it.1), " %"),
    ];
    let title = format!("{name}: share of requests by latency");
    plots.push(plot("histogram", line_chart(&title, axes, &steps, Stroke::Filled)));
    for (kind, metric) in [("cpu", Metric::CpuUs), ("throughput", Metric::RequestsPerSecond)] {
        let bars = case.iter().filter_map(|series| {
            let (value, spread) =
                (series.summary(metric)?, extent(series.values(metric).into_iter()));
            Some(Bar { name: &series.server, colour: colour(series), value, spread })
        });
        if let bars @ [_, _, ..] = &bars.collect::<Vec<_>>()[..] {
            let title = format!("{name}: {} (median and range)", metric.label());
            plots.push(plot(kind, bar_chart(&title, bars)));
        }
    }
    plots
}

fn points(lines: &[Line]) -> impl Iterator<Item = &(f64, f64)> {
    lines.iter().flat_map(|line| &line.points)
}

/// By the number of nines; the curve ends where the samples do.
fn percentile_curve(latency: &Latencies) -> Vec<(f64, f64)> {
    let steps = 0..=POINTS_A_TICK * (PERCENTILE_TICKS.len() as u32 - 1);
    steps
        .map(|step| f64::from(step) / f64::from(POINTS_A_TICK))
        .take_while(|nines| 10_f64.powf(*nines) <= latency.count() as f64)
        .map(|nines| (nines, latency.quantile_us(1.0 - 10_f64.powf(-nines)).max(1e-3).log10()))
        .collect()
}

/// The outline of logarithmic bins, in percent of all requests.
fn histogram(latency: &Latencies) -> Vec<(f64, f64)> {
    let mut bins = BTreeMap::<i32, f64>::new();
    for (ns, count) in latency.buckets() {
        let bin = ((ns.max(1) as f64 / 1e3).log10() * BINS_A_DECADE).floor() as i32;
        *bins.entry(bin).or_default() += 100.0 * count as f64 / latency.count() as f64;
    }
    let Some((first, last)) = bins.keys().next().zip(bins.keys().next_back()) else {
        return Vec::new();
    };
    let edge = |bin: i32| {
        let height = |bin| bins.get(&bin).copied().unwrap_or(0.0);
        [height(bin - 1), height(bin)].map(|height| (f64::from(bin) / BINS_A_DECADE, height))
    };
    (*first..=last + 1).flat_map(edge).collect()
}

/// What the history shows of one run: the plot's name, the line's name, and the value.
fn history_values(run: &Run) -> Vec<((String, String), &str, f64)> {
    let mut values = Vec::new();
    for ratio in &run.ratios {
        let (group, line) = ratio.name.split_once('/').unwrap_or(("wave", &ratio.name));
        values.extend(ratio.value.map(|value| ((group.to_owned(), group.to_owned()), line, value)));
    }
    let metrics = [
        ("cpu", Metric::CpuUs),
        ("p50", Metric::P50Us),
        ("p99", Metric::P99Us),
        ("throughput", Metric::RequestsPerSecond),
    ];
    let is_subject =
        |it: &&Series| run.ratios.is_empty() && (it.server == NILAS || run.series.len() == 1);
    for series in run.series.iter().filter(is_subject) {
        for (kind, metric) in metrics {
            let relative = run.ratio(&series.case, [&series.server, NGINX], metric);
            let (suffix, unit) = relative.map_or(("-absolute", ""), |_| ("", " × nginx"));
            let plot = (format!("{kind}{suffix}"), format!("{}{unit}", metric.label()));
            let value = relative.or(series.summary(metric)).filter(|value| value.is_finite());
            values.extend(value.map(|value| (plot, series.case.as_str(), value)));
        }
    }
    values
}

/// The runs of one suite, oldest first, by their commits.
pub(super) fn history_plots(runs: &[&Run]) -> Vec<Plot> {
    let mut charts = BTreeMap::<_, BTreeMap<String, Vec<(f64, f64)>>>::new();
    let mut variants = BTreeMap::<&str, Vec<_>>::new();
    for (index, run) in runs.iter().enumerate() {
        for (plot, name, value) in history_values(run) {
            // Runs with other settings get a line of their own.
            let (known, settings) = (variants.entry(name).or_default(), run.workload_settings());
            let variant = known.iter().position(|it| *it == settings).unwrap_or_else(|| {
                known.push(settings);
                known.len() - 1
            });
            let line =
                if variant == 0 { name.to_owned() } else { format!("{name} ({})", variant + 1) };
            charts.entry(plot).or_default().entry(line).or_default().push((index as f64, value));
        }
    }
    charts.retain(|_, lines| lines.values().any(|points| points.len() > 1));
    let tick = |(index, run): (usize, &&Run)| {
        let is_named =
            (runs.len() - 1 - index).is_multiple_of(runs.len().div_ceil(COMMIT_LABELS_MAX));
        (index as f64, run.commit.chars().take(if is_named { 7 } else { 0 }).collect())
    };
    let mut plots = Vec::new();
    for ((kind, label), lines) in charts {
        let line = |(colour, (name, points))| Line { name, colour, points };
        let lines: Vec<Line> = lines.into_iter().enumerate().map(line).collect();
        let commits = Axis(runs.iter().enumerate().map(tick).collect());
        let axes = [commits, Axis::linear(points(&lines).map(|it| it.1), "")];
        let svg = line_chart(&format!("History: {label}"), axes, &lines, Stroke::Dotted);
        plots.push(Plot { name: format!("{}-history-{kind}", runs[0].suite), svg });
    }
    plots
}
