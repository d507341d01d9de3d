//! `nilas catalog journal`: what was expired, deleted, dropped and purged. The catalog selects the entries.

use clap::Args;
use jiff::Timestamp;
use nilas_iceberg::catalog::Question;
use serde_json::{Value, json};

use super::dropped::{name, parse, parse_time_ms, text};
use super::{ConnectionArguments, failure};
use crate::exit::{Failure, Report};
use crate::output::{self, json_text, size_text};
use crate::share::encode;

#[derive(Args)]
pub(crate) struct JournalArguments {
    /// Only entries since then: an age such as 2h, or a time such as 2027-01-04T09:00:00Z
    #[arg(long, value_name = "TIME", value_parser = parse_time_ms)]
    since: Option<u64>,
    /// Only the table or view that had this name, as NAMESPACE.NAME
    #[arg(long)]
    table: Option<String>,
    /// Only the files and snapshots whose location or ID contains this
    #[arg(long, value_name = "TEXT")]
    find: Option<String>,
    /// How many entries to show
    #[arg(long, value_name = "COUNT", default_value_t = 1000, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    limit: u32,
    #[command(flatten)]
    connection: ConnectionArguments,
}

impl JournalArguments {
    pub(crate) async fn run(self, json: bool) -> Result<Report, Failure> {
        let (session, limit) = (self.connection.patient_session()?, self.limit as usize);
        // One more than the limit shows that there are more.
        let mut selection = format!("page-size={}&since-ms={}", limit + 1, self.since.unwrap_or(0));
        let has_table = self.table.is_some();
        for (name, value) in [("table", self.table), ("find", self.find)] {
            selection.extend(value.map(|it| format!("&{name}={}", encode(&it))));
        }
        let (mut entries, mut next) = (Vec::new(), Some(selection.clone()));
        while let Some(query) = next.filter(|_| entries.len() <= limit) {
            let path = "/v1/nilas/journal".to_owned();
            let request = Question { path, query, known_etag: None, lends_credentials: false };
            let page = parse(session.get(&request).await);
            let mut page = page.map_err(|it| failure(&session, "read the journal", &it))?;
            entries.extend(page["entries"].as_array_mut().into_iter().flat_map(std::mem::take));
            let token = page["next-page-token"].as_str();
            next = token.map(|it| format!("{selection}&page-token={}", encode(it)));
        }
        if entries.len() > limit {
            entries.truncate(limit);
            output::warn("nilas: there are earlier entries; raise --limit, or select fewer");
        }
        if entries.is_empty() && has_table {
            output::warn(
                "nilas: no entry matches; --table takes NAMESPACE.NAME, without the catalog and \
                 without quotes",
            );
        }
        if json {
            return Ok(json_text(&json!({"entries": entries})).into());
        }
        let heads = ["TIME", "ACTION", "TABLE", "KEY", "REASON", "SIZE", "OBJECT"];
        Ok(output::table(heads, entries.iter().map(row)).into())
    }
}

fn row(entry: &Value) -> [String; 7] {
    let time = Timestamp::from_second(entry["time-ms"].as_i64().unwrap_or(0) / 1000);
    [
        time.unwrap_or_default().to_string(),
        text(&entry["action"]),
        name(entry),
        text(&entry["key"]),
        text(&entry["reason"]),
        entry["bytes"].as_u64().map_or("-".to_owned(), size_text),
        text(&entry["object"]),
    ]
}
