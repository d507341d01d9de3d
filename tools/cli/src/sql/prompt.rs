//! The prompt of `nilas sql`: line editing, statements over several lines, and a history file.

use std::io::ErrorKind;
use std::path::PathBuf;

use rustyline::completion::Completer;
use rustyline::error::ReadlineError;
use rustyline::highlight::Highlighter;
use rustyline::hint::Hinter;
use rustyline::history::{FileHistory, History};
use rustyline::validate::{ValidationContext, ValidationResult, Validator};
use rustyline::{Behavior, Config, Editor, Helper};

use super::script;
use super::session::Session;
use crate::exit::{Exit, Failure};
use crate::output::warn;

const HISTORY_ENTRIES_MAX: usize = 1000;
const HELP: &str = "\
End a statement with a semicolon. SHOW TABLES; and DESCRIBE name; explore the catalog.
  Ctrl-C           cancel the query, or discard the input
  Up, Ctrl-R       recall or search earlier statements
  Ctrl-D, quit     leave";

enum Command {
    Help,
    Quit,
}

fn command(input: &str) -> Option<Command> {
    match input.trim().trim_end_matches(';').to_ascii_lowercase().as_str() {
        "help" | "\\?" | ".help" => Some(Command::Help),
        "quit" | "exit" | "\\q" | ".quit" | ".exit" => Some(Command::Quit),
        _ => None,
    }
}

/// Makes Enter start a new line until the input is complete.
struct Continuation;

impl Validator for Continuation {
    fn validate(&self, context: &mut ValidationContext<'_>) -> rustyline::Result<ValidationResult> {
        Ok(match command(context.input()).is_some() || script::is_complete(context.input()) {
            true => ValidationResult::Valid(None),
            false => ValidationResult::Incomplete,
        })
    }
}

impl Completer for Continuation {
    type Candidate = String;
}

impl Hinter for Continuation {
    type Hint = String;
}

impl Highlighter for Continuation {}

impl Helper for Continuation {}

/// Runs statements until the user leaves. A failed statement does not end the session.
pub(super) fn run(session: &Session) -> Result<(), Failure> {
    session.check_connection()?;
    warn(&format!("Connected to {}. End statements with ; or type help.", session.client.endpoint));
    let mut history = FileHistory::with_config(&configuration());
    let mut path = history_path();
    if let Some(Err(error)) = path.as_ref().map(|path| history.load(path))
        && !matches!(&error, ReadlineError::Io(error) if error.kind() == ErrorKind::NotFound)
    {
        warn(&format!("nilas: cannot read the history: {error}"));
    }
    loop {
        let input = match read(&mut history) {
            Ok(input) => input,
            Err(ReadlineError::Interrupted) => continue,
            Err(ReadlineError::Eof) => return Ok(()),
            Err(error) => return Err(format!("cannot read from the terminal: {error}").into()),
        };
        match command(&input) {
            Some(Command::Quit) => return Ok(()),
            Some(Command::Help) => warn(HELP),
            None => {
                remember(&mut history, &mut path, &input);
                match script::statements(&input).iter().try_for_each(|it| session.run(it)) {
                    Ok(()) => {}
                    // Standard output is closed.
                    Err(Failure { exit: Exit::Success, .. }) => return Ok(()),
                    Err(failure) => warn(&format!("error: {}", failure.message)),
                }
            }
        }
    }
}

fn configuration() -> Config {
    let builder = Config::builder().max_history_size(HISTORY_ENTRIES_MAX);
    // The prompt stays on the terminal when the results are redirected.
    builder.expect("the size is not zero").behavior(Behavior::PreferTerm).build()
}

/// An editor takes over SIGINT for as long as it exists, so none may exist while a query runs.
fn read(history: &mut FileHistory) -> rustyline::Result<String> {
    let mut editor = Editor::with_history(configuration(), std::mem::take(history))?;
    editor.set_helper(Some(Continuation));
    let input = editor.readline("sql> ");
    *history = std::mem::take(editor.history_mut());
    input
}

/// After a failure, the history is kept in memory only.
fn remember(history: &mut FileHistory, path: &mut Option<PathBuf>, input: &str) {
    let result = history.add(input.trim_end()).and_then(|_| {
        let Some(path) = path else { return Ok(()) };
        path.parent().map_or(Ok(()), std::fs::create_dir_all)?;
        history.append(path)
    });
    if let Err(error) = result
        && let Some(path) = path.take()
    {
        warn(&format!("nilas: cannot save the history in {}: {error}", path.display()));
    }
}

fn history_path() -> Option<PathBuf> {
    let folder = |name| std::env::var_os(name).map(PathBuf::from).filter(|it| it.is_absolute());
    let state = folder("XDG_STATE_HOME").or_else(|| Some(folder("HOME")?.join(".local/state")));
    Some(state?.join("nilas/sql_history"))
}
