//! `nilas catalog dropped`, `undrop` and `purge`: the tables that were dropped, and how to get them or their space back.
//! They take IDs and no names, because a purge cannot be undone and several tables can have had the same name.

use std::collections::BTreeMap;
use std::time::Duration;

use clap::Args;
use futures_util::{StreamExt, stream};
use jiff::Timestamp;
use nilas_base::{Clock, counted};
use nilas_catalog_client::{CatalogSession, Trouble};
use nilas_config::parse_period;
use nilas_iceberg::catalog::{Answer, CatalogError, Question};
use serde_json::{Value, json};

use super::{ConnectionArguments, failure};
use crate::exit::{Exit, Failure, Report};
use crate::output::{self, escape, json_text, size_text};

/// The platform lists or deletes whole folders.
const RESPONSE_TIME_MAX: Duration = Duration::from_secs(3600);
const DAY_MS: f64 = 86_400_000.0;
const REQUESTS_IN_FLIGHT_MAX: usize = 8;

#[derive(Args)]
pub(crate) struct UndropArguments {
    /// Dropped tables and views, as `nilas catalog dropped` lists them
    #[arg(value_name = "ID", required_unless_present = "since")]
    ids: Vec<String>,
    /// All that were dropped since then: an age such as 2h, or a time such as 2027-01-04T09:00:00Z
    #[arg(long, value_name = "TIME", conflicts_with = "ids", value_parser = parse_time_ms)]
    since: Option<u64>,
    #[command(flatten)]
    connection: ConnectionArguments,
}

#[derive(Args)]
pub(crate) struct PurgeArguments {
    /// The dropped table, as `nilas catalog dropped` lists it
    #[arg(required_unless_present = "older_than")]
    id: Option<String>,
    /// All tables and views that were dropped before then: an age such as 7d, or a time
    #[arg(long, value_name = "TIME", conflicts_with = "id", value_parser = parse_time_ms)]
    older_than: Option<u64>,
    #[command(flatten)]
    connection: ConnectionArguments,
}

/// What became of the requests for several dropped tables.
#[derive(Default)]
struct Outcomes {
    done: Vec<Value>,
    deleted_files: u64,
    /// By ID, with the cause.
    left: BTreeMap<String, String>,
}

impl UndropArguments {
    pub(crate) async fn run(self, json: bool) -> Result<Report, Failure> {
        let session = self.connection.patient_session()?;
        let mut tables = list(&session).await?;
        if let Some(id) = self.ids.iter().find(|id| tables.iter().all(|it| it["id"] != **id)) {
            return Err(Exit::NotFound.because(format!(
                "no dropped table has the ID {id}; `nilas catalog dropped` lists them"
            )));
        }
        tables.retain(|it| match self.since {
            Some(since_ms) => dropped_at_ms(it) >= since_ms,
            None => self.ids.iter().any(|id| it["id"] == *id),
        });
        let mut outcomes = Outcomes::default();
        let mut last: BTreeMap<String, Value> = BTreeMap::new();
        for table in tables {
            let name = json!([table["namespace"], table["name"]]).to_string();
            if let Some(earlier) = last.insert(name, table) {
                outcomes.leave(&earlier, "a later one had its name");
            }
        }
        outcomes.send(&session, "/restore", last.into_values().collect()).await?;
        let lines = outcomes.done.iter().map(|it| format!("Brought back {}.", name(it)));
        let text = match Vec::from_iter(lines).join("\n") {
            text if text.is_empty() => "Nothing was brought back.".to_owned(),
            text => text,
        };
        let summary = json!({"restored": outcomes.done, "left": outcomes.left});
        Ok(outcomes.report(if json { json_text(&summary) } else { text }))
    }
}

impl PurgeArguments {
    pub(crate) async fn run(self, json: bool) -> Result<Report, Failure> {
        let session = self.connection.patient_session()?;
        if let Some(before_ms) = self.older_than {
            return purge_all(&session, before_ms, json).await;
        }
        let body = json!({"id": self.id}).to_string();
        let outcome = parse(session.post(&request("/purge", ""), body.into()).await);
        let outcome = outcome.map_err(|it| failure(&session, "purge the table", &it))?;
        if json {
            return Ok(json_text(&outcome).into());
        }
        Ok(format!("Purged the table. Files deleted: {}.", outcome["deleted-files"]).into())
    }
}

/// It lists again after each round: a listing is bounded, and a table that imported files holds up their owner's purge.
async fn purge_all(
    session: &CatalogSession,
    before_ms: u64,
    json: bool,
) -> Result<Report, Failure> {
    let mut outcomes = Outcomes::default();
    loop {
        let (mut tables, done_before) = (list(session).await?, outcomes.done.len());
        let is_done = |table: &Value| outcomes.done.iter().any(|it| it["id"] == table["id"]);
        tables.retain(|it| dropped_at_ms(it) < before_ms && !is_done(it));
        outcomes.left.clear();
        outcomes.send(session, "/purge", tables).await?;
        if outcomes.done.len() == done_before {
            break;
        }
    }
    let Outcomes { done, deleted_files, left } = &outcomes;
    Ok(outcomes.report(if json {
        json_text(&json!({"purged": done, "deleted-files": deleted_files, "left": left}))
    } else {
        format!("Purged {}. Files deleted: {deleted_files}.", counted(done.len() as u64, "table"))
    }))
}

impl Outcomes {
    /// A table that the catalog refuses does not hold up the others.
    async fn send(
        &mut self,
        session: &CatalogSession,
        action: &str,
        tables: Vec<Value>,
    ) -> Result<(), Failure> {
        let post = async |table: Value| {
            let body = json!({"id": table["id"], "cautious": true}).to_string();
            (parse(session.post(&request(action, ""), body.into()).await), table)
        };
        let mut responses = stream::iter(tables).map(&post).buffered(REQUESTS_IN_FLIGHT_MAX);
        while let Some((response, table)) = responses.next().await {
            match response {
                Ok(response) => {
                    self.deleted_files += response["deleted-files"].as_u64().unwrap_or(0);
                    self.done.push(table);
                }
                Err(Trouble::Answered(error)) => self.leave(&table, &error.to_string()),
                Err(trouble) => {
                    return Err(failure(
                        session,
                        &format!("finish with {}", name(&table)),
                        &trouble,
                    ));
                }
            }
        }
        Ok(())
    }

    fn leave(&mut self, table: &Value, cause: &str) {
        let message = format!("{} stays dropped: {}", name(table), escape(cause));
        self.left.insert(text(&table["id"]), message);
    }

    fn report(&self, text: String) -> Report {
        self.left.iter().for_each(|(id, message)| output::warn(&format!("nilas: {id}: {message}")));
        Report { text, exit: Exit::failed_if(!self.left.is_empty()) }
    }
}

impl ConnectionArguments {
    pub(crate) async fn list_dropped(self, json: bool) -> Result<Report, Failure> {
        let session = self.patient_session()?;
        let listing = parse(session.get(&request("", "archived=true")).await);
        let listing = listing.map_err(|it| failure(&session, "list the dropped tables", &it))?;
        if json {
            return Ok(json_text(&listing).into());
        }
        let tables = listing["dropped"].as_array().map_or(&[][..], Vec::as_slice);
        for error in tables.iter().filter_map(|table| table["error"].as_str()) {
            output::warn(&format!("nilas: {}", escape(error)));
        }
        let heads = ["ID", "TABLE", "DAYS AGO", "STATUS", "FILES", "SIZE", "LOCATION", "KEY"];
        Ok(output::table(heads, tables.iter().map(row)).into())
    }

    pub(super) fn patient_session(self) -> Result<CatalogSession, Failure> {
        let mut settings = self.settings(None)?;
        settings.request_timeout = RESPONSE_TIME_MAX;
        CatalogSession::new(&settings, Clock::system()).map_err(|it| Exit::InvalidInput.because(it))
    }
}

/// Oldest first, without sizes.
async fn list(session: &CatalogSession) -> Result<Vec<Value>, Failure> {
    let listing = parse(session.get(&request("", "archived=true&sizes=false")).await);
    let mut listing = listing.map_err(|it| failure(session, "list the dropped tables", &it))?;
    Ok(listing["dropped"].as_array_mut().map(std::mem::take).unwrap_or_default())
}

fn row(table: &Value) -> [String; 8] {
    let age_ms = Clock::system().wall().0.saturating_sub(dropped_at_ms(table));
    [
        text(&table["id"]),
        name(table) + if table["type"] == "view" { " (view)" } else { "" },
        format!("{:.1}", age_ms as f64 / DAY_MS),
        text(&table["status"]),
        table["files"].as_u64().map_or("-".to_owned(), |it| it.to_string()),
        table["bytes"].as_u64().map_or("-".to_owned(), size_text),
        text(&table["location"]),
        text(&table["dropped-by"]),
    ]
}

fn dropped_at_ms(table: &Value) -> u64 {
    table["dropped-at-ms"].as_u64().unwrap_or(0)
}

pub(super) fn text(value: &Value) -> String {
    escape(value.as_str().unwrap_or("-"))
}

pub(super) fn name(table: &Value) -> String {
    let levels = table["namespace"].as_array().into_iter().flatten().chain([&table["name"]]);
    Vec::from_iter(levels.map(text)).join(".")
}

/// An age or a time, as milliseconds since 1970.
pub(super) fn parse_time_ms(text: &str) -> Result<u64, &'static str> {
    if let Ok(age) = parse_period(text) {
        return Ok(Clock::system().wall().0.saturating_sub(age.as_millis() as u64));
    }
    let time = text.parse::<Timestamp>().map(|it| it.as_millisecond().max(0).cast_unsigned());
    time.map_err(
        |_| "expected an age such as 30m, 2h or 90d, or a time such as 2027-01-04T09:00:00Z",
    )
}

fn request(action: &str, query: &str) -> Question {
    let (path, query) = (format!("/v1/nilas/dropped{action}"), query.to_owned());
    Question { path, query, known_etag: None, lends_credentials: false }
}

/// A response without content is null.
pub(super) fn parse(sent: Result<Answer, Trouble>) -> Result<Value, Trouble> {
    let response = sent?;
    if response.status == 204 {
        return Ok(Value::Null);
    }
    if let Some(error) = response.error() {
        return Err(error.into());
    }
    let body = serde_json::from_slice(&response.body);
    body.map_err(|error| CatalogError::Unusable { cause: error.to_string() }.into())
}
