//! `nilas purge`: removes a bucket, a prefix, an object or a table from a node's cache.

use clap::Args;
use serde_json::json;

use crate::admin::{NodeArguments, Purge};
use crate::exit::{Failure, Report};
use crate::output::{escape, json_text};

#[derive(Args)]
pub(crate) struct PurgeArguments {
    /// The bucket; all of it unless --key or --prefix is given
    #[arg(long, required_unless_present = "table")]
    bucket: Option<String>,
    /// Only the object with this key
    #[arg(long, conflicts_with_all = ["prefix", "table"])]
    key: Option<String>,
    /// Only objects with this key prefix
    #[arg(long, conflicts_with = "table")]
    prefix: Option<String>,
    /// All files of a watched table, as catalog.namespace.table
    #[arg(long, conflicts_with = "bucket")]
    table: Option<String>,
    #[command(flatten)]
    node: NodeArguments,
}

impl PurgeArguments {
    pub(crate) async fn run(self, json: bool) -> Result<Report, Failure> {
        let PurgeArguments { bucket, key, prefix, table, node } = self;
        let document =
            json!({"purged": {"bucket": bucket, "key": key, "prefix": prefix, "table": table}});
        let bucket = bucket.unwrap_or_default();
        let text = match (&table, &key, &prefix) {
            (Some(table), ..) => format!("purged {table}"),
            (None, Some(key), _) => format!("purged {bucket}/{key}"),
            (None, None, Some(prefix)) => format!("purged {bucket}/{prefix}*"),
            (None, None, None) => format!("purged {bucket}"),
        };
        node.port()?
            .purge(&table.map_or(Purge::Objects { bucket, key, prefix }, Purge::Table))
            .await?;
        Ok(Report::from(if json { json_text(&document) } else { escape(&text) }))
    }
}
