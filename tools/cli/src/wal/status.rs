//! `nilas wal status`: each stream's positions from its node, and the ends, backups and gaps of its archive from a listing.
//! `nilas status` and `nilas doctor` describe streams with the same functions.

use std::collections::BTreeMap;

use clap::Args;
use nilas_wal::archive::{Gap, Location};
use serde_json::{Value, json};

use super::backup::{Catalog, Manifest};
use super::bucket::Archive;
use super::index::Index;
use super::{AdminArguments, PATH};
use crate::admin::{ask_all, list, number, text};
use crate::exit::{Exit, Failure, Report};
use crate::object::EndpointArguments;
use crate::output::{Style, escape, json_text, size_text};

#[derive(Args)]
pub(crate) struct StatusArguments {
    /// s3://BUCKET/PREFIX [default: the archives of all streams of the nodes]
    location: Option<Location>,
    /// Ask no node
    #[arg(long, requires = "location")]
    archive_only: bool,
    #[command(flatten)]
    endpoint: EndpointArguments,
    #[command(flatten)]
    nodes: AdminArguments,
}

impl StatusArguments {
    pub(super) async fn run(self, json: bool) -> Result<Report, Failure> {
        let ports =
            if self.archive_only { Vec::new() } else { self.nodes.ports(&self.endpoint)? };
        let pages = ask_all(&ports, |port| async move { port.page(PATH).await }).await;
        if let Some(Err(failure)) = pages.first().filter(|_| pages.iter().all(Result::is_err)) {
            return Err(failure.clone());
        }
        let streams = by_location(pages.iter().flatten().map(|page| &page["streams"]));
        let locations: Vec<Location> = match &self.location {
            Some(location) => vec![location.clone()],
            None => streams.keys().filter_map(|location| location.parse().ok()).collect(),
        };
        let mut archives = Vec::new();
        for location in locations {
            let name = location.to_string();
            let stream = streams.get(&name[..]).copied().unwrap_or(&Value::Null);
            let mut entry = match describe(Archive::new(&self.endpoint, location)?, stream).await {
                Ok(entry) => entry,
                Err(failure) => json!({"error": failure.message}),
            };
            entry["stream"] = stream.clone();
            entry["location"] = json!(name);
            archives.push(entry);
        }
        let has_problem = |it: &Value| {
            it["error"].is_string()
                || list(&it["gaps"]).count() > 0
                || problem(&it["stream"]).is_some()
        };
        let exit = if archives.iter().any(has_problem) { Exit::Aborted } else { Exit::Success };
        let text = match (json, archives.is_empty()) {
            (true, _) => json_text(&json!({"archives": archives})),
            (false, true) => "the nodes have no [[wal]] entry; name an archive".to_owned(),
            (false, false) => archives.iter().map(archive_text).collect::<Vec<_>>().join("\n\n"),
        };
        Ok(Report { text, exit })
    }
}

/// Each stream as its owner reports it, from the lists of several nodes.
fn by_location<'a>(nodes: impl Iterator<Item = &'a Value>) -> BTreeMap<&'a str, &'a Value> {
    let mut streams: Vec<&Value> = nodes.flat_map(list).collect();
    streams.sort_by_key(|stream| stream["state"] != "waiting");
    streams.into_iter().filter_map(|stream| Some((stream["location"].as_str()?, stream))).collect()
}

async fn describe(archive: Archive, stream: &Value) -> Result<Value, Failure> {
    let marker = archive.marker().await?;
    let mut index = Index::load(&archive, marker.segment_bytes).await?;
    let lost = index.add_stream(stream).map(|name| archive.gap_message(name));
    let (contents, catalog) = (&index.contents, Catalog::load(&archive).await?);
    let broken = catalog.backups.iter().find(|backup| !catalog.has_parts(backup));
    let error = lost
        .or_else(|| index.timelines().into_iter().find_map(|it| index.history(it).err()))
        .or_else(|| catalog.defects.first().cloned())
        .or_else(|| {
            broken.map(|it| format!("backup {} is not whole; see `nilas wal verify`", it.id))
        });
    let gap = |(first, last): &Gap| json!({"first": first.to_string(), "last": last.to_string()});
    Ok(json!({
        "system_identifier": marker.system_identifier,
        "oldest": index.files().find_map(|file| file.segment()).map(|it| it.to_string()),
        "newest": contents.newest().map(|it| it.to_string()),
        "gaps": contents.gaps().iter().map(gap).collect::<Value>(),
        "backups": catalog.backups.iter().map(Manifest::summary).collect::<Value>(),
        "error": error,
    }))
}

/// Why a stream does not receive or archive WAL. The archive's problem comes first, since it may cause the other.
pub(crate) fn problem(stream: &Value) -> Option<&str> {
    stream["upload_error"].as_str().or(stream["error"].as_str())
}

fn archive_text(archive: &Value) -> String {
    let (stream, mut lines) = (&archive["stream"], vec![("Archive", text(&archive["location"]))]);
    if archive["newest"].is_string() {
        let [oldest, newest] = ["oldest", "newest"].map(|field| text(&archive[field]));
        lines.push(("Segments", format!("{oldest} to {newest}")));
    }
    if stream.is_object() {
        lines.push(("Stream", stream_text(stream)));
    }
    if let Some(server) = stream["server"].as_str() {
        lines.push(("Server", format!("{} ({})", escape(server), text(&stream["server_role"]))));
    }
    lines
        .extend(stream["warning"].as_str().map(|it| ("Warning", Style::Yellow.paint(&escape(it)))));
    if number(&stream["timeline"]) > 0 {
        lines.push(("Timeline", number(&stream["timeline"]).to_string()));
        let fields = [("Received", "received"), ("Durable", "durable"), ("Archived", "archived")];
        lines.extend(fields.map(|(label, field)| (label, text(&stream[field]))));
    }
    for backup in list(&archive["backups"]) {
        let [id, time] = ["id", "consistent_at"].map(|field| text(&backup[field]));
        let (size, timeline) = (size_text(number(&backup["stored_bytes"])), &backup["timeline"]);
        lines.push(("Backup", format!("{id}: {size}, timeline {timeline}, recovers from {time}")));
    }
    let gap = |gap: &Value| format!("{} to {}", text(&gap["first"]), text(&gap["last"]));
    lines.extend(list(&archive["gaps"]).map(|it| ("Gap", Style::Red.paint(&gap(it)))));
    let errors = [&stream["upload_error"], &stream["error"], &archive["error"]];
    let mut errors: Vec<&str> = errors.into_iter().filter_map(Value::as_str).collect();
    errors.dedup();
    lines.extend(errors.into_iter().map(|error| ("Error", Style::Red.paint(&escape(error)))));
    let line = |(label, value): (&str, String)| Style::Bold.paint(&format!("{label:11}")) + &value;
    lines.into_iter().map(line).collect::<Vec<_>>().join("\n")
}

fn stream_text(stream: &Value) -> String {
    let [name, state] = ["name", "state"].map(|field| text(&stream[field]));
    let [lag, unarchived] =
        ["lag_bytes", "unarchived_bytes"].map(|field| size_text(number(&stream[field])));
    let source = if stream["server_role"] == "standby" { ", from a standby" } else { "" };
    match number(&stream["timeline"]) {
        0 => format!("{name}: {state}"),
        _ => format!("{name}: {state}, lag {lag}, {unarchived} not archived{source}"),
    }
}

/// The lines of `nilas status`, from each node's list of streams.
pub(crate) fn summary_text<'a>(nodes: impl Iterator<Item = &'a Value>) -> Option<String> {
    let line = |stream| Style::Bold.paint("WAL        ") + &stream_text(stream);
    let lines: Vec<String> = by_location(nodes).into_values().map(line).collect();
    (!lines.is_empty()).then(|| lines.join("\n"))
}
