//! The report: one HTML file without scripts or external resources. For each suite it shows the
//! history over commits and the latest measurement of each case and ratio.

mod plot;
pub(crate) mod svg;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use crate::error::{Doing, Error, Result};
use crate::keep::RECORD_FOLDER;
use crate::run::{Run, Table, ratio_table, series_tables};
use crate::testbed::progress;

use plot::{Plot, case_plots, history_plots};
use svg::escape;

const STYLE: &str = include_str!("report/page.css");
/// The latest runs of a suite and kind of hardware that are shown.
const RUNS_MAX: usize = 60;

/// Options of `report`.
#[derive(Clone, Debug, clap::Args)]
pub struct ReportOptions {
    /// JSON records, or folders of them; perf/record by default.
    #[arg(default_value = RECORD_FOLDER, hide_default_value = true)]
    records: Vec<PathBuf>,
    /// The HTML file to write.
    #[arg(long, default_value = "target/perf-report.html")]
    output: PathBuf,
    /// Also write each plot into this folder, as SUITE-CASE-KIND.svg.
    #[arg(long, value_name = "FOLDER")]
    svg: Option<PathBuf>,
}

/// Reads the records and writes the report.
pub(crate) fn write(options: &ReportOptions) -> Result<()> {
    let runs = read_runs(&options.records)?;
    let mut sections = BTreeMap::<_, Vec<&Run>>::new();
    for run in &runs {
        sections.entry((&run.suite, run.hardware())).or_default().push(run);
    }
    let mut sections: Vec<Vec<&Run>> = sections.into_values().collect();
    // Of two plots with one name, the later run's is written last.
    sections.sort_by_key(|runs| runs.last().map(|run| (&run.suite, &run.date_utc)));
    let (mut page, mut links) = (Page::default(), String::new());
    for (number, runs) in sections.iter().enumerate() {
        let suite = escape(&runs[0].suite);
        links += &format!("<a href=\"#suite-{number}\">{suite}</a>");
        page.html += &format!("<h2 id=\"suite-{number}\">{suite}</h2>");
        page.add_suite(&runs[runs.len().saturating_sub(RUNS_MAX)..]);
    }
    let html = format!(
        r#"<!doctype html>
<html lang="en"><head><meta charset="utf-8"><title>Nilas performance</title>
<meta name="viewport" content="width=device-width, initial-scale=1"><style>{STYLE}</style></head>
<body><h1>Nilas performance</h1>
<p>Latency runs from the time a request was due to the last byte of its response, over all rounds.
Rates and server CPU time are medians of rounds.</p>
<nav>{links}</nav><main>{}</main></body></html>
"#,
        page.html
    );
    write_file(&options.output, &html)?;
    if let Some(folder) = &options.svg {
        for plot in &page.plots {
            let name = plot.name.replace(|it: char| !it.is_ascii_alphanumeric(), "-");
            write_file(&folder.join(name + ".svg"), &plot.svg)?;
        }
    }
    progress(&format!("report: {}", options.output.display()));
    Ok(())
}

fn write_file(path: &Path, text: &str) -> Result<()> {
    let folder = path.parent().map_or(Ok(()), std::fs::create_dir_all);
    folder.and_then(|()| std::fs::write(path, text)).doing(format!("writing {}", path.display()))
}

/// Oldest first.
fn read_runs(paths: &[PathBuf]) -> Result<Vec<Run>> {
    let mut files = BTreeSet::new();
    for path in paths {
        if path.is_dir() {
            let entries = path.read_dir().doing(format!("listing {}", path.display()))?;
            let paths = entries.flatten().map(|entry| entry.path());
            files.extend(paths.filter(|path| path.extension().is_some_and(|it| it == "json")));
        } else {
            files.insert(path.clone());
        }
    }
    let warn = |error: &Error| progress(&format!("warning: record skipped: {error}"));
    let mut runs: Vec<Run> =
        files.iter().filter_map(|file| Run::read(file).inspect_err(warn).ok()?).collect();
    if runs.is_empty() {
        return Err(Error::Failed("no JSON records: run `cargo perf baseline` first".to_owned()));
    }
    runs.sort_by(|one, other| one.date_utc.cmp(&other.date_utc));
    Ok(runs)
}

#[derive(Default)]
struct Page {
    html: String,
    plots: Vec<Plot>,
}

impl Page {
    fn add_suite(&mut self, runs: &[&Run]) {
        self.html += &format!("<p>{} · runs: {}</p>", escape(&runs[0].hardware()), runs.len());
        let history = history_plots(runs);
        if !history.is_empty() {
            self.add_card("", history, "");
        }
        let mut shown = BTreeSet::new();
        for run in runs.iter().rev() {
            let mut ratios = ratio_table(run);
            let rows = ratios.0.split_off(1);
            ratios.0.extend(rows.into_iter().filter(|row| shown.insert(row[0].clone())));
            // A group that failed is listed by its name; a later measurement supersedes that.
            let groups = run.ratios.iter().filter_map(|ratio| ratio.name.split_once('/'));
            shown.extend(groups.map(|(group, _)| group.to_owned()));
            if ratios.0.len() > 1 {
                self.add_card(&table(&ratios), Vec::new(), &details(run, ""));
            }
            for case in run.cases().iter().filter(|case| shown.insert(case[0].case.clone())) {
                let [main, mut rest] = series_tables(run, case);
                let versions = case.iter().map(|series| series.version.clone());
                rest.0.push(["version".to_owned()].into_iter().chain(versions).collect());
                self.add_card(&table(&main), case_plots(run, case), &details(run, &table(&rest)));
            }
        }
    }

    fn add_card(&mut self, above: &str, plots: Vec<Plot>, below: &str) {
        let drawn: String = plots.iter().map(|plot| plot.svg.as_str()).collect();
        self.html +=
            &format!("<article>{above}<div class=\"plots\">{drawn}</div>{below}</article>\n");
        self.plots.extend(plots);
    }
}

fn details(run: &Run, html: &str) -> String {
    let summary = escape(&format!("{} · commit {} · details", run.date_utc, run.commit));
    let facts = serde_json::json!({ "machine": run.machine, "settings": run.settings });
    let facts = escape(&format!("{facts:#}"));
    format!("<details><summary>{summary}</summary>{html}<pre>{facts}</pre></details>")
}

fn table(table: &Table) -> String {
    let mut html = String::from("<div class=\"scroll\"><table>");
    for (number, row) in table.0.iter().enumerate() {
        let cell = |text: &String| match text.as_str() {
            _ if number == 0 => format!("<th scope=\"col\">{}</th>", escape(text)),
            "met" | "missed" | "failed" => format!("<td class=\"{text}\">{text}</td>"),
            _ => format!("<td>{}</td>", escape(text)),
        };
        html += &format!("<tr>{}</tr>\n", row.iter().map(cell).collect::<String>());
    }
    html + "</table></div>"
}
