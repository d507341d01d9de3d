//! `compare A B`: two server binaries in interleaved rounds, or two records; and `calibrate`, which
//! counts how often a binary differs from itself. `verdict` decides.

mod rank;
mod verdict;

use std::iter::repeat;
use std::path::{Path, PathBuf};

use crate::baseline::CASES;
use crate::data_path::{DataPath, OBJECT_BYTES, PathCase};
use crate::error::{Doing, Error, Result};
use crate::option::within;
use crate::regression::{check_comparisons, compare_texts};
use crate::run::{FORMAT, Metric, NGINX, NILAS, Run, Series, rounded};
use crate::server::{NodePlan, start_node};
use crate::table::comparisons_table;
use crate::testbed::{NodeOptions, Rounds, Testbed, progress, shuffled};

use verdict::{Design, Finding, Samples, Verdict, findings_table};

const METRICS: [Metric; 4] =
    [Metric::CpuUs, Metric::RequestsPerSecond, Metric::P50Us, Metric::P99Us];
const BINARY_TOLERANCE: f64 = 0.01;
/// Two runs differ by more than their rounds show.
const JSON_TOLERANCE: f64 = 0.05;
/// CSV records hold no rounds to test.
const CSV_TOLERANCE: f64 = 0.1;
/// The standard normal quantile of a one-sided test at 1 %.
const FAILURE_Z: f64 = 2.326;

/// Options of `compare`.
#[derive(Clone, Debug, clap::Args, serde::Serialize)]
#[command(mut_arg("rounds", |it| it.default_value("20")))]
#[command(mut_arg("duration_ms", |it| it.default_value("400")))]
pub struct CompareOptions {
    /// The old nilas-server binary, or its record.
    #[serde(skip)]
    a: PathBuf,
    /// The new one.
    #[serde(skip)]
    b: PathBuf,
    /// The relative change that is accepted: by default 0.01 for binaries, 0.05 for JSON records
    /// and 0.1 for CSV records.
    #[arg(long, value_parser = within(0.0, 100.0))]
    tolerance: Option<f64>,
    /// The cases that binaries are measured on: those of `baseline` and of `bars`.
    #[arg(long, value_delimiter = ',', default_value = CASES)]
    cases: Vec<String>,
    /// The binaries' ring: auto, io_uring or epoll.
    #[arg(long, default_value = "io_uring")]
    ring: String,
    #[command(flatten)]
    rounds: Rounds,
}

/// Options of `calibrate`.
#[derive(Clone, Debug, clap::Args, serde::Serialize)]
#[command(mut_arg("rounds", |it| it.default_value("14")))]
#[command(mut_arg("duration_ms", |it| it.default_value("120")))]
#[command(mut_arg("warm_up_ms", |it| it.default_value("30")))]
pub struct CalibrateOptions {
    /// Comparisons of the binary with itself.
    #[arg(long, default_value_t = 20, value_parser = within(1_u32, 1000))]
    trials: u32,
    /// The cases of each.
    #[arg(long, value_delimiter = ',', default_value = "get-4k-c16,get-64k-c16")]
    cases: Vec<String>,
    #[command(flatten)]
    rounds: Rounds,
    #[command(flatten)]
    node: NodeOptions,
}

/// The result of a comparison that could be made.
#[derive(Debug)]
pub(crate) struct Compared {
    /// The table.
    pub text: String,
    /// What was measured for it, if anything.
    pub run: Option<Run>,
    /// An error that names each regression.
    pub outcome: Result<()>,
}

/// Compares A and B, whichever kind they are.
pub(crate) fn compare(options: &CompareOptions) -> Result<Compared> {
    let CompareOptions { a, b, tolerance, .. } = options;
    let kind =
        |path: &Path| ["json", "csv"].into_iter().find(|it| path.extension() == Some(it.as_ref()));
    match (kind(a), kind(b)) {
        (None, None) => {
            let mut run = Run::begin("compare", options);
            let samples = measure_binaries(options, &mut run)?;
            let findings = Design::Paired.judge(samples, tolerance.unwrap_or(BINARY_TOLERANCE))?;
            Ok(conclude(&findings, Some(run)))
        }
        (Some("json"), Some("json")) => compare_runs(&read_run(a)?, &read_run(b)?, *tolerance),
        (Some("csv"), Some("csv")) => compare_csv(a, b, tolerance.unwrap_or(CSV_TOLERANCE)),
        _ => {
            let cure = "give two server binaries, two .json records or two .csv records";
            Err(Error::Failed(cure.to_owned()))
        }
    }
}

/// Compares two JSON records.
pub(crate) fn compare_runs(a: &Run, b: &Run, tolerance: Option<f64>) -> Result<Compared> {
    let samples = record_samples(a, b)?;
    Ok(conclude(&Design::Independent.judge(samples, tolerance.unwrap_or(JSON_TOLERANCE))?, None))
}

fn conclude(findings: &[Finding], run: Option<Run>) -> Compared {
    let outcome = match named(findings, &[Verdict::Worse]) {
        Some(worse) => Err(Error::Failed(format!("regression: {worse}"))),
        None => Ok(()),
    };
    Compared { text: findings_table(findings).markdown(), run, outcome }
}

/// Compares a binary with itself; fails unless 19 trials in 20 find no difference either way.
pub(crate) fn calibrate(options: &CalibrateOptions) -> Result<Compared> {
    let mut testbed = Testbed::new(&options.cases, options.rounds)?;
    testbed.announces_rounds = false;
    let plan = options.node.plan(testbed.root(), 1)?;
    let (mut run, mut equal, trials) = (Run::begin("calibrate", options), 0, options.trials);
    for trial in 1..=trials {
        let samples = measure_pair(&testbed, [&plan, &plan], &mut run.clone())?;
        let findings = Design::Paired.judge(samples, BINARY_TOLERANCE)?;
        let differences = named(&findings, &[Verdict::Worse, Verdict::Better]);
        equal += u32::from(differences.is_none());
        progress(&format!("trial {trial}: {}", differences.as_deref().unwrap_or("equal")));
    }
    run.figures.extend([("trials".to_owned(), trials.into()), ("equal".to_owned(), equal.into())]);
    let too_many =
        || Error::Failed("too many false alarms: raise compare's --tolerance".to_owned());
    let outcome = if equal * 20 >= trials * 19 { Ok(()) } else { Err(too_many()) };
    Ok(Compared { text: format!("{equal} of {trials} trials equal\n"), run: Some(run), outcome })
}

fn named(findings: &[Finding], verdicts: &[Verdict]) -> Option<String> {
    let chosen = findings.iter().filter(|finding| verdicts.contains(&finding.verdict));
    let names = chosen.map(|it| format!("{} {:+.1} %", it.samples.name, it.change * 100.0));
    names.reduce(|all, name| all + "; " + &name)
}

fn measure_binaries(options: &CompareOptions, run: &mut Run) -> Result<Vec<Samples>> {
    let (mut paths, mut others) = (Vec::new(), Vec::new());
    for name in &options.cases {
        match PathCase::named(name) {
            Ok(case) if paths.contains(&case) => {}
            Ok(case) => paths.push(case),
            Err(_) => others.push(name),
        }
    }
    let testbed = Testbed::new(&others, options.rounds)?;
    let tests = (testbed.cases.len() + paths.len()) * METRICS.len();
    Design::Paired.check_rounds([testbed.rounds; 2], tests)?;
    let node = |binary: &PathBuf| NodeOptions {
        server_binary: Some(binary.clone()),
        ring: options.ring.clone(),
    };
    let (a, b) = (node(&options.a), node(&options.b));
    let plans = [&a.plan(testbed.root(), 1)?, &b.plan(testbed.root(), 1)?];
    let mut samples =
        if others.is_empty() { Vec::new() } else { measure_pair(&testbed, plans, run)? };
    if !paths.is_empty() {
        let data_path = DataPath::new(OBJECT_BYTES, None, options.rounds)?;
        for (round, case) in testbed.each_round().flat_map(|it| repeat(it).zip(&paths)) {
            for (node, name) in shuffled([(&a, "A"), (&b, "B")]) {
                let server = data_path.start_node(case, node)?;
                let measured = data_path.round(case, &server, round)?;
                run.add(case.name, (name, &server.version), measured);
            }
        }
        samples.extend(paths.iter().flat_map(|case| paired_samples(run, case.name)));
    }
    Ok(samples)
}

fn measure_pair(testbed: &Testbed, [a, b]: [&NodePlan; 2], run: &mut Run) -> Result<Vec<Samples>> {
    Design::Paired.check_rounds([testbed.rounds; 2], testbed.cases.len() * METRICS.len())?;
    let start = |plan, name| Ok(start_node(plan)?.named(name));
    testbed.interleave(run, &[&|| start(a, "A"), &|| start(b, "B")])?;
    Ok(testbed.cases.iter().flat_map(|case| paired_samples(run, case.name)).collect())
}

fn paired_samples(run: &Run, case: &str) -> [Samples; METRICS.len()] {
    METRICS.map(|metric| {
        let [before, after] = ["A", "B"].map(|server| run.values(case, server, metric));
        Samples { name: format!("{case} {}", metric.label()), metric, before, after }
    })
}

pub(crate) fn read_run(path: &Path) -> Result<Run> {
    Run::read(path)?
        .ok_or_else(|| Error::Failed(format!("{} is no {FORMAT} record", path.display())))
}

/// The figures of A beside B's. Where nginx ran too, only the node's, as ratios to nginx.
fn record_samples(a: &Run, b: &Run) -> Result<Vec<Samples>> {
    if a.hardware() != b.hardware() || a.settings != b.settings {
        progress("warning: the records differ in hardware or settings");
    }
    let mut all = Vec::new();
    for series in &a.series {
        let (case, server) = (series.case.as_str(), series.server.as_str());
        let is_relative = a.find(case, NGINX).and(b.find(case, NGINX)).is_some();
        if is_relative && server != NILAS {
            continue;
        }
        if let Some(other) = b.find(case, server) {
            check_failures(series, other)?;
        }
        for metric in METRICS.into_iter().filter(|metric| series.summary(*metric).is_some()) {
            let [before, after] = [a, b].map(|run| {
                let mut values = run.values(case, server, metric);
                let references =
                    run.values(case, NGINX, metric).into_iter().filter(|_| is_relative);
                values.iter_mut().zip(references).for_each(|(value, nginx)| *value /= nginx);
                values
            });
            let unit = if is_relative { " × nginx" } else { "" };
            let name = format!("{case} {server} {}{unit}", metric.label());
            if after.is_empty() {
                return Err(Error::Failed(format!("B lacks {name}: record it with A's options")));
            }
            all.push(Samples { name, metric, before, after });
        }
    }
    if all.is_empty() {
        Err(Error::Failed("A has no rounds to compare".to_owned()))
    } else {
        Ok(all)
    }
}

/// Fails if B's share of errors or of unsent requests exceeds A's: at all where A has none, and
/// otherwise by a two-proportion z-test.
fn check_failures(a: &Series, b: &Series) -> Result<()> {
    let count = |series: &Series, metric| series.summary(metric).unwrap_or(0.0);
    let outcomes = [Metric::Requests, Metric::Errors, Metric::Unsent];
    let [due_a, due_b] =
        [a, b].map(|series| outcomes.iter().map(|it| count(series, *it)).sum::<f64>());
    for metric in [Metric::Errors, Metric::Unsent] {
        let (before, after) = (count(a, metric) / due_a, count(b, metric) / due_b);
        let pooled = (count(a, metric) + count(b, metric)) / (due_a + due_b);
        let deviation = (pooled * (1.0 - pooled) * (1.0 / due_a + 1.0 / due_b)).sqrt();
        if after > before && (before == 0.0 || after - before > FAILURE_Z * deviation) {
            let [before, after] = [before, after].map(|share| rounded(share * 100.0));
            return Err(Error::Failed(format!(
                "regression: {} {} rose from {before} % to {after} % of requests",
                a.case,
                metric.label()
            )));
        }
    }
    Ok(())
}

fn compare_csv(a: &Path, b: &Path, tolerance: f64) -> Result<Compared> {
    let read =
        |path: &Path| std::fs::read_to_string(path).doing(format!("reading {}", path.display()));
    let comparisons = compare_texts(&read(a)?, &read(b)?)?;
    let outcome = check_comparisons(&comparisons, tolerance);
    Ok(Compared { text: comparisons_table(&comparisons, tolerance), run: None, outcome })
}
