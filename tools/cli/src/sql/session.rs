//! Runs one statement and prints its result. CSV and JSON are the server's bytes, unchanged.

use std::io::BufReader;
use std::sync::Arc;

use hyper::Request;
use hyper::header::{ACCEPT, CONTENT_TYPE};
use serde_json::json;
use tokio::runtime::Runtime;

use super::client::{Client, RequestError};
use super::script::Statement;
use super::transfer::{ResponseReader, Transfer};
use super::{Format, SqlArguments, table};
use crate::exit::Failure;
use crate::{cli, output};

pub(super) struct Session {
    arguments: SqlArguments,
    pub(super) client: Arc<Client>,
    runtime: Runtime,
}

impl Session {
    pub(super) fn new(arguments: SqlArguments) -> Result<Session, Failure> {
        let runtime = cli::runtime()?;
        let client = Arc::new(Client::new(&arguments.connection)?);
        Ok(Session { arguments, client, runtime })
    }

    /// Fails if the endpoint or the credentials are wrong.
    pub(super) fn check_connection(&self) -> Result<(), Failure> {
        self.runtime.block_on(self.client.queries()).map(drop)
    }

    pub(super) fn run(&self, statement: &Statement<'_>) -> Result<(), Failure> {
        let SqlArguments { format, escape_formulas, catalog, schema, .. } = &self.arguments;
        let media_type = match format {
            Format::Table | Format::Json => "application/json",
            Format::Jsonl => "application/x-ndjson",
            Format::Csv => "text/csv",
        };
        let target = if *escape_formulas { "/v1/query?escape_formulas=true" } else { "/v1/query" };
        let request = Request::post(target)
            .header(CONTENT_TYPE, "application/json")
            .header(ACCEPT, format!("{media_type}; uuids=text"));
        let body = json!({"sql": statement.text(), "catalog": catalog, "schema": schema});
        let mut transfer = Transfer::start(&self.runtime, &self.client, statement.text());
        let response = transfer.wait(self.client.send(request, body.to_string().into()))?;
        let response = response.map_err(|error| with_position(error, statement))?;
        if !response.headers().contains_key("x-nilas-query-id") {
            return Err(self.client.wrong_endpoint());
        }
        let mut reader = transfer.read(response.into_body());
        if *format != Format::Table {
            return copy(reader);
        }
        let printed = table::print(BufReader::new(&mut reader), &mut output::write_line);
        reader.failure.map_or(printed, Err)
    }
}

fn copy(mut reader: ResponseReader<'_>) -> Result<(), Failure> {
    let mut last = b'\n';
    while let Some(chunk) = reader.next_chunk()? {
        output::write(&chunk)?;
        last = chunk.last().copied().unwrap_or(last);
    }
    if last == b'\n' { Ok(()) } else { output::write(b"\n") }
}

fn with_position(error: RequestError, statement: &Statement<'_>) -> Failure {
    let RequestError { failure, position } = error;
    let failure = failure
        .exit
        .because(failure.message.replace("or give the request a default ", "or pass --"));
    match position.and_then(|(line, column)| statement.point_at(line, column)) {
        Some(pointer) => failure.exit.because(format!("{}\n{pointer}", failure.message)),
        None => failure,
    }
}
