//! The balance of each table, summed over nodes, for `nilas status` and `nilas doctor`.
//! In a cluster one member fetches what another serves, so a table is judged only if every member was asked.

use std::collections::{BTreeMap, BTreeSet};

use nilas_base::{Clock, counted};
use nilas_service::balance::{HOURS, Loss, Reads, TableBalance};
use nilas_shards::{Finding, Severity};
use serde::Deserialize;
use serde_json::{Value, json};

use super::sample::Sample;
use super::savings::Savings;
use crate::admin::{list, text};
use crate::output::{Style, escape, signed_size_text, size_text, table};

/// Rows of the text at each end: the largest losses, and the largest savings.
const ROWS_MAX: usize = 8;
/// Members whose starts are closer than this have counted the same period.
const COMMON_START_SECONDS_MAX: u64 = 300;

/// The tables of some nodes.
pub(crate) struct Balances {
    /// The largest loss first.
    rows: Vec<Row>,
    /// The live members of the nodes' clusters that were not asked. Without them no loss can be judged.
    pub(crate) missing_members: Vec<String>,
}

#[derive(Default)]
struct Row {
    balance: TableBalance,
    savings: Savings,
}

impl Balances {
    /// The samples were taken with [`Sample::take_with_tables`].
    pub(crate) fn of(samples: &[&Sample]) -> Balances {
        let mut rows: BTreeMap<String, Row> = BTreeMap::new();
        for table in samples.iter().flat_map(|sample| list(&sample.0["tables"])) {
            let Ok(balance) = TableBalance::deserialize(table) else { continue };
            let row = rows.entry(balance.location.clone()).or_default();
            row.balance.add(&balance);
            row.savings.add(&table["savings"]);
        }
        let mut rows: Vec<Row> = rows.into_values().collect();
        let hours = comparable_hours(samples, Clock::system().wall().0 / 1000);
        rows.iter_mut().for_each(|row| row.balance.hours[hours..].fill(Reads::default()));
        rows.sort_by_key(|row| row.savings.bytes);
        Balances { rows, missing_members: missing_members(samples) }
    }

    pub(crate) fn count(&self) -> usize {
        self.rows.len()
    }

    /// One warning for each table on which the cache loses.
    pub(crate) fn findings(&self) -> impl Iterator<Item = Finding> {
        self.rows.iter().filter_map(|row| Some(finding(&row.balance, self.loss(row)?)))
    }

    fn loss(&self, row: &Row) -> Option<Loss> {
        row.balance.loss().filter(|_| self.missing_members.is_empty())
    }

    pub(super) fn json(&self) -> Value {
        let row = |row: &Row| {
            let mut table = json!(row.balance.total);
            table["location"] = json!(row.balance.location);
            table["table"] = json!(row.balance.table);
            table["savings"] = json!(row.savings);
            let is_judged = self.missing_members.is_empty();
            table["is_losing"] = json!(is_judged.then(|| self.loss(row).is_some()));
            table
        };
        self.rows.iter().map(row).collect()
    }

    /// The table of tables, and what the reader must know about it.
    pub(super) fn paragraphs(&self) -> Vec<String> {
        let is_shown = |index: usize| index < ROWS_MAX || index + ROWS_MAX >= self.rows.len();
        let rows = self.rows.iter().enumerate().filter(|(index, _)| is_shown(*index));
        let heads = ["TABLE", "SERVED", "FETCHED", "WARMING", "SAVED", "REQUESTS SAVED", "MONEY"];
        let mut paragraphs = Vec::new();
        if !self.rows.is_empty() {
            paragraphs.push(table(heads, rows.map(|(_, row)| cells(row))));
        }
        if let Some(hidden @ 1..) = self.rows.len().checked_sub(2 * ROWS_MAX) {
            paragraphs.push(format!("--json lists {} more.", counted(hidden as u64, "table")));
        }
        let losing = self.rows.iter().filter(|row| self.loss(row).is_some());
        let losing: Vec<String> = losing.map(|row| escape(name(&row.balance))).collect();
        if !losing.is_empty() {
            paragraphs.push(format!(
                "{}: the cache loses on {}; `nilas doctor` says what to do",
                Style::Yellow.paint("warning"),
                losing.join(", ")
            ));
        }
        if !self.missing_members.is_empty() {
            paragraphs.push(format!(
                "The savings are partial, because members fetch for each other. Give --admin the admin ports of these members too: {}.",
                escape(&self.missing_members.join(", "))
            ));
        }
        paragraphs
    }
}

/// How many of the latest hours can be judged. A member that has restarted has forgotten what it served, while the
/// others remember what they fetched for it.
fn comparable_hours(samples: &[&Sample], now_seconds: u64) -> usize {
    let members = samples.iter().filter(|sample| sample.0["cluster"].is_object());
    let starts = members.map(|sample| sample.start_time_s());
    match (starts.clone().min(), starts.max()) {
        (Some(first), Some(last)) if last - first > COMMON_START_SECONDS_MAX => {
            ((now_seconds / 3600).saturating_sub(last / 3600) as usize).min(HOURS + 1)
        }
        _ => HOURS + 1,
    }
}

fn missing_members(samples: &[&Sample]) -> Vec<String> {
    let clusters = || samples.iter().map(|sample| &sample.0["cluster"]);
    let members = clusters().flat_map(|cluster| list(&cluster["members"]));
    let mut names: BTreeSet<String> =
        members.filter(|it| it["state"] != "dead").map(|it| text(&it["name"])).collect();
    for cluster in clusters() {
        names.remove(&text(&cluster["name"]));
    }
    names.into_iter().collect()
}

fn name(balance: &TableBalance) -> &str {
    balance.table.as_deref().unwrap_or(&balance.location)
}

fn cells(Row { balance, savings }: &Row) -> [String; 7] {
    [
        escape(name(balance)),
        size_text(balance.total.served_bytes),
        size_text(balance.total.origin_bytes),
        size_text(balance.total.warming_bytes),
        signed_size_text(savings.bytes),
        savings.requests.to_string(),
        savings.money_text(),
    ]
}

fn finding(balance: &TableBalance, loss: Loss) -> Finding {
    let (reads, period) = match loss {
        Loss::Overfetch(reads) => (reads, "this hour and the last".to_owned()),
        Loss::Lasting(reads) => (reads, format!("the last {HOURS} hours")),
    };
    let is_warming =
        matches!(loss, Loss::Lasting(_)) && reads.warming_bytes > reads.origin_bytes / 2;
    // Hits that saved no requests were revalidated, so a larger cache would not help.
    let is_revalidated =
        matches!(loss, Loss::Overfetch(_)) && reads.missed_bytes <= reads.served_bytes / 2;
    let cure = if is_warming {
        "Most of it is warming that nobody reads. Leave the table out of the catalog's `include` or the [[warm]] rules, or \
         raise heat.hot_percent."
    } else if is_revalidated {
        "Most bytes came from the cache, but the reads were revalidated at the origin. If the files are never overwritten, \
         name them in cache.immutable_globs; `nilas status` suggests the line."
    } else {
        "If these reads repeat, the data is evicted too early: raise cache.data_bytes or disk.data_bytes. If they do not \
         repeat, let the clients read this table from the origin."
    };
    Finding {
        cause: format!(
            "The cache loses on {}: in {period}, clients took {} in {}, and the origin sent {} in {}.",
            name(balance),
            size_text(reads.served_bytes),
            counted(reads.served_requests, "request"),
            size_text(reads.origin_bytes),
            counted(reads.origin_requests, "request")
        ),
        consequence: "The table costs more than without the cache, and displaces other data."
            .to_owned(),
        cure: cure.to_owned(),
        severity: Severity::Warning,
    }
}

#[cfg(test)]
mod tests {
    use nilas_base::GIB;

    use super::*;

    /// A member that has had the same reads of one table in every hour.
    fn member(name: &str, age_seconds: u64, counts: [u64; 5]) -> Sample {
        let mut table = TableBalance::default();
        (table.location, table.hours) = ("s3://lake/t".into(), [counts.into(); HOURS + 1]);
        let start = Clock::system().wall().0 / 1000 - age_seconds;
        let cluster = json!({"name": name, "members": [{"name": "a"}, {"name": "b"}]});
        Sample(
            json!({"cluster": cluster, "node": {"start_time_seconds": start}, "tables": [table]}),
        )
    }

    #[test]
    fn a_lasting_loss_is_reported_only_if_all_members_have_counted_it() {
        let owner = member("a", 86_400, [0, 0, 9, GIB, GIB]);
        let findings = |samples: &[&Sample]| Balances::of(samples).findings().collect::<Vec<_>>();
        let [finding] = &findings(&[&owner, &member("b", 40_000, [0; 5])])[..] else { panic!() };
        assert!(finding.cause.contains("s3://lake/t: in the last 6 hours"), "{}", finding.cause);
        assert!(finding.cure.contains("warming"));
        assert!(findings(&[&owner, &member("b", 7200, [0; 5])]).is_empty());
        assert!(findings(&[&owner]).is_empty());
    }
}
