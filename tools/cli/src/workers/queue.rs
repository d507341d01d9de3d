//! `nilas queue`. Messages pass through as JSON text, so their numbers stay exact.
//! A received batch is acknowledged only after it has been printed.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::time::Duration;

use bytes::Bytes;
use clap::{Args, Subcommand};
use hyper::Request;
use nilas_base::counted;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use serde_json::{Value, json};

use super::api::{Api, ConnectionArguments, cell, items, raw_json, report};
use crate::admin::parse_duration;
use crate::cli::examples;
use crate::exit::{Exit, Failure, Report};
use crate::output::{self, table};
use crate::sql::encode;

/// The input becomes one request, so that all of it is appended or nothing.
const INPUT_BYTES_MAX: u64 = 8 << 20;

#[derive(Subcommand)]
pub(crate) enum QueueCommand {
    /// List the queues and their consumer groups
    #[command(after_help = examples(&["queue list"]))]
    List(ConnectionArguments),
    /// Append messages, all or none
    #[command(after_help = examples(&["queue send signups < signups.jsonl"]))]
    Send(SendArguments),
    /// Print a group's next batch, one message on each line, and acknowledge it
    #[command(after_help = examples(&["queue receive signups --group audit"]))]
    Receive(ReceiveArguments),
    /// Move a group to the start or the end of a queue
    #[command(after_help = examples(&["queue seek signups --group audit --to earliest"]))]
    Seek(SeekArguments),
    /// Delete a queue that no deployment names, and its consumer groups
    #[command(after_help = examples(&["queue delete signups"]))]
    Delete(DeleteArguments),
}

#[derive(Args)]
pub(crate) struct DeleteArguments {
    /// The queue
    name: String,
    /// Delete it even if it has messages
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    connection: ConnectionArguments,
}

#[derive(Args)]
pub(crate) struct SendArguments {
    /// The queue
    name: String,
    /// JSON values [default: those in standard input]
    messages: Vec<String>,
    /// A repeat with this key appends nothing
    #[arg(long, value_name = "KEY")]
    idempotency_key: Option<String>,
    #[command(flatten)]
    connection: ConnectionArguments,
}

#[derive(Args)]
pub(crate) struct ReceiveArguments {
    /// The queue
    name: String,
    /// The consumer group
    #[arg(long)]
    group: String,
    /// The most messages in the batch
    #[arg(long, default_value_t = 100)]
    limit: u32,
    /// How long to wait for a message, up to 60s
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    wait: Option<Duration>,
    #[command(flatten)]
    connection: ConnectionArguments,
}

#[derive(Args)]
pub(crate) struct SeekArguments {
    /// The queue
    name: String,
    /// The consumer group
    #[arg(long)]
    group: String,
    /// Where the group continues
    #[arg(long, value_parser = ["earliest", "latest"])]
    to: String,
    #[command(flatten)]
    connection: ConnectionArguments,
}

#[derive(Deserialize)]
struct Batch {
    receipt: Option<String>,
    messages: Vec<Message>,
}

#[derive(Deserialize, Serialize)]
struct Message {
    offset: u64,
    sent_at: String,
    body: Box<RawValue>,
}

impl QueueCommand {
    pub(super) async fn run(self, json: bool) -> Result<Report, Failure> {
        match self {
            Self::List(connection) => list(&connection.connect()?, json).await,
            Self::Send(it) => it.run(json).await,
            Self::Receive(it) => it.run(json).await,
            Self::Delete(DeleteArguments { name, force, connection }) => {
                let request =
                    Request::delete(format!("/v1/queues/{}?force={force}", encode(&name)));
                let deleted: Value = connection.connect()?.send(request, Bytes::new()).await?;
                let messages = counted(deleted["messages"].as_u64().unwrap_or_default(), "message");
                Ok(report(&deleted, json, format!("Deleted the queue {name} with {messages}.")))
            }
            Self::Seek(SeekArguments { name, group, to, connection }) => {
                let body = json!({"group": group, "to": to});
                let moved = connection.connect()?.post(&path(&name, "seek"), &body).await?;
                let text =
                    format!("The group continues after offset {}.", cell(&moved["position"]));
                Ok(report(&moved, json, text))
            }
        }
    }
}

fn path(queue: &str, action: &str) -> String {
    format!("/v1/queues/{}/{action}", encode(queue))
}

async fn list(api: &Api, json: bool) -> Result<Report, Failure> {
    let listing = api.get("/v1/queues").await?;
    let mut rows = Vec::new();
    for queue in items(&listing["queues"]) {
        let groups = match items(&queue["groups"]) {
            [] => &[Value::Null],
            groups => groups,
        };
        for group in groups {
            let row = [
                &queue["name"],
                &queue["last_offset"],
                &group["name"],
                &group["position"],
                &group["waiting"],
            ];
            rows.push(row.map(cell));
        }
    }
    Ok(report(
        &listing,
        json,
        table(["QUEUE", "LAST OFFSET", "GROUP", "POSITION", "WAITING"], rows),
    ))
}

impl SendArguments {
    async fn run(self, json: bool) -> Result<Report, Failure> {
        let messages = if self.messages.is_empty() {
            read_messages().map_err(|cause| {
                Exit::InvalidInput.because(format!("cannot read JSON from standard input: {cause}"))
            })?
        } else {
            self.messages.iter().map(|it| raw_json("a message", it)).collect::<Result<_, _>>()?
        };
        let mut request = Request::post(path(&self.name, "messages"));
        if let Some(key) = self.idempotency_key {
            request = request.header("idempotency-key", key);
        }
        let body = BTreeMap::from([("messages", messages)]);
        let sent: Value = self.connection.connect()?.send_json(request, &body).await?;
        let verb = if sent["replayed"] == true { "Already sent" } else { "Sent" };
        let text = format!(
            "{verb} as offsets {} to {}.",
            cell(&sent["first_offset"]),
            cell(&sent["last_offset"])
        );
        Ok(report(&sent, json, text))
    }
}

fn read_messages() -> io::Result<Vec<Box<RawValue>>> {
    let mut bytes = Vec::new();
    io::stdin().take(INPUT_BYTES_MAX + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > INPUT_BYTES_MAX {
        let message = format!("it has more than {} MiB; send it in parts", INPUT_BYTES_MAX >> 20);
        return Err(io::Error::other(message));
    }
    let text = nilas_base::decode_text(&bytes)?;
    Ok(serde_json::Deserializer::from_str(&text).into_iter().collect::<Result<_, _>>()?)
}

impl ReceiveArguments {
    async fn run(self, json: bool) -> Result<Report, Failure> {
        let api = self.connection.connect()?;
        let wait_seconds = self.wait.unwrap_or_default().as_secs();
        let wanted =
            json!({"group": self.group, "limit": self.limit, "wait_seconds": wait_seconds});
        let batch: Batch =
            api.send_json(Request::post(path(&self.name, "receive")), &wanted).await?;
        for message in &batch.messages {
            let text = if json {
                serde_json::to_string(message)
            } else {
                serde_json::to_string(&message.body)
            };
            // In JSON, a line break can only be white space.
            output::write_line(&text.expect("it is JSON already").replace(['\r', '\n'], ""))?;
        }
        // A batch that could not be printed is delivered again.
        if let Some(receipt) = batch.receipt {
            api.post(&path(&self.name, "ack"), &json!({"group": self.group, "receipt": receipt}))
                .await?;
        }
        Ok(String::new().into())
    }
}
