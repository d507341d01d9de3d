//! A JSON record: machine, commit, settings, every round's figures and full histograms.
//! `compare` tests the rounds and `report` plots the histograms; perf/README.md lists the fields.

mod table;

use std::collections::BTreeMap;
use std::path::Path;

use nilas_base::Clock;
use serde::{Deserialize, Serialize};

use crate::error::{Doing, Error, Result};
use crate::latency::Latencies;
use crate::load::{Operation, Tally, ring_body};
use crate::machine::{commit, machine_facts};
use crate::statistic::{median, paired_ratio};

pub(crate) use table::{Table, ratio_table, rounded, series_tables};

/// The first field of every record; it changes when old records can no longer be read.
pub(crate) const FORMAT: &str = "nilas-perf/1";
/// The node's name in records.
pub(crate) const NILAS: &str = "nilas";
/// The name of the reference server.
pub(crate) const NGINX: &str = "nginx";
/// No measurement gives a larger figure.
const FIGURE_MAX: f64 = 1e18;
/// Settings that choose what is measured and for how long, but change no case.
const SELECTING: [&str; 8] =
    ["rounds", "cases", "peers", "only", "skip", "counters", "json", "gate"];

/// What is measured of a round.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Metric {
    RequestsPerSecond,
    MegabytesPerSecond,
    P50Us,
    P99Us,
    P999Us,
    CpuUs,
    ServiceP99Us,
    SendLagP99Us,
    LoadBusy,
    Requests,
    Errors,
    Unsent,
    OriginRequests,
    ReadAmplification,
    OriginShare,
    DiskShare,
    Evictions,
    ShardCalls,
    ControlCpuShare,
    BackgroundPerSecond,
    SystemCalls,
    ContextSwitches,
    Instructions,
    Cycles,
    CacheMisses,
    BranchMisses,
}

impl Metric {
    /// Its name in tables and plots.
    pub(crate) fn label(self) -> &'static str {
        match self {
            Metric::RequestsPerSecond => "req/s",
            Metric::MegabytesPerSecond => "MB/s",
            Metric::P50Us => "p50 µs",
            Metric::P99Us => "p99 µs",
            Metric::P999Us => "p99.9 µs",
            Metric::CpuUs => "CPU µs/req",
            Metric::ServiceP99Us => "service time p99 µs",
            Metric::SendLagP99Us => "send lag p99 µs",
            Metric::LoadBusy => "load busy",
            Metric::Requests => "requests",
            Metric::Errors => "errors",
            Metric::Unsent => "unsent",
            Metric::OriginRequests => "origin requests",
            Metric::ReadAmplification => "read amplification",
            Metric::OriginShare => "share of bytes from the origin",
            Metric::DiskShare => "share of bytes from disk",
            Metric::Evictions => "evictions",
            Metric::ShardCalls => "shard calls/req",
            Metric::ControlCpuShare => "control CPU share",
            Metric::BackgroundPerSecond => "background req/s",
            Metric::SystemCalls => "system calls/req",
            Metric::ContextSwitches => "context switches/req",
            Metric::Instructions => "instructions/req",
            Metric::Cycles => "cycles/req",
            Metric::CacheMisses => "cache misses/req",
            Metric::BranchMisses => "branch misses/req",
        }
    }
}

/// One round's figures. What could not be measured is absent, never zero.
pub(crate) type Figures = BTreeMap<Metric, f64>;

/// One run of one command.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Run {
    /// [`FORMAT`].
    pub format: String,
    /// The command.
    pub suite: String,
    /// When it began.
    pub date_utc: String,
    /// The checkout's commit.
    pub commit: String,
    /// Cores, CPU model, kernel, load average, the generator's ring.
    pub machine: BTreeMap<String, String>,
    /// The command's options, without addresses, paths and secrets.
    pub settings: serde_json::Value,
    /// One for each case and server.
    pub series: Vec<Series>,
    /// What `bars`, `cluster` and `write-back` hold against their aims.
    pub ratios: Vec<Ratio>,
    /// What they state without an aim.
    pub figures: BTreeMap<String, f64>,
}

/// All rounds of one case on one server.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Series {
    /// The case's name.
    pub case: String,
    /// The server's name.
    pub server: String,
    /// Its version.
    pub version: String,
    /// Round n of every series of a case was measured at about the same time.
    pub rounds: Vec<Figures>,
    /// Histograms over all rounds.
    pub latency: BTreeMap<Operation, Latencies>,
}

/// A measured value and its aim. Both are `None` for a group that could not be measured.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Ratio {
    /// What is divided by what.
    pub name: String,
    /// What was measured.
    pub value: Option<f64>,
    /// The bound.
    pub aim: Option<f64>,
    /// Whether the value is on the right side of it.
    pub met: bool,
}

impl Run {
    /// A run that begins now.
    pub(crate) fn begin(suite: &str, settings: &impl Serialize) -> Run {
        let mut machine: BTreeMap<_, _> = machine_facts(&Clock::system()).into_iter().collect();
        machine.insert("load_ring".to_owned(), ring_body().to_string());
        Run {
            format: FORMAT.to_owned(),
            suite: suite.to_owned(),
            date_utc: machine.remove("date_utc").unwrap_or_default(),
            commit: commit(),
            machine,
            settings: serde_json::to_value(settings).expect("options are plain data"),
            series: Vec::new(),
            ratios: Vec::new(),
            figures: BTreeMap::new(),
        }
    }

    /// Reads a record; `None` for a file of another kind.
    pub(crate) fn read(path: &Path) -> Result<Option<Run>> {
        let text = std::fs::read_to_string(path).doing(format!("reading {}", path.display()))?;
        let damaged =
            |cause: &str| Error::Failed(format!("{} is damaged: {cause}", path.display()));
        if !text.contains(&format!("\"{FORMAT}\"")) {
            return Ok(None);
        }
        let run: Run = serde_json::from_str(&text).map_err(|error| damaged(&error.to_string()))?;
        for series in &run.series {
            if series.rounds.is_empty() || series.pooled().count() == 0 {
                return Err(damaged("a series has no rounds or no latencies"));
            }
            let mut figures = series.rounds.iter().flat_map(Figures::values);
            if !figures.all(|figure| (0.0..=FIGURE_MAX).contains(figure)) {
                return Err(damaged("a figure is out of range"));
            }
        }
        Ok(Some(run))
    }

    /// The record's text.
    pub(crate) fn to_json(&self) -> String {
        serde_json::to_string(self).expect("a record is plain data") + "\n"
    }

    /// Adds a round.
    pub(crate) fn add(
        &mut self,
        case: &str,
        (server, version): (&str, &str),
        round: (Figures, Tally),
    ) {
        let found = self.series.iter().position(|it| it.case == case && it.server == server);
        let index = found.unwrap_or_else(|| {
            let [case, server, version] = [case, server, version].map(str::to_owned);
            self.series.push(Series { case, server, version, ..Series::default() });
            self.series.len() - 1
        });
        let (series, (figures, tally)) = (&mut self.series[index], round);
        series.rounds.push(figures);
        for (operation, latencies) in &tally.by_operation {
            series.latency.entry(*operation).or_default().add(latencies);
        }
    }

    /// Adds a ratio, whose aim is met where `holds(value, aim)`.
    pub(crate) fn add_ratio(
        &mut self,
        name: &str,
        value: Option<f64>,
        holds: fn(&f64, &f64) -> bool,
        aim: f64,
    ) {
        let value = value.filter(|value| value.is_finite());
        let met = value.is_some_and(|value| holds(&value, &aim));
        self.ratios.push(Ratio { name: name.to_owned(), value, aim: Some(aim), met });
    }

    /// Adds a figure that has no aim.
    pub(crate) fn add_figure(&mut self, name: &str, value: Option<f64>) {
        let value = value.filter(|value| value.is_finite());
        self.figures.extend(value.map(|value| (name.to_owned(), value)));
    }

    /// The series of a case and server.
    pub(crate) fn find(&self, case: &str, server: &str) -> Option<&Series> {
        self.series.iter().find(|series| series.case == case && series.server == server)
    }

    /// A metric of a case and server, round by round.
    pub(crate) fn values(&self, case: &str, server: &str, metric: Metric) -> Vec<f64> {
        self.find(case, server).map(|series| series.values(metric)).unwrap_or_default()
    }

    /// The median over the rounds of `server`'s metric divided by `reference`'s.
    pub(crate) fn ratio(
        &self,
        case: &str,
        [server, reference]: [&str; 2],
        metric: Metric,
    ) -> Option<f64> {
        paired_ratio(&self.values(case, server, metric), &self.values(case, reference, metric))
    }

    /// The series by case, cases in the order of measurement, the node first in each.
    pub(crate) fn cases(&self) -> Vec<Vec<&Series>> {
        let mut all: Vec<&Series> = self.series.iter().collect();
        let place = |case: &str| self.series.iter().position(|series| series.case == case);
        all.sort_by_key(|it| (place(&it.case), it.server != NILAS, it.server != NGINX, &it.server));
        all.chunk_by(|one, other| one.case == other.case).map(<[_]>::to_vec).collect()
    }

    /// The settings that must agree for cases of one name to be the same workload.
    pub(crate) fn workload_settings(&self) -> Vec<(&String, &serde_json::Value)> {
        let settings = self.settings.as_object().into_iter().flatten();
        settings.filter(|(name, _)| !SELECTING.contains(&name.as_str())).collect()
    }

    /// CPU model and cores: runs are comparable only where these agree.
    pub(crate) fn hardware(&self) -> String {
        let fact = |name| self.machine.get(name).map_or("unknown", String::as_str);
        format!("{}, {} cores", fact("cpu_model"), fact("cores"))
    }
}

impl Series {
    /// A metric, of the rounds that have it.
    pub(crate) fn values(&self, metric: Metric) -> Vec<f64> {
        self.rounds.iter().filter_map(|figures| figures.get(&metric).copied()).collect()
    }

    /// Over all rounds: the sum of a count, the median of anything else.
    pub(crate) fn summary(&self, metric: Metric) -> Option<f64> {
        use Metric::{Errors, Evictions, OriginRequests, Requests, Unsent};
        match metric {
            Requests | Errors | Unsent | OriginRequests | Evictions => {
                self.values(metric).into_iter().reduce(|sum, count| sum + count)
            }
            _ => median(&self.values(metric)),
        }
    }

    /// Latency over all rounds and operations.
    pub(crate) fn pooled(&self) -> Latencies {
        self.latency.values().sum()
    }
}
