//! The text of `nilas write-back status`, and the problems in a status, which `doctor`, `flush` and `drain` also print.
//! Keys, prefixes, members' names and the origin's messages are escaped.

use nilas_base::counted;
use nilas_shards::{Finding, Severity};
use serde_json::Value;

use super::backlog::{backlog_text, count_text, holds_text, is_complete};
use crate::admin::{list, number, text};
use crate::output::{Style, percent_text, size_text, table};

/// The whole report.
pub(super) fn status_text(page: &Value) -> String {
    let mut parts = Vec::new();
    // A node that does not know the layout lists no policies, although there may be some.
    if is_complete(page) || list(&page["policies"]).next().is_some() {
        parts.extend([policies_text(page), summary_text(page)]);
    } else {
        parts.push(summary_line("Backlog", &backlog_text(page)));
    }
    if list(&page["logs"]).next().is_some() {
        let heads = ["LOG", "NUMBER", "DURABILITY", "OWNER", "STATE"];
        parts.push(table(heads, list(&page["logs"]).map(log_row)));
    }
    if list(&page["stores"]).next().is_some() {
        let heads = ["NODE", "STORE", "STATE", "USED", "SIZE", "FULL"];
        parts.push(table(heads, list(&page["stores"]).map(store_row)));
    }
    if list(&page["stuck"]).next().is_some() {
        let row = |it: &Value| {
            [format!("{}/{}", text(&it["bucket"]), text(&it["key"])), text(&it["reason"])]
        };
        parts.push(table(["STUCK KEY", "REASON"], list(&page["stuck"]).map(row)));
    }
    parts.extend(holds_text(page));
    parts.extend(list(&page["shortfalls"]).map(shortfall_text));
    parts.extend(problems(page).iter().map(|Finding { cause, consequence, cure, .. }| {
        format!("{}: {cause} {consequence}\n    fix: {cure}", Style::Red.paint("problem"))
    }));
    parts.join("\n\n")
}

/// Not among the problems, since `local` may be what the user wants.
fn shortfall_text(log: &Value) -> String {
    format!(
        "{}: The log {} survives {}, and the cluster tolerates {}.\n    fix: {}",
        Style::Yellow.paint("under-replicated"),
        text(&log["name"]),
        counted(number(&log["tolerates"]), "lost node"),
        number(&log["wanted"]),
        text(&log["fix"])
    )
}

fn policies_text(page: &Value) -> String {
    if list(&page["policies"]).next().is_none() {
        let none = "No policy: all writes are relayed. Add one with `nilas write-back enable`.";
        return match list(&page["logs"]).next() {
            Some(_) => none.to_owned(),
            None => format!("{none}\nUntil then, the other members do not report their stores."),
        };
    }
    let row = |policy: &Value| {
        let style = if policy["state"] == "active" { Style::Green } else { Style::Yellow };
        [
            format!("{}/{}", text(&policy["bucket"]), text(&policy["prefix"])),
            style.paint(&text(&policy["state"])),
            if policy["multipart"] == true { "written back" } else { "relayed" }.to_owned(),
        ]
    };
    table(["POLICY", "STATE", "MULTIPART"], list(&page["policies"]).map(row))
}

fn summary_text(page: &Value) -> String {
    let geometry = match &page["geometry"] {
        Value::Null => "by cluster size".to_owned(),
        Value::String(_) => text(&page["geometry"]),
        it => format!("{},{},{}", it["data"], it["parity"], it["quorum"]),
    };
    let note = list(&page["logs"]).next().map_or("", |_| " (not counting the named logs)");
    let mut lines = vec![("Backlog", backlog_text(page) + note)];
    if list(&page["policies"]).next().is_some() {
        let tolerance = counted(number(&page["tolerate"]), "lost node");
        lines.extend([
            ("Unresolved", count_text(page, "unresolved", "attempt")),
            ("Multipart", count_text(page, "staged_parts", "staged part")),
            ("Tolerates", format!("{tolerance}; geometry {geometry}")),
        ]);
    }
    if is_in_use(page) {
        lines.push(("Redundancy", redundancy_text(page)));
        lines.extend(zones_text(page).map(|text| ("Zones", text)));
    }
    lines.push(("Layout", format!("revision {}", number(&page["revision"]))));
    lines.iter().map(|(label, value)| summary_line(label, value)).collect::<Vec<_>>().join("\n")
}

fn summary_line(label: &str, value: &str) -> String {
    Style::Bold.paint(&format!("{label:12}")) + value
}

/// Whether the next node may be stopped.
fn redundancy_text(page: &Value) -> String {
    let counts = [
        (list(&page["unavailable_partitions"]).count() as u64, "unavailable partition"),
        (list(&page["degraded_partitions"]).count() as u64, "degraded partition"),
        (number(&page["backlog"]["degraded_blobs"]), "degraded object"),
        (list(&page["broken_links"]).count() as u64, "broken link"),
        (list(&page["logs"]).filter(|it| it["state"] != "ok").count() as u64, "impaired log"),
        (list(&page["shortfalls"]).count() as u64, "under-replicated log"),
    ];
    let found = counts.iter().filter(|(count, _)| *count > 0);
    let mut found: Vec<String> = found.map(|(count, noun)| counted(*count, noun)).collect();
    let stores = nodes_in_state(page, "ok").count() as u64;
    if list(&page["policies"]).next().is_some() && stores <= number(&page["tolerate"]) {
        found.push(format!("only {}", counted(stores, "working store")));
    }
    found.extend((!page["problem"].is_null()).then(|| "halted".to_owned()));
    if found.is_empty() && page["is_redundancy_complete"] == false {
        found.push("a store or the layout does not respond".to_owned());
    }
    match &found[..] {
        [] => Style::Green.paint("complete"),
        found => Style::Yellow.paint(&format!("reduced: {}", found.join(", "))),
    }
}

/// `None` without zones.
fn zones_text(page: &Value) -> Option<String> {
    if page["survives_zone_loss"].as_bool()? {
        return Some(Style::Green.paint("the loss of any one zone is survived"));
    }
    let cause = match page["is_redundancy_complete"] == true {
        true => "too many copies share a zone, or a member has none; see `nilas cluster status`",
        false => "redundancy is reduced",
    };
    Some(Style::Yellow.paint(&format!("the loss of a zone is not survived: {cause}")))
}

/// Whether there are policies or named logs.
fn is_in_use(page: &Value) -> bool {
    list(&page["policies"]).chain(list(&page["logs"])).next().is_some()
}

/// The named logs that cannot be opened without a loss.
pub(super) fn unavailable_logs(page: &Value) -> impl Iterator<Item = &Value> {
    list(&page["logs"]).filter(|it| it["state"] == "unavailable")
}

fn log_row(log: &Value) -> [String; 5] {
    let style = match log["state"].as_str() {
        Some("ok") => Style::Green,
        Some("unavailable") => Style::Red,
        _ => Style::Yellow,
    };
    [
        text(&log["name"]),
        number(&log["number"]).to_string(),
        text(&log["durability"]),
        text(&log["owner"]),
        style.paint(&text(&log["state"])),
    ]
}

fn store_row(store: &Value) -> [String; 6] {
    let style = match store["state"].as_str() {
        Some("ok") => Style::Green,
        Some("failed" | "hung" | "no_origin") => Style::Red,
        _ => Style::Yellow,
    };
    let (used, bytes) = (number(&store["used_bytes"]), number(&store["bytes"]));
    let size = |amount| if bytes > 0 { size_text(amount) } else { "-".to_owned() };
    [
        text(&store["node"]),
        text(&store["store"]),
        style.paint(&text(&store["state"])),
        size(used),
        size(bytes),
        percent_text((bytes > 0).then(|| used as f64 / bytes as f64)),
    ]
}

/// The escaped names of the members whose store is in this state.
pub(super) fn nodes_in_state(page: &Value, state: &str) -> impl Iterator<Item = String> {
    list(&page["stores"]).filter(move |it| it["state"] == state).map(|it| text(&it["node"]))
}

pub(super) fn numbers_text(numbers: impl Iterator<Item = u64>) -> String {
    numbers.map(|it| it.to_string()).collect::<Vec<_>>().join(", ")
}

/// A node cannot tell whether the others are down or it is cut off from them.
fn unavailability_cure(page: &Value) -> String {
    let first = match list(&page["stores"]).filter(|it| it["state"] != "unknown").count() {
        0 | 1 => {
            "This node reaches no other member. If there are any, check its network, and ask one of them"
        }
        _ => "Ask another node too, and check the network if it reports something else",
    };
    format!(
        "{first}. Then check the origin, and start the missing nodes with their stores; nothing is \
         lost that way. `nilas write-back accept-loss` is only for stores that are gone for good."
    )
}

/// What needs an operator. Degraded partitions and objects do not: the nodes repair them.
pub(crate) fn problems(page: &Value) -> Vec<Finding> {
    let mut problems = Vec::new();
    let mut add =
        |cause, consequence: &str, cure: &str| problems.push(warning(cause, consequence, cure));
    if page["old_members"].is_string() {
        add(
            format!("Members cannot work together: {}.", text(&page["old_members"])),
            "They treat each other as cut off, so requests can fail with 503.",
            "Keep all stores, and accept no loss. docs/UPGRADING.md#a-cluster has the steps.",
        );
    }
    if !page["problem"].is_null() {
        add(
            format!("The layout is unusable: {}.", text(&page["problem"]).trim_end_matches('.')),
            "Running owners keep uploading, but no partition can get a new owner.",
            "Restart no node. Check the origin and the object that write_back.layout names; \
             docs/TROUBLESHOOTING.md#a-halted-layout has the steps if it is lost.",
        );
    }
    if page["problem"].is_null() && !page["layout_doubt"].is_null() {
        add(
            format!("The layout is not confirmed: {}.", text(&page["layout_doubt"])),
            "There may be policies and dirty keys of which this node knows nothing.",
            "Ask another node, and check this node's write_back.layout and its way to the origin.",
        );
    }
    let unavailable = numbers_text(list(&page["unavailable_partitions"]).map(number));
    if !unavailable.is_empty() {
        add(
            format!("These partitions are unavailable: {unavailable}."),
            "Requests for their keys, and listings, fail with 503. Their backlog is unknown, so \
             keep all stores.",
            &unavailability_cure(page),
        );
    }
    for log in unavailable_logs(page) {
        add(
            format!("The log {} is unavailable.", text(&log["name"])),
            "It acknowledges no writes.",
            &unavailability_cure(page),
        );
    }
    let stuck = number(&page["backlog"]["stuck_keys"]);
    if stuck > 0 {
        add(
            format!("Stuck keys: {stuck}."),
            "Their writes are only in the stores, and they hold up flushes and drains.",
            "Remove the reason that `nilas write-back status` shows, or give up a write with \
             `nilas write-back discard`.",
        );
    }
    problems.extend(member_problems(page));
    problems
}

fn warning(cause: String, consequence: &str, cure: &str) -> Finding {
    let (consequence, cure) = (consequence.to_owned(), cure.to_owned());
    Finding { cause, consequence, cure, severity: Severity::Warning }
}

/// Broken links, and members that cannot work.
fn member_problems(page: &Value) -> Vec<Finding> {
    let mut problems = Vec::new();
    let mut add = |cause, consequence, cure| problems.push(warning(cause, consequence, cure));
    for link in list(&page["broken_links"]) {
        let (from, to) = (text(&link["from"]), text(&link["to"]));
        let (cause, consequence) = match &link["via"] {
            Value::Null => (
                format!("Member {from} cannot reach {to}."),
                "The two treat each other as dead, so one of them holds no logs.",
            ),
            via => (
                format!("Member {from} reaches {to} only through {}.", text(via)),
                "Requests are slower, and depend on the member that forwards them.",
            ),
        };
        add(cause, consequence, "Check the network, the firewalls and cluster.advertise of both.");
    }
    for node in nodes_in_state(page, "failed") {
        add(
            format!("The store of {node} has failed."),
            "It accepts no writes, and the other nodes replace its copies.",
            "Once nothing is unavailable or degraded, stop that node, check its disk, delete the \
             store and start it again.",
        );
    }
    for node in nodes_in_state(page, "hung") {
        add(
            format!("The store of {node} hangs."),
            "That node is not ready, and the other nodes replace its copies.",
            "Check its disk. The store is used again once its writes complete.",
        );
    }
    for node in nodes_in_state(page, "no_origin") {
        add(
            format!("Member {node} does not reach the origin or cannot upload, unlike others."),
            "It is not ready, and the other nodes take its logs.",
            "Check its route to the origin, and that its credentials may read and write.",
        );
    }
    if is_in_use(page) {
        for node in nodes_in_state(page, "missing") {
            add(
                format!("Member {node} has no store."),
                "It holds no replicas, and is not ready while there is a policy.",
                "Give it the same write_back.layout as the others and a store, and restart it.",
            );
        }
    }
    problems
}
