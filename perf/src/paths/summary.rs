//! The result of `paths`: a table for each case with a row for each side, and below it the reasons
//! why paths were not taken. Figures are medians of the rounds, and percentiles are of all requests.

use std::collections::BTreeSet;
use std::fmt::Write;

use super::usage::IoPath;
use super::{Observed, Side};
use crate::run::{Metric, Run, Table, rounded};
use crate::statistic::median;

const COLUMNS: [&str; 8] = [
    "MB/s",
    "node CPU ns/byte",
    "× all on",
    "machine CPU ns/byte",
    "p99 µs",
    "p99.9 µs",
    "load busy",
    "paths taken, per request",
];

/// The sides, those of a case together and the one with all paths on first.
pub(super) struct Summary(Vec<Row>);

struct Row {
    side: Side,
    rounds: Vec<Observed>,
}

impl Summary {
    pub(super) fn new(sides: impl Iterator<Item = Side>) -> Summary {
        Summary(sides.map(|side| Row { side, rounds: Vec::new() }).collect())
    }

    pub(super) fn add(&mut self, side: Side, round: Observed) {
        let row = self.0.iter_mut().find(|row| row.side == side);
        row.expect("every side has a row").rounds.push(round);
    }

    /// Adds what the record's series have no field for.
    pub(super) fn add_figures(&self, run: &mut Run) {
        for row in &self.0 {
            let name = format!("{}/{}", row.side.case.name(), row.side.name());
            run.add_figure(&format!("{name}/machine-cpu-ns-per-byte"), row.machine_ns_per_byte());
            for path in IoPath::ALL {
                let figure = format!("{name}/{}-per-request", path.name());
                run.add_figure(&figure, Some(row.operations_per_request(path)));
            }
        }
    }

    pub(super) fn text(&self, run: &Run) -> String {
        let mut text = String::new();
        for rows in self.0.chunk_by(|one, other| one.side.case == other.side.case) {
            let all_on = &rows[0];
            let mut table = Table::new([all_on.side.case.name()].into_iter().chain(COLUMNS));
            table.0.extend(rows.iter().map(|row| row.cells(run, all_on.side)));
            text += &table.markdown();
            let obstacles = all_on.obstacles();
            if !obstacles.is_empty() {
                text += &(obstacles + "\n");
            }
        }
        text
    }
}

impl Row {
    fn machine_ns_per_byte(&self) -> Option<f64> {
        median(&self.rounds.iter().map(|it| it.machine_ns_per_byte).collect::<Vec<_>>())
    }

    /// The mean, so that a path that only one round took is not reported as unused.
    fn operations_per_request(&self, path: IoPath) -> f64 {
        let sum: f64 = self.rounds.iter().map(|it| it.usage.operations_per_request(path)).sum();
        sum / self.rounds.len() as f64
    }

    fn cells(&self, run: &Run, all_on: Side) -> Vec<String> {
        let (case, name) = (self.side.case, self.side.name());
        let series = run.find(case.name(), &name).expect("every side was measured");
        let latency = series.pooled();
        let figures = [
            series.summary(Metric::MegabytesPerSecond),
            series.summary(Metric::CpuUs).map(|us| us * 1e3 / case.range_bytes() as f64),
            run.ratio(case.name(), [&name, &all_on.name()], Metric::CpuUs),
            self.machine_ns_per_byte(),
            Some(latency.quantile_us(0.99)),
            Some(latency.quantile_us(0.999)),
            series.summary(Metric::LoadBusy),
        ];
        let taken = IoPath::ALL.into_iter().filter_map(|path| {
            let operations = self.operations_per_request(path);
            (operations > 0.0).then(|| format!("{} {}", path.name(), rounded(operations)))
        });
        let taken = taken.reduce(|all, next| format!("{all}, {next}"));
        let mut cells = vec![name];
        cells.extend(figures.map(rounded));
        cells.push(taken.unwrap_or_else(|| "none".to_owned()));
        cells
    }

    /// A line for each reason why a path of the case was not taken.
    fn obstacles(&self) -> String {
        let mut text = String::new();
        for path in self.side.case.paths() {
            let extent =
                if self.operations_per_request(*path) > 0.0 { "only partly" } else { "not" };
            let obstacles = self.rounds.iter().filter_map(|it| it.usage.obstacle(*path));
            for obstacle in obstacles.collect::<BTreeSet<_>>() {
                let _ = writeln!(text, "{} was {extent} taken: {obstacle}.", path.name());
            }
        }
        text
    }
}
