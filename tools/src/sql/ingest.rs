//! `nilas ingest`: streams a file to `nilas-query`, which appends it to a table in one commit.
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
use hyper::Request;
use hyper::body::{Body, Frame, SizeHint};
use hyper::header::HeaderValue;
use nilas_base::{Clock, counted};
use nilas_net::percent;
use nilas_net::sigv4::PayloadHash;
use serde_json::Value;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, watch};

use super::client::{Client, ConnectionArguments, Payload};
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
    /// A CSV, JSON Lines or Parquet file, plain or gzipped, or - for standard input
    file: PathBuf,
    /// Create the table if it is missing, with types inferred from the file
    #[arg(long)]
    create: bool,
    /// The file's format [default: detected]
    #[arg(long, value_parser = ["csv", "jsonl", "parquet"])]
    format: Option<String>,
    /// Repeating the command with the same key and file adds no rows
    #[arg(long, value_name = "KEY")]
    idempotency_key: Option<HeaderValue>,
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
}

impl IngestArguments {
    pub(crate) async fn run(self, json: bool) -> Result<Report, Failure> {
        let client = Client::new(&self.connection)?;
        let (file, length) = open(&self.file).map_err(|error| self.unreadable(&error))?;
        // A refusal in the middle of an upload can be lost with the connection.
        client.queries().await?;
        let clock = Clock::system();
        let start = clock.now();
        let result = tokio::select! {
            biased;
            failure = interruption() => return Err(failure.exit.because(
                "interrupted; nothing is committed unless the upload had finished",
            )),
            result = self.upload(&client, file, length) => result?,
        };
        let time = clock.now().since(start);
        Ok(if json { json_text(&result) } else { report(&result, time) }.into())
    }

    async fn upload(
        &self,
        client: &Client,
        file: File,
        length: Option<u64>,
    ) -> Result<Value, Failure> {
        let (sender, chunks) = mpsc::channel(CHUNKS_QUEUED_MAX);
        // Keeps the body open, so that a read error is reported and not the broken request.
        let _open = sender.clone();
        let (counter, bytes_sent) = watch::channel(0);
        let reading = tokio::task::spawn_blocking(move || read_chunks(file, length, &sender));
        let body = Upload { chunks, length, counter }.boxed();
        let mut request = Request::post(self.target());
        if let Some(key) = &self.idempotency_key {
            request = request.header("idempotency-key", key);
        }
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
        client.document(response.map_err(|it| it.failure)?).await
    }

    fn target(&self) -> String {
        let encode = |text: &str| {
            let mut encoded = Vec::new();
            percent::encode_query(text.as_bytes(), &mut encoded);
            String::from_utf8(encoded).expect("percent-encoding is ASCII")
        };
        let CsvArguments { delimiter, encoding, header, null, decimal, date_format } = &self.csv;
        let options = [
            ("format", self.format.as_deref()),
            ("delimiter", delimiter.as_deref()),
            ("encoding", encoding.as_deref()),
            ("header", header.as_deref()),
            ("null", null.as_deref()),
            ("decimal", decimal.as_deref()),
            ("date_format", date_format.as_deref()),
        ];
        let pair =
            |(name, value): (&str, Option<&str>)| Some(format!("&{name}={}", encode(value?)));
        let options: String = options.into_iter().filter_map(pair).collect();
        format!("/v1/ingest/{}?create={}{options}", encode(&self.table), self.create)
    }

    fn unreadable(&self, error: &io::Error) -> Failure {
        Exit::InvalidInput.because(format!("cannot read {}: {error}", self.file.display()))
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
    lines.extend(list(&result["detected"]["notes"]).map(|note| format!("note: {}", text(note))));
    if result["created"] == true {
        let columns = list(&result["columns"]).map(|it| [text(&it["name"]), text(&it["type"])]);
        lines.push(format!("\n{}", table(["COLUMN", "TYPE"], columns)));
    }
    lines.join("\n")
}
