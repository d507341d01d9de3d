//! `nilas write-back`: its commands and their arguments. Each asks one node, which acts for the whole cluster.
//! `status` and `backlog` print the node's report, `wait` has the commands that poll it, and `loss` those that give up data.

pub(crate) mod backlog;
pub(crate) mod loss;
pub(crate) mod status;
#[cfg(test)]
pub(crate) mod tests;
mod wait;

use std::fmt;

use clap::{Args, Subcommand};
use nilas_ec::Geometry;
use serde_json::{Value, json};

use crate::admin::NodeArguments;
use crate::cli::examples;
use crate::exit::{Failure, Report};
use crate::object::Location;
use crate::output::{escape, json_text};
use crate::purge::location;
use loss::Consent;

/// The status page. The commands' routes are below it.
pub(crate) const PATH: &str = "/admin/write-back";

#[derive(Subcommand)]
pub(crate) enum WriteBackCommand {
    /// Acknowledge writes under a prefix before they reach the origin
    ///
    /// Tests the origin, adds the policy and waits until it is active. From then on,
    /// keys under the prefix must be written only through Nilas.
    #[command(verbatim_doc_comment, after_help = examples(&["write-back enable lake/warehouse/", "write-back enable lake --tolerate 1 --geometry 4,2,5"]))]
    Enable(EnableArguments),
    /// Show the policies, the backlog, the stores and any problems
    #[command(after_help = examples(&["write-back status", "write-back status --admin https://node-1:9001 --json"]))]
    Status(NodeArguments),
    /// Wait until the origin has all earlier writes; write-back stays on
    #[command(after_help = examples(&["write-back flush", "write-back flush lake/warehouse/sales/"]))]
    Flush(ScopeArguments),
    /// Switch write-back off, and wait until the origin has everything
    ///
    /// New writes are relayed. The nodes remove the policy when nothing under it is dirty
    /// or unresolved, even if this command is interrupted.
    #[command(verbatim_doc_comment, after_help = examples(&["write-back drain", "write-back drain lake/warehouse/"]))]
    Drain(ScopeArguments),
    /// Drop an acknowledged write that the origin keeps rejecting
    #[command(after_help = examples(&["write-back discard lake/warehouse/a.parquet"]))]
    Discard(DiscardArguments),
    /// Recover unavailable partitions and logs from what remains, losing writes
    ///
    /// Use it only if the missing stores are gone for good. If they come back instead,
    /// the partitions recover by themselves and nothing is lost.
    #[command(verbatim_doc_comment, after_help = examples(&["write-back accept-loss", "write-back accept-loss 17 --yes"]))]
    AcceptLoss(AcceptLossArguments),
}

#[derive(Args)]
pub(crate) struct EnableArguments {
    /// A bucket, or a prefix in it; may be an s3:// URL
    #[arg(value_name = "BUCKET/PREFIX", value_parser = parse_prefix)]
    scope: Scope,
    /// How many nodes may be lost without losing a write [default: 1]
    #[arg(long, value_name = "NODES")]
    tolerate: Option<u8>,
    /// Data fragments, parity fragments, and how many must be synced [default: by cluster size]
    #[arg(long, value_name = "K,M,W")]
    geometry: Option<Geometry>,
    #[command(flatten)]
    node: NodeArguments,
}

#[derive(Args)]
pub(crate) struct ScopeArguments {
    /// A bucket, or a prefix in it [default: all policies]
    #[arg(value_name = "BUCKET/PREFIX", value_parser = parse_prefix)]
    scope: Option<Scope>,
    #[command(flatten)]
    node: NodeArguments,
}

#[derive(Args)]
pub(crate) struct DiscardArguments {
    /// A key that `nilas write-back status` lists as stuck
    #[arg(value_name = "BUCKET/KEY", value_parser = parse_key)]
    object: Scope,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    node: NodeArguments,
}

#[derive(Args)]
pub(crate) struct AcceptLossArguments {
    /// The number of a partition or log [default: all that are unavailable]
    partition: Option<u64>,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    node: NodeArguments,
}

/// A bucket with a prefix or a key.
#[derive(Clone, Debug)]
struct Scope {
    bucket: String,
    path: String,
}

impl Scope {
    /// The request body that names this prefix, or all policies.
    fn body(scope: Option<&Scope>) -> Value {
        scope.map_or(json!({}), |it| json!({"bucket": it.bucket, "prefix": it.path}))
    }

    /// Whether this is exactly the prefix of a policy in the status.
    fn names(&self, policy: &Value) -> bool {
        policy["bucket"] == self.bucket && policy["prefix"] == self.path
    }
}

impl fmt::Display for Scope {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}/{}", escape(&self.bucket), escape(&self.path))
    }
}

fn parse_prefix(text: &str) -> Result<Scope, String> {
    let Location { bucket, key } = location(text)?;
    if key.contains('*') {
        return Err("a prefix takes no *; write BUCKET/PREFIX, such as lake/warehouse/".to_owned());
    }
    Ok(Scope { bucket, path: key })
}

fn parse_key(text: &str) -> Result<Scope, String> {
    let Location { bucket, key } = location(text)?;
    if key.is_empty() {
        return Err("the key is missing; write BUCKET/KEY or s3://BUCKET/KEY".to_owned());
    }
    Ok(Scope { bucket, path: key })
}

impl WriteBackCommand {
    pub(crate) async fn run(self, json: bool) -> Result<Report, Failure> {
        let (document, text) = match self {
            WriteBackCommand::Enable(EnableArguments { scope, tolerate, geometry, node }) => {
                let mut body = Scope::body(Some(&scope));
                if let Some(tolerate) = tolerate {
                    body["tolerate"] = json!(tolerate);
                }
                if let Some(geometry) = geometry {
                    body["geometry"] = json!(geometry.to_string());
                }
                wait::enable(&node.port()?, &scope, &body).await?
            }
            WriteBackCommand::Status(node) => {
                let page = node.port()?.page(PATH).await?;
                let text = status::status_text(&page);
                (page, text)
            }
            WriteBackCommand::Flush(ScopeArguments { scope, node }) => {
                wait::flush(&node.port()?, scope.as_ref()).await?
            }
            WriteBackCommand::Drain(ScopeArguments { scope, node }) => {
                wait::drain(&node.port()?, scope.as_ref()).await?
            }
            WriteBackCommand::Discard(DiscardArguments { object, yes, node }) => {
                loss::discard(&node.port()?, &object, Consent::new(yes)?).await?
            }
            WriteBackCommand::AcceptLoss(AcceptLossArguments { partition, yes, node }) => {
                loss::accept(&node.port()?, partition, Consent::new(yes)?).await?
            }
        };
        Ok(Report::from(if json { json_text(&document) } else { text }))
    }
}
