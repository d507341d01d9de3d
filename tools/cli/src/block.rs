//! `nilas block`: manages block devices through the admin port of any node. Only `export` needs no node; it reads
//! the bucket.

mod export;

use clap::{Args, Subcommand};
use nilas_base::counted;
use nilas_block::{Writers, split_export};
use nilas_config::parse_size;
use nilas_ec::Durability;
use nilas_origin::rules;
use serde_json::{Value, json};

use crate::admin::{NodeArguments, list, number, text};
use crate::cli::examples;
use crate::exit::{Failure, Report};
use crate::output::{Style, escape, json_text, size_text, table};
use crate::write_back::loss::Consent;
use export::ExportArguments;

/// The list of devices. The commands' routes are below it.
const PATH: &str = "/admin/block";

#[derive(Subcommand)]
pub(crate) enum BlockCommand {
    /// Create an empty device; it takes space only as it is written
    #[command(after_help = examples(&["block create disk --size 10GiB", "block create db --size 1TiB --durability quorum"]))]
    Create {
        #[command(flatten)]
        device: SizeArguments,
        #[command(flatten)]
        options: CreationArguments,
    },
    /// Create a writable device from a snapshot, without copying its data
    #[command(after_help = examples(&["block clone disk@monday copy"]))]
    Clone {
        /// The snapshot, which cannot be deleted before the clone is
        #[arg(value_name = "DEVICE@SNAPSHOT", value_parser = parse_snapshot)]
        source: String,
        /// The name of the new device
        #[arg(value_name = "CLONE")]
        device: String,
        #[command(flatten)]
        options: CreationArguments,
        #[command(flatten)]
        node: NodeArguments,
    },
    /// Change a device's durability, or how many clients may have it open
    #[command(after_help = examples(&["block set disk --durability quorum", "block set disk --writers many"]))]
    Set {
        /// A device, which must have no clients for --writers
        device: String,
        /// local (one disk) or quorum (several nodes)
        #[arg(long, value_name = "KIND", required_unless_present = "writers")]
        durability: Option<Durability>,
        /// one, or many if the clients coordinate their writes
        #[arg(long, value_name = "one|many")]
        writers: Option<Writers>,
        #[command(flatten)]
        node: NodeArguments,
    },
    /// Take a device from another write-back layout, losing what that has not uploaded
    #[command(after_help = examples(&["block adopt disk"]))]
    Adopt {
        /// A device whose former nodes are stopped or gone
        device: String,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
        #[command(flatten)]
        node: NodeArguments,
    },
    /// List the devices and their snapshots
    #[command(after_help = examples(&["block list", "block list --json"]))]
    List(NodeArguments),
    /// Enlarge a device; clients see the new size when they reconnect
    #[command(after_help = examples(&["block grow disk --size 20GiB"]))]
    Grow(SizeArguments),
    /// Delete a snapshot, or a device with all its snapshots
    #[command(after_help = examples(&["block delete disk@monday", "block delete disk --yes"]))]
    Delete {
        /// A snapshot, or a device without clients
        #[arg(value_name = "DEVICE[@SNAPSHOT]", value_parser = parse_export)]
        name: String,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
        #[command(flatten)]
        node: NodeArguments,
    },
    /// Save a device's content as a read-only export
    #[command(after_help = examples(&["block snapshot disk@monday"]))]
    Snapshot {
        /// The device, and the name of the new snapshot
        #[arg(value_name = "DEVICE@SNAPSHOT", value_parser = parse_snapshot)]
        name: String,
        #[command(flatten)]
        node: NodeArguments,
    },
    /// Return a device to a snapshot, losing all later writes
    #[command(after_help = examples(&["block rollback disk@monday"]))]
    Rollback {
        /// A device without clients, and one of its snapshots
        #[arg(value_name = "DEVICE@SNAPSHOT", value_parser = parse_snapshot)]
        name: String,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
        #[command(flatten)]
        node: NodeArguments,
    },
    /// Write a raw, sparse image straight from the bucket; needs no node
    ///
    /// Give it the origin's endpoint and credentials. The image of a device lacks the
    /// writes that its node has not uploaded yet; that of a snapshot is complete.
    #[command(verbatim_doc_comment, after_help = examples(&["block export s3://lake/devices disk@monday disk.raw --endpoint https://s3.us-east-1.amazonaws.com"]))]
    Export(ExportArguments),
}

#[derive(Args)]
pub(crate) struct SizeArguments {
    /// The device's name, which is also its NBD export name
    device: String,
    /// Its size, a multiple of 512 bytes
    #[arg(long, value_parser = |text: &str| parse_size(text).ok_or("expected a number and a unit, such as 512MiB or 10GiB"))]
    size: u64,
    #[command(flatten)]
    node: NodeArguments,
}

#[derive(Args)]
pub(crate) struct CreationArguments {
    /// Where a write is until it is uploaded: local (one disk) or quorum (several nodes) [default: as the cluster tolerates]
    #[arg(long, value_name = "KIND")]
    durability: Option<Durability>,
    /// How many clients may have it open [default: one]
    #[arg(long, value_name = "one|many")]
    writers: Option<Writers>,
}

impl CreationArguments {
    /// Adds those that were given to a request.
    fn add_to(self, mut body: Value) -> Value {
        if let Some(durability) = self.durability {
            body["durability"] = json!(durability);
        }
        if let Some(writers) = self.writers {
            body["writers"] = json!(writers);
        }
        body
    }
}

fn set_text(device: &str, durability: Option<Durability>, writers: Option<Writers>) -> String {
    let writers = writers.map(|it| format!("Set the writers of {device} to {it}."));
    let durability = durability.map(|it| format!("Set the durability of {device} to {it}."));
    writers.into_iter().chain(durability).collect::<Vec<_>>().join(" ")
}

fn parse_snapshot(text: &str) -> Result<String, &'static str> {
    let is_snapshot = split_export(text).1.is_some_and(|name| !name.is_empty());
    is_snapshot.then(|| text.to_owned()).ok_or("expected DEVICE@SNAPSHOT, such as disk@monday")
}

fn parse_export(text: &str) -> Result<String, &'static str> {
    if text.contains('@') { parse_snapshot(text) } else { Ok(text.to_owned()) }
}

impl BlockCommand {
    pub(crate) async fn run(self, json: bool) -> Result<Report, Failure> {
        let (command, node, mut body, done) = match self {
            BlockCommand::Export(arguments) => return arguments.run(json).await,
            BlockCommand::List(node) => {
                let page = node.port()?.page(PATH).await?;
                return Ok(if json { json_text(&page) } else { list_text(&page) }.into());
            }
            BlockCommand::Create { device: SizeArguments { device, size, node }, options } => {
                let body = options.add_to(json!({"device": device, "size_bytes": size}));
                ("create", node, body, format!("Created {device} with {}.", size_text(size)))
            }
            BlockCommand::Clone { source, device, options, node } => {
                let body = options.add_to(json!({"device": device, "source": source}));
                ("clone", node, body, format!("Created {device} as a clone of {source}."))
            }
            BlockCommand::Set { device, durability, writers, node } => {
                let body =
                    CreationArguments { durability, writers }.add_to(json!({"device": device}));
                ("set", node, body, set_text(&device, durability, writers))
            }
            BlockCommand::Adopt { device, yes, node } => {
                Consent::new(yes)?.obtain(&format!(
                    "All writes to {} that its former nodes have not uploaded will be lost. Stop \
                     those nodes first.",
                    escape(&device)
                ))?;
                ("adopt", node, json!({"device": device}), format!("Adopted {device}."))
            }
            BlockCommand::Grow(SizeArguments { device, size, node }) => {
                let done = format!("{device} has {} for new connections.", size_text(size));
                ("grow", node, json!({"device": device, "size_bytes": size}), done)
            }
            BlockCommand::Delete { name, yes, node } => {
                let also = if name.contains('@') { "" } else { " and all its snapshots" };
                Consent::new(yes)?.obtain(&format!("{}{also} will be deleted.", escape(&name)))?;
                ("delete", node, naming(&name), format!("Deleted {name}."))
            }
            BlockCommand::Snapshot { name, node } => {
                ("snapshot", node, naming(&name), format!("Created the snapshot {name}."))
            }
            BlockCommand::Rollback { name, yes, node } => {
                let loss = format!("All writes since {} will be lost.", escape(&name));
                Consent::new(yes)?.obtain(&loss)?;
                ("rollback", node, naming(&name), format!("Rolled back to {name}."))
            }
        };
        send(&node, command, &body).await?;
        if matches!(command, "create" | "clone") && body["durability"].is_null() {
            body["durability"] = json!("default");
        }
        Ok(if json { json_text(&body) } else { escape(&done) }.into())
    }
}

/// Repeats a command that the origin has throttled or failed, unless the command discards data.
async fn send(node: &NodeArguments, command: &str, body: &Value) -> Result<Value, Failure> {
    let (port, path) = (node.port()?, format!("{PATH}/{command}"));
    let may_pass = |message: &str| {
        !matches!(command, "delete" | "rollback") && rules::quotes_passing_error(message)
    };
    for pause in rules::RETRY_PAUSES {
        match port.order(&path, body).await {
            Err(failure) if may_pass(&failure.message) => tokio::time::sleep(pause).await,
            result => return result,
        }
    }
    port.order(&path, body).await
}

/// The request body for `DEVICE` or `DEVICE@SNAPSHOT`.
fn naming(name: &str) -> Value {
    let (device, snapshot) = split_export(name);
    json!({"device": device, "snapshot": snapshot})
}

fn list_text(page: &Value) -> String {
    let damaged: String =
        list(&page["damaged"]).map(|it| format!("\nDamaged: {}", text(it))).collect();
    if list(&page["devices"]).next().is_none() && damaged.is_empty() {
        return "There are no devices; `nilas block create` makes one.".to_owned();
    }
    let size = |value: &Value| size_text(number(value));
    let mut rows = Vec::new();
    for device in list(&page["devices"]) {
        let name = text(&device["name"]);
        let [bytes, allocated, stored] =
            ["size_bytes", "allocated_bytes", "stored_bytes"].map(|field| size(&device[field]));
        let [writers, source, durability, owner] =
            ["writers", "source", "durability", "owner"].map(|field| text(&device[field]));
        rows.push([name.clone(), bytes, allocated, stored, writers, source, durability, owner]);
        for snapshot in list(&device["snapshots"]) {
            let mut row = ["-"; 8].map(str::to_owned);
            row[0] = format!("{name}@{}", text(&snapshot["name"]));
            row[1] = size(&snapshot["size_bytes"]);
            rows.push(row);
        }
    }
    table(["NAME", "SIZE", "ALLOCATED", "STORED", "WRITERS", "SOURCE", "DURABILITY", "OWNER"], rows)
        + &damaged
}

/// The line of `nilas status`, from the `block` field of each node's statistics. `None` if no node has `[block]`.
pub(crate) fn status_text<'a>(nodes: impl Iterator<Item = &'a Value>) -> Option<String> {
    let nodes: Vec<&Value> = nodes.filter(|node| node.is_object()).collect();
    nodes.first()?;
    let sum = |field: &str| nodes.iter().map(|node| number(&node[field])).sum::<u64>();
    let flush = match sum("flushes") {
        0 => "no flushes".to_owned(),
        count => format!("mean flush {:.2} ms", sum("flush_micros") as f64 / count as f64 / 1000.0),
    };
    Some(format!(
        "{}{}, {}; {} dirty, {} stored; {flush}",
        Style::Bold.paint("Block      "),
        counted(sum("open_devices"), "open device"),
        counted(sum("clients"), "connection"),
        size_text(sum("dirty_bytes")),
        size_text(sum("stored_bytes")),
    ))
}
