//! One reading of a node's `/admin/stats`, reduced to numbers that can be added over nodes and
//! subtracted over time. `status` shows the totals, `top` the differences.

use std::collections::BTreeMap;

use serde::Serialize;
use serde_json::Value;

use crate::admin::{AdminPort, list, number};
use crate::exit::{Exit, Failure};
use crate::output::{Style, percent_text, size_text, table};

/// Tiers, and the resources that the node reports them as.
const TIERS: [(&str, &str); 6] = [
    ("memory data", "data_bytes"),
    ("memory metadata", "metadata_bytes"),
    ("memory mappings", "mapping_bytes"),
    ("disk data", "disk_data_bytes"),
    ("disk metadata", "disk_metadata_bytes"),
    ("disk mappings", "disk_mapping_bytes"),
];
const BAR_COLUMNS: usize = 20;

/// A node's `/admin/stats`.
pub(crate) struct Sample(pub(crate) Value);

impl Sample {
    pub(crate) async fn take(port: AdminPort) -> Result<Sample, Failure> {
        let page = port.page("/admin/stats").await?;
        match page["node"].is_object() {
            true => Ok(Sample(page)),
            false => {
                Err(Exit::Failed.because(format!("{} is not a Nilas admin port", port.host())))
            }
        }
    }

    /// The same with the `tables` of `/admin/savings`.
    pub(crate) async fn take_with_tables(port: AdminPort) -> Result<Sample, Failure> {
        let mut sample = Sample::take(port.clone()).await?;
        if sample.0["counted_tables"].as_u64().is_some_and(|count| count > 0) {
            sample.0["tables"] = port.page("/admin/savings").await?["tables"].take();
        }
        Ok(sample)
    }

    /// The same with its `revalidations` too, which release 0.3.0 lacks.
    pub(crate) async fn take_with_folders(port: AdminPort) -> Result<Sample, Failure> {
        let mut sample = Sample::take(port.clone()).await?;
        if sample.0["counted_tables"].is_number() {
            let mut page = port.page("/admin/savings?folders=true").await?;
            for field in ["tables", "revalidations"] {
                sample.0[field] = page[field].take();
            }
        }
        Ok(sample)
    }

    /// The node's phase, or what is wrong with it.
    pub(crate) fn state(&self) -> &str {
        let write_back = &self.0["write_back"];
        match self.0["node"]["phase"].as_str() {
            Some("stalled") => "stalled",
            _ if write_back["is_store_failed"] == true => "store failed",
            _ if write_back["is_halted"] == true => "write-back halted",
            _ if self.0["origin_breaker_open"] == true => "origin failing",
            _ if self.0["disk_failing"] == true => "disk failing",
            _ if number(&write_back["unavailable_partitions"]) > 0 => "partitions unavailable",
            _ if number(&write_back["stuck_keys"]) > 0 => "keys stuck",
            _ if list(&self.0["wal"]).any(|it| it["error"].is_string()) => "WAL not received",
            phase => phase.unwrap_or("unknown"),
        }
    }

    pub(crate) fn is_healthy(&self) -> bool {
        matches!(self.state(), "ready" | "recovering")
    }

    pub(crate) fn start_time_s(&self) -> u64 {
        number(&self.0["node"]["start_time_seconds"])
    }

    pub(crate) fn traffic(&self) -> Traffic {
        let (clients, origin) = (&self.0["clients"], &self.0["origin"]);
        let sent = |tier: &str| number(&clients["sent_bytes"][tier]) as f64;
        let requests = || values(&clients["requests"]);
        Traffic {
            requests: requests().flat_map(values).map(number).sum::<u64>() as f64,
            server_errors: requests().map(|it| number(&it["5xx"])).sum::<u64>() as f64,
            sent_bytes: sent("data")
                + sent("metadata")
                + sent("disk")
                + sent("peer")
                + sent("origin"),
            memory_bytes: sent("data") + sent("metadata"),
            disk_bytes: sent("disk"),
            peer_bytes: sent("peer"),
            origin_requests: number(&origin["requests"]) as f64,
            origin_bytes: number(&origin["received_bytes"]) as f64,
        }
    }

    /// Request counts by operation, source and upper bound of latency in microseconds.
    pub(crate) fn latencies(&self) -> BTreeMap<(&str, &'static str, u64), u64> {
        let mut counts = BTreeMap::new();
        for row in list(&self.0["clients"]["latencies"]) {
            let operation = row["operation"].as_str().unwrap_or("other");
            let source = match row["tier"].as_str() {
                Some("disk") => "disk",
                Some("peer") => "peer",
                Some("origin") => "origin",
                Some("node") => "rejected",
                _ => "memory",
            };
            for bucket in list(&row["buckets"]) {
                *counts.entry((operation, source, number(&bucket[0]))).or_default() +=
                    number(&bucket[1]);
            }
        }
        counts
    }
}

fn values(object: &Value) -> impl Iterator<Item = &Value> {
    object.as_object().into_iter().flat_map(|it| it.values())
}

/// Totals, or rates per second.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(crate) struct Traffic {
    pub(crate) requests: f64,
    pub(crate) server_errors: f64,
    pub(crate) sent_bytes: f64,
    /// The part of `sent_bytes` that was already in memory.
    pub(crate) memory_bytes: f64,
    pub(crate) disk_bytes: f64,
    /// The part that came from other members of the cluster.
    pub(crate) peer_bytes: f64,
    pub(crate) origin_requests: f64,
    pub(crate) origin_bytes: f64,
}

impl Traffic {
    pub(crate) fn combine(self, other: Traffic, with: impl Fn(f64, f64) -> f64) -> Traffic {
        Traffic {
            requests: with(self.requests, other.requests),
            server_errors: with(self.server_errors, other.server_errors),
            sent_bytes: with(self.sent_bytes, other.sent_bytes),
            memory_bytes: with(self.memory_bytes, other.memory_bytes),
            disk_bytes: with(self.disk_bytes, other.disk_bytes),
            peer_bytes: with(self.peer_bytes, other.peer_bytes),
            origin_requests: with(self.origin_requests, other.origin_requests),
            origin_bytes: with(self.origin_bytes, other.origin_bytes),
        }
    }

    pub(crate) fn plus(self, other: Traffic) -> Traffic {
        self.combine(other, |a, b| a + b)
    }

    /// The byte hit ratio.
    pub(crate) fn hit_ratio(&self) -> Option<f64> {
        let hit_bytes = self.memory_bytes + self.disk_bytes + self.peer_bytes;
        (self.sent_bytes > 0.0).then(|| hit_bytes / self.sent_bytes)
    }
}

#[derive(Serialize)]
pub(crate) struct Tier {
    pub(crate) name: &'static str,
    used_bytes: u64,
    budget_bytes: u64,
}

/// The tiers that have a budget, summed over all shards of these nodes.
pub(crate) fn tiers(samples: &[&Sample]) -> Vec<Tier> {
    let tier = |(name, resource): (&'static str, &str)| {
        let shards = || samples.iter().flat_map(|sample| list(&sample.0["shards"]));
        let sum = |field: &str| shards().map(|it| number(&it["resources"][resource][field])).sum();
        Tier { name, used_bytes: sum("used"), budget_bytes: sum("ceiling") }
    };
    TIERS.into_iter().map(tier).filter(|tier| tier.budget_bytes > 0).collect()
}

pub(crate) fn tiers_text<'a>(tiers: impl IntoIterator<Item = &'a Tier>) -> String {
    let row = |tier: &Tier| {
        let share = tier.used_bytes as f64 / tier.budget_bytes as f64;
        let bar = "#".repeat((share.min(1.0) * BAR_COLUMNS as f64).round() as usize);
        let bar = format!("[{}]", Style::Cyan.paint(&format!("{bar:BAR_COLUMNS$}")));
        [
            tier.name.to_owned(),
            size_text(tier.used_bytes),
            size_text(tier.budget_bytes),
            percent_text(Some(share)),
            bar,
        ]
    };
    table(["TIER", "USED", "BUDGET", "FULL", ""], tiers.into_iter().map(row))
}
