//! `nilas cluster`: lists the members as one node sees them, finds the owner of a key, and drains a node.
//! Members choose their own names, so every name is escaped before it is printed.

use std::time::Duration;

use clap::{Args, Subcommand};
use nilas_base::{counted, human_duration};
use nilas_net::percent;
use serde_json::{Value, json};

use crate::admin::{NodeArguments, list, number, text};
use crate::cli::examples;
use crate::exit::{Exit, Failure, Report};
use crate::object::Location;
use crate::output::{Style, json_text, percent_text, size_text, table};
use crate::purge::location;

#[cfg(test)]
pub(crate) mod tests;

#[derive(Subcommand)]
pub(crate) enum ClusterCommand {
    /// List the members with their state, weight, share of keys and lag
    #[command(after_help = examples(&["cluster status", "cluster status --admin https://node-1:9001 --json"]))]
    Status(NodeArguments),
    /// Rank the members for a key; the first is its owner
    #[command(after_help = examples(&["cluster locate lake/events/a.parquet", "cluster locate s3://lake/events/a.parquet"]))]
    Locate(LocateArguments),
    /// Hand a node's keys to the other members, then stop it
    ///
    /// Drains the node that --admin names. It fails /readyz, serves its cache to the new
    /// owners for cluster.warm_window and then exits. With write-back, it also waits until
    /// nothing depends on its store. Only a restart undoes a drain.
    #[command(verbatim_doc_comment, after_help = examples(&["cluster drain --admin https://node-2:9001"]))]
    Drain(NodeArguments),
}

#[derive(Args)]
pub(crate) struct LocateArguments {
    /// BUCKET/KEY or s3://BUCKET/KEY; the object need not exist
    #[arg(value_name = "BUCKET/KEY")]
    object: String,
    #[command(flatten)]
    node: NodeArguments,
}

impl ClusterCommand {
    pub(crate) async fn run(self, json: bool) -> Result<Report, Failure> {
        let (page, render): (Value, fn(&Value) -> String) = match self {
            ClusterCommand::Status(node) => {
                (node.port()?.page("/admin/cluster").await?, status_text)
            }
            ClusterCommand::Locate(LocateArguments { object, node }) => {
                let path = locate_path(&object).map_err(|it| Exit::InvalidInput.because(it))?;
                (node.port()?.page(&path).await?, location_text)
            }
            ClusterCommand::Drain(node) => {
                (node.port()?.order("/admin/cluster/drain", &json!({})).await?, drain_text)
            }
        };
        Ok(Report::from(if json { json_text(&page) } else { render(&page) }))
    }
}

/// Whether a member in `/admin/cluster` is another node that has not been declared dead.
pub(crate) fn is_live_peer(member: &Value) -> bool {
    member["is_self"] == false && member["state"] != "dead"
}

fn status_text(page: &Value) -> String {
    let members = members_table(&page["members"]);
    let traffic = &page["traffic"];
    let requests = traffic["requests"].as_object().into_iter().flat_map(|it| it.values());
    let failed =
        ["busy", "failed", "unreachable", "timeout", "skipped"].map(|it| &traffic["requests"][it]);
    let lines = [
        ("Placement", text(&page["placement"])),
        ("Caught up", if page["is_caught_up"] == true { "yes" } else { "no" }.to_owned()),
        (
            "Peers",
            format!(
                "{} ({} failed), {} received, {} sent",
                counted(requests.map(number).sum(), "request"),
                failed.into_iter().map(number).sum::<u64>(),
                size_text(number(&traffic["received_bytes"])),
                size_text(number(&traffic["sent_bytes"]))
            ),
        ),
    ];
    let lines = lines.map(|(label, value)| Style::Bold.paint(&format!("{label:11}")) + &value);
    let links = list(&page["one_way_links"]).map(one_way_link_text);
    let links = links.map(|(problem, cure)| format!("{} {cure}", Style::Yellow.paint(&problem)));
    format!("{members}\n\n{}", lines.into_iter().chain(links).collect::<Vec<_>>().join("\n"))
}

/// What is wrong with an item of `one_way_links`, and what to do.
pub(crate) fn one_way_link_text(link: &Value) -> (String, String) {
    let [from, to, address] = ["from", "to", "address"].map(|field| text(&link[field]));
    (
        format!("{from} cannot connect to {to} at {address}."),
        format!("Open that port in the firewalls, or correct cluster.advertise on {to}."),
    )
}

fn members_table(members: &Value) -> String {
    if list(members).all(|member| member["zone"].is_null()) {
        let heads = ["MEMBER", "ADDRESS", "STATE", "WEIGHT", "KEYS", "LAG", ""];
        return table(heads, list(members).map(member_row));
    }
    let rows = list(members).map(|member| {
        let [name, address, state, weight, keys, lag, notes] = member_row(member);
        let zone = if member["zone"].is_null() { "-".to_owned() } else { text(&member["zone"]) };
        [name, address, zone, state, weight, keys, lag, notes]
    });
    table(["MEMBER", "ADDRESS", "ZONE", "STATE", "WEIGHT", "KEYS", "LAG", ""], rows)
}

fn member_row(member: &Value) -> [String; 7] {
    let style = match member["state"].as_str() {
        Some("active") => Style::Green,
        Some("dead") => Style::Red,
        _ => Style::Yellow,
    };
    let lag = match number(&member["lag_events"]) {
        _ if !is_live_peer(member) => "-".to_owned(),
        0 => "0 ms".to_owned(),
        events => format!("{} ms ({})", number(&member["lag_ms"]), counted(events, "event")),
    };
    [
        text(&member["name"]),
        text(&member["address"]),
        style.paint(&text(&member["state"])),
        size_text(number(&member["weight"])),
        percent_text(member["share"].as_f64()),
        lag,
        notes(member),
    ]
}

fn notes(member: &Value) -> String {
    if member["is_self"] == true {
        return "this node".to_owned();
    }
    let is_connected = member["is_connected"] == true;
    let problems = [
        (!is_connected, "not connected"),
        (is_connected && member["is_lagging"] == true, "lagging"),
        (member["is_breaker_open"] == true, "breaker open"),
        (member["agrees"] == false, "placement differs"),
    ];
    let found = problems.iter().filter(|(is_found, _)| *is_found && is_live_peer(member));
    found.map(|(_, note)| Style::Yellow.paint(note)).collect::<Vec<_>>().join(", ")
}

fn locate_path(object: &str) -> Result<String, String> {
    let Location { bucket, key } = location(object)?;
    if key.is_empty() {
        return Err(format!("{object:?} has no key; write BUCKET/KEY or s3://BUCKET/KEY"));
    }
    let mut path = b"/admin/cluster/locate?bucket=".to_vec();
    percent::encode_query(bucket.as_bytes(), &mut path);
    path.extend(b"&key=");
    percent::encode_query(key.as_bytes(), &mut path);
    Ok(String::from_utf8(path).expect("percent-encoding is ASCII"))
}

fn location_text(page: &Value) -> String {
    let ranking = ranking_text(page);
    let Some(owners) = page["zone_owners"].as_object() else { return ranking };
    let rows = owners.iter().map(|(zone, owner)| [text(&json!(zone)), text(owner)]);
    let title = match &page["zone"] {
        Value::Null => "For nodes without a zone:".to_owned(),
        zone => format!("In zone {}:", text(zone)),
    };
    format!("{title}\n{ranking}\n\n{}", table(["ZONE", "OWNER"], rows))
}

fn ranking_text(page: &Value) -> String {
    if list(&page["ranking"]).next().is_none() {
        return "No member owns keys: all are starting, draining or have weight 0.".to_owned();
    }
    let row = |(rank, member): (u32, &Value)| {
        let note = if rank == 1 { "owner" } else { "" };
        [rank.to_string(), text(&member["name"]), text(&member["address"]), note.to_owned()]
    };
    table(["RANK", "MEMBER", "ADDRESS", ""], (1..).zip(list(&page["ranking"])).map(row))
}

fn drain_text(page: &Value) -> String {
    let already = if page["was_draining"] == true { "already " } else { "" };
    let keys = match number(&page["remaining_owners"]) {
        0 => "No other member can take over its keys, so its cache will be lost.".to_owned(),
        owners => format!(
            "Its keys now belong to {}; what clients read meanwhile is copied from its cache.",
            counted(owners, "other member")
        ),
    };
    let left = Duration::from_secs(number(&page["stops_in_ms"]).div_ceil(1000));
    let condition = match page["waits_for_write_back"] == true {
        true => ", or later if writes still depend on its store; keep its disk until then",
        false => "",
    };
    format!(
        "{} is {already}draining: /readyz fails, but it still serves clients.\n{keys}\n\
         It exits in {}{condition}. If it is restarted, it joins the cluster again.",
        text(&page["name"]),
        human_duration(left)
    )
}
