//! Watches over a run, and tells the user about its progress and its outcome.

use std::time::Duration;

use serde_json::json;

use super::Result;
use super::backups::time_text;
use super::copier::Copier;
use super::destination::Destination;
use crate::exit::{Exit, Failure, Report, interruption};
use crate::output::{escape, is_ansi_terminal, json_text, size_text};
use crate::progress::Progress;

const DRAW_INTERVAL: Duration = Duration::from_millis(200);
const LOG_INTERVAL: Duration = Duration::from_secs(10);
/// After a crash, the next run compares what was copied within this time with the source.
const SAVE_INTERVAL: Duration = Duration::from_secs(10);
const CLEANUP_TIME_MAX: Duration = Duration::from_secs(10);

/// What a command has done.
#[derive(Default)]
pub(super) struct Outcome {
    pub(super) tables: usize,
    pub(super) databases: usize,
    /// The number of the inventory that was written.
    pub(super) backup: Option<u64>,
    pub(super) files_deleted: usize,
    /// What could not be copied, each with the cause.
    pub(super) problems: Vec<String>,
    pub(super) notes: Vec<String>,
}

impl Outcome {
    pub(super) fn require_complete(&self, allows_incomplete: bool) -> Result<()> {
        if self.problems.is_empty() || allows_incomplete {
            return Ok(());
        }
        Err(format!(
            "{}\nRepair this and repeat the command, or add --allow-incomplete to finish without it",
            self.problems.join("\n")
        )
        .into())
    }

    /// Adds a note with the number of `examples` and the first one, if there are any.
    pub(super) fn note_all(&mut self, what: &str, examples: impl IntoIterator<Item: AsRef<str>>) {
        self.notes.extend(summary(what, examples));
    }

    pub(super) fn report(&self, copier: &Copier, advice: &[String], json: bool) -> Report {
        let Outcome { tables, databases, backup, files_deleted, problems, notes } = self;
        let Copier { source, destination, .. } = copier;
        let restored = source.inventory.as_ref().map(|it| (it.number, time_text(it.time_ms)));
        if json {
            let report = json!({
                "location": destination.store.root, "tables": tables, "databases": databases,
                "files_written": destination.writer.files.get(), "bytes_written": destination.writer.bytes.get(),
                "files_deleted": files_deleted, "backup": backup,
                "restored": restored.map(|(number, time)| json!({"number": number, "time": time})),
                "incomplete": problems, "notes": notes,
            });
            return json_text(&report).into();
        }
        let mut lines = vec![format!(
            "Done. Tables: {tables}; databases: {databases}; {}",
            written(destination)
        )];
        match (restored, backup) {
            (Some((number, time)), _) => lines.push(format!("Restored backup {number} of {time}")),
            (None, Some(number)) => {
                lines.push(format!("This is backup {number}; files deleted: {files_deleted}"));
            }
            (None, None) => {}
        }
        lines.extend(problems.iter().map(|it| format!("Incomplete: {}", escape(it))));
        lines.extend(notes.iter().map(|it| format!("Note: {}", escape(it))));
        lines.extend(advice.iter().map(|it| escape(it)));
        lines.join("\n").into()
    }
}

pub(super) fn summary(what: &str, examples: impl IntoIterator<Item: AsRef<str>>) -> Option<String> {
    let mut examples = examples.into_iter();
    let first = examples.next()?;
    let first = first.as_ref();
    Some(match examples.count() {
        0 => format!("{what}: {first}"),
        more => format!("{what}: {first}, and {more} more"),
    })
}

/// Runs `work` until it ends, is interrupted, or has lost the destination to another run.
pub(super) async fn supervise(
    destination: &Destination,
    work: impl Future<Output = Result<Outcome>>,
) -> Result<Outcome> {
    let result = tokio::select! {
        result = work => result,
        _ = interruption() => Err(Exit::Interrupted.because("interrupted; repeat the command to resume")),
        failure = save_regularly(destination) => Err(failure),
        () = show_progress(destination) => unreachable!("it never ends"),
    };
    let cleanup =
        async { tokio::join!(destination.writer.abort_uploads(), destination.save_progress()) };
    let _ = tokio::time::timeout(CLEANUP_TIME_MAX, cleanup).await;
    result
}

async fn save_regularly(destination: &Destination) -> Failure {
    loop {
        tokio::time::sleep(SAVE_INTERVAL).await;
        if let Err(failure) = destination.confirm().await {
            return failure;
        }
        if let Err(failure) = destination.save_progress().await {
            return failure;
        }
    }
}

async fn show_progress(destination: &Destination) {
    let (mut progress, is_terminal) =
        (Progress::on_terminal(0), is_ansi_terminal(&std::io::stderr()));
    loop {
        tokio::time::sleep(if is_terminal { DRAW_INTERVAL } else { LOG_INTERVAL }).await;
        let line = format!("{}; {}", escape(&destination.step.borrow()), written(destination));
        if is_terminal { progress.draw(&line) } else { progress.note(&line) }
    }
}

fn written(destination: &Destination) -> String {
    let writer = &destination.writer;
    format!("files written: {} ({})", writer.files.get(), size_text(writer.bytes.get()))
}
