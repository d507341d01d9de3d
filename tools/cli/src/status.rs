//! `nilas status`: health, tiers, hit ratio, origin savings and size estimate of one or more nodes since they
//! started. A node that fails is shown beside the others and sets the exit code.

mod folders;
pub(crate) mod sample;
mod savings;
mod sizing;
pub(crate) mod tables;

use std::collections::BTreeMap;

use clap::Args;
use nilas_base::{Clock, GIB, counted};
use nilas_service::sizing::SizeEstimate;
use serde::Serialize;
use serde_json::{Value, json};

use crate::admin::{AdminPort, NodesArguments, ask_all, list, number, text};
use crate::exit::{Exit, Failure, Report};
use crate::output::{Style, escape, json_text, percent_text, size_text, table};
use crate::write_back::backlog::figures_text;
use folders::Advice;
use sample::{Sample, Tier, Traffic, tiers, tiers_text};
use savings::{Savings, money_text, reprice};
use tables::Balances;

#[derive(Args)]
pub(crate) struct StatusArguments {
    #[command(flatten)]
    prices: PriceArguments,
    #[command(flatten)]
    nodes: NodesArguments,
}

#[derive(Args, Clone, Copy, Default, PartialEq)]
struct PriceArguments {
    /// Price of 1,000 origin GETs [default: the node's prices.get_per_1000]
    #[arg(long, value_name = "PRICE", value_parser = parse_price)]
    get_per_1000: Option<f64>,
    /// Price of a GiB from the origin [default: the node's prices.transfer_per_gb]
    #[arg(long, value_name = "PRICE", value_parser = parse_price)]
    transfer_per_gb: Option<f64>,
    /// Price of a GiB between clients and a node [default: the node's prices.client_transfer_per_gb]
    #[arg(long, value_name = "PRICE", value_parser = parse_price)]
    client_transfer_per_gb: Option<f64>,
}

/// Of one node or of all.
#[derive(Serialize)]
struct Summary {
    traffic: Traffic,
    hit_ratio: Option<f64>,
    tiers: Vec<Tier>,
    savings: Savings,
    /// What was subtracted from the savings for the traffic between clients and nodes, by currency.
    traffic_cost: BTreeMap<String, f64>,
    size_estimate: Option<SizeEstimate>,
}

type Node<'a> = (&'a AdminPort, &'a Result<Sample, Failure>);

impl StatusArguments {
    pub(crate) async fn run(self, json: bool) -> Result<Report, Failure> {
        let ports = self.nodes.ports()?;
        let results = ask_all(&ports, |port| priced_sample(port, self.prices)).await;
        if let ([Err(failure)], false) = (&results[..], json) {
            return Err(failure.clone());
        }
        let nodes: Vec<Node> = ports.iter().zip(&results).collect();
        let samples: Vec<&Sample> = results.iter().flatten().collect();
        let (total, balances) = (Summary::of(&samples), Balances::of(&samples));
        let has_all_nodes = samples.len() == nodes.len() && balances.missing_members.is_empty();
        let advice = Advice::of(&samples, has_all_nodes);
        let text = match json {
            true => {
                let nodes: Value = nodes.iter().map(node_json).collect();
                let tables = balances.json();
                json_text(
                    &json!({"nodes": nodes, "total": total, "tables": tables, "revalidations": advice}),
                )
            }
            false => report(&nodes, &total, &balances, &advice),
        };
        let exits = results.iter().map(|result| match result {
            Ok(sample) => Exit::failed_if(!sample.is_healthy()),
            Err(failure) => failure.exit,
        });
        Ok(Report { text, exit: exits.fold(Exit::Success, Exit::max) })
    }
}

fn parse_price(text: &str) -> Result<f64, &'static str> {
    text.parse()
        .ok()
        .filter(|it: &f64| it.is_finite() && *it >= 0.0)
        .ok_or("expected a number such as 0.02")
}

async fn priced_sample(port: AdminPort, prices: PriceArguments) -> Result<Sample, Failure> {
    let mut sample = Sample::take_with_folders(port.clone()).await?;
    if prices != PriceArguments::default() {
        let config = port.page("/admin/config").await?;
        let price =
            |given: Option<f64>, key: &str| given.or(config[key]["value"].as_f64()).unwrap_or(0.0);
        let get = price(prices.get_per_1000, "prices.get_per_1000");
        let transfer = price(prices.transfer_per_gb, "prices.transfer_per_gb");
        let client = price(prices.client_transfer_per_gb, "prices.client_transfer_per_gb");
        let traffic_cost = |bytes: f64| (client > 0.0).then(|| bytes / GIB as f64 * client);
        let uploaded_bytes = number(&sample.0["clients"]["received_bytes"]) as f64;
        let cost = traffic_cost(sample.traffic().sent_bytes + uploaded_bytes);
        reprice(&mut sample.0["savings"], get, transfer, cost);
        for table in sample.0["tables"].as_array_mut().into_iter().flatten() {
            let cost = traffic_cost(number(&table["served_bytes"]) as f64);
            reprice(&mut table["savings"], get, transfer, cost);
        }
    }
    Ok(sample)
}

impl Summary {
    fn of(samples: &[&Sample]) -> Summary {
        let traffic = samples.iter().map(|it| it.traffic()).fold(Traffic::default(), Traffic::plus);
        let (mut savings, mut traffic_cost) = (Savings::default(), BTreeMap::new());
        for saved in samples.iter().map(|sample| &sample.0["savings"]) {
            savings.add(saved);
            if let Some(cost) = saved["traffic_cost"].as_f64() {
                *traffic_cost.entry(text(&saved["currency"])).or_default() += cost;
            }
        }
        Summary {
            traffic,
            hit_ratio: traffic.hit_ratio(),
            tiers: tiers(samples),
            savings,
            traffic_cost,
            size_estimate: sizing::total(samples),
        }
    }
}

fn node_json((port, result): &Node) -> Value {
    let sample = match result {
        Ok(sample) => sample,
        Err(failure) => {
            return json!({"admin": port.host(), "state": "unavailable", "error": failure});
        }
    };
    let mut node = json!(Summary::of(&[sample]));
    node["admin"] = json!(port.host());
    node["block"] = sample.0["block"].clone();
    node["disk_withheld_bytes"] = json!(number(&sample.0["disk"]["withheld_bytes"]));
    node["state"] = json!(sample.state());
    node["write_back"] = sample.0["write_back"].clone();
    node["wal"] = sample.0["wal"].clone();
    node["shards"] = json!(list(&sample.0["shards"]).count());
    for field in ["version", "endpoint", "ring", "origin", "start_time_seconds"] {
        node[field] = sample.0["node"][field].clone();
    }
    node
}

fn node_row((port, result): &Node) -> [String; 8] {
    let Ok(sample) = result else {
        let mut row = ["-"; 8].map(str::to_owned);
        (row[0], row[1]) = (port.host(), Style::Red.paint("unavailable"));
        return row;
    };
    let style = if sample.is_healthy() { Style::Green } else { Style::Yellow };
    [
        port.host(),
        style.paint(&escape(sample.state())),
        text(&sample.0["node"]["version"]),
        uptime_text((Clock::system().wall().0 / 1000).saturating_sub(sample.start_time_s())),
        list(&sample.0["shards"]).count().to_string(),
        text(&sample.0["node"]["ring"]),
        sample.traffic().requests.to_string(),
        percent_text(sample.traffic().hit_ratio()),
    ]
}

fn report(nodes: &[Node], total: &Summary, balances: &Balances, advice: &Advice) -> String {
    let heads = ["NODE", "STATE", "VERSION", "UPTIME", "SHARDS", "I/O", "REQUESTS", "HIT RATIO"];
    let mut parts = vec![table(heads, nodes.iter().map(node_row))];
    if nodes.iter().any(|(_, result)| result.is_ok()) {
        parts.extend([tiers_text(&total.tiers), totals_text(total)]);
        parts.extend(balances.paragraphs());
        parts.extend(advice.paragraphs());
        parts.extend(total.size_estimate.as_ref().and_then(sizing::plot));
    }
    let streams = nodes.iter().filter_map(|(_, result)| Some(&result.as_ref().ok()?.0["wal"]));
    parts.extend(crate::wal::status::summary_text(streams));
    let samples = nodes.iter().filter_map(|(_, result)| result.as_ref().ok());
    parts.extend(write_back_text(samples, nodes.iter().all(|(_, result)| result.is_ok())));
    let samples = nodes.iter().filter_map(|(_, result)| result.as_ref().ok());
    parts.extend(crate::block::status_text(samples.map(|sample| &sample.0["block"])));
    parts.extend(nodes.iter().filter_map(isolation_warning));
    parts.extend(nodes.iter().filter_map(encryption_warning));
    let failures = nodes.iter().filter_map(|(_, result)| result.as_ref().err());
    parts.extend(
        failures.map(|it| format!("{}: {}", Style::Red.paint("error"), escape(&it.message))),
    );
    parts.join("\n\n")
}

/// A node that the others refuse, for example because of its secret, is still ready.
fn isolation_warning((port, result): &Node) -> Option<String> {
    let cluster = &result.as_ref().ok()?.0["cluster"];
    let was_refused = cluster["traffic"]["refusals"].as_object()?.values().any(|it| number(it) > 0);
    let is_alone = list(&cluster["members"]).filter(|it| it["state"] != "dead").count() == 1;
    (was_refused && is_alone).then(|| {
        format!(
            "{}: {} has no other member, and peer connections were refused; its log has the cause",
            Style::Yellow.paint("warning"),
            port.host()
        )
    })
}

fn encryption_warning((port, result): &Node) -> Option<String> {
    let bytes = number(&result.as_ref().ok()?.0["disk"]["withheld_bytes"]);
    (bytes > 0).then(|| {
        format!(
            "{}: {} has cached {} of objects under SSE-KMS only in memory; if its cache devices are \
             encrypted, set disk.encrypted = true",
            Style::Yellow.paint("warning"),
            port.host(),
            size_text(bytes)
        )
    })
}

fn totals_text(Summary { traffic, hit_ratio, savings, traffic_cost, .. }: &Summary) -> String {
    let amount = |requests: f64, bytes: f64| {
        format!("{}, {}", counted(requests as u64, "request"), size_text(bytes as u64))
    };
    let peers = (traffic.peer_bytes > 0.0)
        .then(|| format!("; {} from peers", size_text(traffic.peer_bytes as u64)));
    let charged = (!traffic_cost.is_empty())
        .then(|| format!(" (after {} for the clients' traffic)", money_text(traffic_cost)));
    let lines = [
        (
            "Served",
            format!(
                "{}; {}",
                amount(traffic.requests, traffic.sent_bytes),
                counted(traffic.server_errors as u64, "server error")
            ),
        ),
        ("Origin", amount(traffic.origin_requests, traffic.origin_bytes)),
        (
            "Hit ratio",
            format!("{} (by bytes{})", percent_text(*hit_ratio), peers.unwrap_or_default()),
        ),
        ("Saved", savings.text() + &charged.unwrap_or_default()),
    ];
    lines.map(|(label, value)| Style::Bold.paint(&format!("{label:11}")) + &value).join("\n")
}

/// The backlog of the partitions that these nodes own, if any of them has a store.
fn write_back_text<'a>(
    samples: impl Iterator<Item = &'a Sample>,
    have_all_responded: bool,
) -> Option<String> {
    let nodes: Vec<&Value> =
        samples.map(|it| &it.0["write_back"]).filter(|it| it.is_object()).collect();
    let values = |field| nodes.iter().map(move |it| number(&it[field]));
    let backlog = json!({
        "dirty_keys": values("dirty_keys").sum::<u64>(),
        "dirty_bytes": values("dirty_bytes").sum::<u64>(),
        "oldest_age_ms": values("oldest_age_ms").max()?,
    });
    let is_complete = have_all_responded
        && values("unavailable_partitions").all(|count| count == 0)
        && nodes.iter().all(|it| it["is_backlog_complete"] != false);
    Some(format!(
        "{}{} on these nodes; `nilas write-back status` shows the cluster and its problems",
        Style::Bold.paint("Backlog    "),
        figures_text(&backlog, is_complete)
    ))
}

fn uptime_text(seconds: u64) -> String {
    match seconds {
        0..60 => format!("{seconds}s"),
        60..3600 => format!("{}m{}s", seconds / 60, seconds % 60),
        3600..86_400 => format!("{}h{}m", seconds / 3600, seconds / 60 % 60),
        _ => format!("{}d{}h", seconds / 86_400, seconds / 3600 % 24),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn write_back_problems_are_unhealthy_and_backlogs_add_up() {
        let node = |it: Value| Sample(json!({"node": {"phase": "ready"}, "write_back": it}));
        for (fields, state) in [
            (json!({"is_store_failed": true}), "store failed"),
            (json!({"is_halted": true}), "write-back halted"),
            (json!({"unavailable_partitions": 2}), "partitions unavailable"),
            (json!({"stuck_keys": 1}), "keys stuck"),
        ] {
            let node = node(fields);
            assert_eq!((node.state(), node.is_healthy()), (state, false));
        }
        let busy = |age| node(json!({"dirty_keys": 1, "dirty_bytes": 512, "oldest_age_ms": age}));
        let nodes = [busy(3000), busy(2000), node(Value::Null)];
        assert!(nodes.iter().all(Sample::is_healthy));
        assert!(write_back_text(nodes.iter(), true).unwrap().contains("2 keys, 1 KiB, oldest 3s"));
        assert!(write_back_text(nodes.iter(), false).unwrap().contains("unknown; at least 2"));
        assert_eq!(write_back_text(nodes[2..].iter(), true), None);
    }

    #[test]
    fn bytes_from_a_peer_are_hits_and_what_it_fetched_for_them_is_not_saved() {
        let member = |sent: Value, [requests, bytes]: [i64; 2], money: f64| {
            let savings =
                json!({"requests": requests, "bytes": bytes, "money": money, "currency": "USD"});
            Sample(json!({"cluster": {}, "clients": {"sent_bytes": sent}, "savings": savings}))
        };
        let reader = member(json!({"peer": 100, "data": 200, "origin": 100}), [3, 300], 3.0);
        let owner = member(json!({}), [-1, -100], -1.0);
        let total = Summary::of(&[&reader, &owner]);
        assert_eq!(total.hit_ratio, Some(0.75));
        assert!(totals_text(&total).contains("100 B from peers"));
        let Savings { requests, bytes, money } = total.savings;
        assert_eq!((requests, bytes, money["USD"]), (2, 200, 2.0));
        let alone = Summary::of(&[&owner]);
        assert!(!totals_text(&alone).contains("peers"));
        assert_eq!((alone.savings.bytes, alone.savings.money["USD"]), (-100, -1.0));
        assert!(totals_text(&alone).ends_with("-1 request, -100 B, -1.00 USD"));
    }
}
