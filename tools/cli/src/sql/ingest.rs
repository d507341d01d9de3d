//! `nilas ingest`: has `nilas-query` append a file, or files in a bucket, to a table in one commit.
//! An upload that fails or is interrupted ends without its last bytes, so nothing is committed.

use std::fs::File;
use std::io::{self, Read};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use http_body_util::BodyExt;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use hyper::header::HeaderValue;
use hyper::http::request::Builder;
use hyper::{Request, Response};
use nilas_base::{Clock, counted};
use nilas_net::percent;
use nilas_net::sigv4::PayloadHash;
use serde_json::Value;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, watch};

use super::client::{Client, ConnectionArguments, Payload, RequestError};
use super::spelling::{as_in_sql, with_flags};
use crate::admin::{list, number, text};
use crate::exit::{Exit, Failure, Report, interruption};
use crate::output::{escape, json_text, table};
use crate::progress::Progress;

const CHUNK_BYTES_MAX: usize = 256 << 10;
const CHUNKS_QUEUED_MAX: usize = 4;
/// Ctrl-C also ends the writer of a pipe. This lets the signal arrive before the upload looks complete.
const PIPE_END_DELAY: Duration = Duration::from_millis(100);

#[derive(Args)]
pub(crate) struct IngestArguments {
    /// [CATALOG.]NAMESPACE.TABLE
    table: String,
    /// A CSV, JSON, Parquet or Excel file, plain or gzipped; - for standard input; or s3://BUCKET/GLOB
    file: PathBuf,
    /// Create the table if it is missing, with types inferred from the file
    #[arg(long)]
    create: bool,
    /// The file's format [default: detected]
    #[arg(long, value_parser = ["csv", "json", "jsonl", "parquet", "xlsx"])]
    format: Option<String>,
    /// Repeating the command with the same key and file adds no rows
    #[arg(long, value_name = "KEY")]
    idempotency_key: Option<HeaderValue>,
    /// The name or number of a workbook's sheet [default: the only one with values]
    #[arg(long)]
    sheet: Option<String>,
    /// The cells of the sheet to read, such as B3:F200 or B3:F
    #[arg(long, value_name = "CELLS")]
    range: Option<String>,
    #[command(flatten)]
    csv: CsvArguments,
    #[command(flatten)]
    connection: ConnectionArguments,
}

#[derive(Args)]
#[command(next_help_heading = "CSV options (detected by default)")]
struct CsvArguments {
    /// The character between fields, or tab
    #[arg(long, value_name = "CHARACTER")]
    delimiter: Option<String>,
    /// The character encoding, such as utf-8 or windows-1252
    #[arg(long)]
    encoding: Option<String>,
    /// Whether a row names the columns: true, false, or its line number
    #[arg(long, value_name = "WHERE")]
    header: Option<String>,
    /// The text that stands for null
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    null: Option<String>,
    /// The decimal separator: . or ,
    #[arg(long, value_name = "CHARACTER")]
    decimal: Option<String>,
    /// How dates are written, such as %d/%m/%Y
    #[arg(long, value_name = "FORMAT")]
    date_format: Option<String>,
    /// What encloses values: double, single, or none if quotes are ordinary characters
    #[arg(long, value_name = "KIND")]
    quote: Option<String>,
    /// What precedes a quote within quotes: quote or backslash
    #[arg(long, value_name = "KIND")]
    escape: Option<String>,
    /// Skip all lines that start with this character
    #[arg(long, value_name = "CHARACTER")]
    comment: Option<String>,
    /// Read the fields that a row lacks at its end as null
    #[arg(long)]
    short_rows: bool,
    /// Columns of a new table that stay text, separated by commas, or *
    #[arg(long, value_name = "COLUMNS")]
    text: Option<String>,
}

impl IngestArguments {
    pub(crate) async fn run(self, json: bool) -> Result<Report, Failure> {
        let client = Client::new(&self.connection)?;
        let file = self.source().is_none().then(|| open(&self.file));
        let file = file.transpose().map_err(|error| self.unreadable(&error))?;
        // A refusal in the middle of an upload can be lost with the connection.
        client.queries().await?;
        let target = self.target(&self.table_name(&client).await);
        let mut request = Request::post(target);
        if let Some(key) = &self.idempotency_key {
            request = request.header("idempotency-key", key);
        }
        let load = async {
            match file {
                Some((file, length)) => self.upload(&client, request, file, length).await,
                None => outcome(&client, client.send(request, String::new().into()).await).await,
            }
        };
        let clock = Clock::system();
        let start = clock.now();
        let result = tokio::select! {
            biased;
            failure = interruption() => return Err(failure.exit.because(
                "interrupted; nothing is committed unless the upload had finished",
            )),
            result = load => result?,
        };
        let time = clock.now().since(start);
        Ok(if json { json_text(&result) } else { report(&result, time) }.into())
    }

    /// The path or glob, if the files are in a bucket.
    fn source(&self) -> Option<&str> {
        self.file.to_str().filter(|path| path.starts_with("s3://") || path.starts_with("s3a://"))
    }

    /// The name as SQL reads it, unless a table has exactly the one that was typed.
    async fn table_name(&self, client: &Client) -> String {
        let folded = as_in_sql(&self.table);
        if folded == self.table {
            return folded;
        }
        // An empty upload writes nothing, and is refused as empty only if the table exists.
        let probe = Request::post(format!("/v1/ingest/{}", encode(&self.table)));
        match client.send(probe, String::new().into()).await {
            Err(error) if error.failure.message.starts_with("the file is empty") => {
                self.table.clone()
            }
            _ => folded,
        }
    }

    async fn upload(
        &self,
        client: &Client,
        request: Builder,
        file: File,
        length: Option<u64>,
    ) -> Result<Value, Failure> {
        let (sender, chunks) = mpsc::channel(CHUNKS_QUEUED_MAX);
        // Keeps the body open, so that a read error is reported and not the broken request.
        let _open = sender.clone();
        let (counter, bytes_sent) = watch::channel(0);
        let reading = tokio::task::spawn_blocking(move || read_chunks(file, length, &sender));
        let body = Upload { chunks, length, counter }.boxed();
        let unreadable = async {
            match reading.await.expect("reading does not panic") {
                Ok(()) => std::future::pending().await,
                Err(error) => self.unreadable(&error),
            }
        };
        let response = tokio::select! {
            biased;
            failure = unreadable => return Err(failure),
            never = show_progress(bytes_sent, length) => match never {},
            response = client.send(request, Payload { body, hash: PayloadHash::Unsigned }) => response,
        };
        outcome(client, response).await
    }

    fn target(&self, table: &str) -> String {
        let csv = &self.csv;
        let options = [
            ("source", self.source()),
            ("format", self.format.as_deref()),
            ("sheet", self.sheet.as_deref()),
            ("range", self.range.as_deref()),
            ("delimiter", csv.delimiter.as_deref()),
            ("encoding", csv.encoding.as_deref()),
            ("header", csv.header.as_deref()),
            ("null", csv.null.as_deref()),
            ("decimal", csv.decimal.as_deref()),
            ("date_format", csv.date_format.as_deref()),
            ("quote", csv.quote.as_deref()),
            ("escape", csv.escape.as_deref()),
            ("comment", csv.comment.as_deref()),
            ("short_rows", csv.short_rows.then_some("true")),
            ("text", csv.text.as_deref()),
        ];
        let pair =
            |(name, value): (&str, Option<&str>)| Some(format!("&{name}={}", encode(value?)));
        let options: String = options.into_iter().filter_map(pair).collect();
        format!("/v1/ingest/{}?create={}{options}", encode(table), self.create)
    }

    fn unreadable(&self, error: &io::Error) -> Failure {
        Exit::InvalidInput.because(format!("cannot read {}: {error}", self.file.display()))
    }
}

/// Percent-encodes a path segment or a parameter.
pub(crate) fn encode(text: &str) -> String {
    let mut encoded = Vec::new();
    percent::encode_query(text.as_bytes(), &mut encoded);
    String::from_utf8(encoded).expect("percent-encoding is ASCII")
}

/// The result of a load, or its refusal with advice that can be typed.
async fn outcome(
    client: &Client,
    response: Result<Response<Incoming>, RequestError>,
) -> Result<Value, Failure> {
    match response {
        Ok(response) => client.document(response).await,
        Err(RequestError { failure, .. }) => {
            Err(failure.exit.because(with_flags(&failure.message)))
        }
    }
}

/// The length is known only for a regular file that is read from its start.
fn open(path: &Path) -> io::Result<(File, Option<u64>)> {
    if path == Path::new("-") {
        return Ok((File::from(io::stdin().as_fd().try_clone_to_owned()?), None));
    }
    let file = File::open(path)?;
    let metadata = file.metadata()?;
    Ok((file, metadata.is_file().then_some(metadata.len())))
}

/// Sends the file's chunks, and then an empty one to mark its end.
fn read_chunks(file: File, length: Option<u64>, sender: &mpsc::Sender<Bytes>) -> io::Result<()> {
    let mut file = file.take(length.unwrap_or(u64::MAX));
    loop {
        let mut chunk = vec![0; CHUNK_BYTES_MAX];
        let count = match file.read(&mut chunk) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            count => count?,
        };
        match (count, length) {
            (0, Some(_)) if file.limit() > 0 => return Err(io::Error::other("it has shrunk")),
            (0, None) => Handle::current().block_on(tokio::time::sleep(PIPE_END_DELAY)),
            _ => {}
        }
        chunk.truncate(count);
        if sender.blocking_send(chunk.into()).is_err() || count == 0 {
            return Ok(());
        }
    }
}

struct Upload {
    chunks: mpsc::Receiver<Bytes>,
    length: Option<u64>,
    counter: watch::Sender<u64>,
}

impl Body for Upload {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        self.chunks.poll_recv(context).map(|chunk| match chunk {
            None => Some(Err(io::Error::other("the file was not read to its end"))),
            Some(chunk) if chunk.is_empty() => None,
            Some(chunk) => {
                self.counter.send_modify(|bytes| *bytes += chunk.len() as u64);
                Some(Ok(Frame::data(chunk)))
            }
        })
    }

    fn size_hint(&self) -> SizeHint {
        self.length.map_or_else(SizeHint::default, SizeHint::with_exact)
    }
}

async fn show_progress(
    mut bytes_sent: watch::Receiver<u64>,
    length: Option<u64>,
) -> std::convert::Infallible {
    let mut progress = Progress::on_terminal(length.unwrap_or(0));
    while bytes_sent.changed().await.is_ok() {
        progress.tell(*bytes_sent.borrow());
    }
    let clock = Clock::system();
    let start = clock.now();
    loop {
        let seconds = clock.now().since(start).as_secs();
        progress.draw(&format!("uploaded; writing the table for {seconds} s"));
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

fn report(result: &Value, time: Duration) -> String {
    let (name, rows) = (text(&result["table"]), counted(number(&result["rows"]), "row"));
    let seconds = time.as_secs_f64();
    let mut lines = vec![match (result["replayed"] == true, result["created"] == true) {
        (true, _) => format!("nothing added: {name} already has the {rows} of this key"),
        (false, true) => format!("created {name} with {rows} in {seconds:.3} s"),
        (false, false) => format!("added {rows} to {name} in {seconds:.3} s"),
    }];
    let detected = result["detected"].as_object().into_iter().flatten();
    let detected = detected.filter(|(_, value)| !value.is_null() && !value.is_array());
    let detected: Vec<_> = detected.map(|(name, value)| format!("{name} {value}")).collect();
    if !detected.is_empty() {
        lines.push(escape(&format!("detected: {}", detected.join(", "))));
    }
    let notes = list(&result["detected"]["notes"]);
    lines.extend(notes.map(|note| format!("note: {}", with_flags(&text(note)))));
    if result["created"] == true {
        let columns = list(&result["columns"]).map(|it| [text(&it["name"]), text(&it["type"])]);
        lines.push(format!("\n{}", table(["COLUMN", "TYPE"], columns)));
    }
    lines.join("\n")
}
