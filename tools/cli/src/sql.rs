//! `nilas sql` and `nilas ingest`: HTTP clients of `nilas-query`. This file has the options of `sql`
//! and runs scripts; `prompt` reads statements from a terminal, and `session` runs one.

pub(crate) mod client;
mod ingest;
mod prompt;
mod script;
mod session;
mod spelling;
mod table;
mod transfer;

use std::io::{self, IsTerminal, Read};

use clap::{Args, ValueEnum};

pub(crate) use client::DEFAULT_ENDPOINT;
pub(crate) use ingest::{IngestArguments, encode};

use crate::exit::{Exit, Failure, Report};
use client::ConnectionArguments;
use session::Session;

/// A script is read whole before its first statement runs.
const SCRIPT_BYTES_MAX: u64 = 64 << 20;

#[derive(Args)]
pub(crate) struct SqlArguments {
    /// Statements, separated by semicolons [default: a prompt, or standard input]
    sql: Option<String>,
    /// How to print results
    #[arg(long, default_value = "table")]
    format: Format,
    /// In CSV, keep cells from being run as spreadsheet formulas
    #[arg(long)]
    escape_formulas: bool,
    /// The catalog of tables that are named without one
    #[arg(long)]
    catalog: Option<String>,
    /// The namespace of tables that are named without one
    #[arg(long)]
    schema: Option<String>,
    #[command(flatten)]
    connection: ConnectionArguments,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Format {
    /// Aligned columns
    Table,
    /// CSV with a header
    Csv,
    /// One object with columns, rows and statistics
    Json,
    /// One object per row
    Jsonl,
}

impl SqlArguments {
    pub(crate) fn run(mut self, json: bool) -> Result<Report, Failure> {
        if json && self.format == Format::Table {
            self.format = Format::Json;
        }
        if self.escape_formulas && self.format != Format::Csv {
            return Err(Exit::InvalidInput.because("--escape-formulas needs --format csv"));
        }
        let given = self.sql.take();
        let session = Session::new(self)?;
        match given {
            Some(text) => run_script(&session, &text)?,
            None if io::stdin().is_terminal() => prompt::run(&session)?,
            None => run_script(&session, &read_standard_input()?)?,
        }
        Ok(String::new().into())
    }
}

/// Stops at the first statement that fails.
fn run_script(session: &Session, text: &str) -> Result<(), Failure> {
    let statements = script::statements(text);
    if statements.is_empty() {
        return Err(Exit::InvalidInput.because("the input has no statement"));
    }
    statements.iter().try_for_each(|statement| session.run(statement))
}

fn read_standard_input() -> Result<String, Failure> {
    let invalid = |cause: &dyn std::fmt::Display| {
        Exit::InvalidInput.because(format!("cannot read standard input: {cause}"))
    };
    let mut text = String::new();
    io::stdin().take(SCRIPT_BYTES_MAX + 1).read_to_string(&mut text).map_err(|it| invalid(&it))?;
    if text.len() as u64 > SCRIPT_BYTES_MAX {
        return Err(invalid(&"it is too long for a script; load data with `nilas ingest`"));
    }
    Ok(text.strip_prefix('\u{feff}').unwrap_or(&text).to_owned())
}
