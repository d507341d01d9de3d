//! The doctor's check of savings: the tables for which the running nodes fetch far more than clients take.

use std::collections::BTreeSet;

use nilas_base::counted;
use nilas_engine::startup::diagnosis::Check;
use nilas_shards::{Finding, Severity};

use crate::admin::{AdminPort, ask_all};
use crate::status::sample::Sample;
use crate::status::tables::Balances;

const NAME: &str = "savings";

/// `node` is the admin port of the running node, or why it cannot be asked. `members` are those of other nodes.
pub(super) async fn check(
    node: Result<AdminPort, &'static str>,
    members: Vec<AdminPort>,
) -> Vec<Check> {
    let is_alone = members.is_empty();
    let mut ports = match node {
        Err(reason) if is_alone => return vec![Check::skipped(NAME, reason)],
        node => Vec::from_iter(node),
    };
    for member in members {
        if !ports.iter().any(|port| port.is_same(&member)) {
            ports.push(member);
        }
    }
    let results = ask_all(&ports, Sample::take_with_tables).await;
    if let Some(failure) = results.iter().find_map(|result| result.as_ref().err()) {
        if is_alone {
            return vec![Check::skipped(NAME, &failure.message)];
        }
        let cure = "Check that the node runs, and that it has the same server.admin_token.";
        let finding = super::error(format!("{}.", failure.message), "No table was checked.", cure);
        return vec![Check::found(NAME, Finding { severity: Severity::Warning, ..finding })];
    }
    let mut samples: Vec<&Sample> = results.iter().flatten().collect();
    // The list of members may include this node, at another address.
    let mut names = BTreeSet::new();
    samples.retain(|it| it.0["cluster"]["name"].as_str().is_none_or(|name| names.insert(name)));
    let balances = Balances::of(&samples);
    if !balances.missing_members.is_empty() {
        let reason = format!(
            "members fetch for each other; give --members the admin ports of {}",
            balances.missing_members.join(", ")
        );
        return vec![Check::skipped(NAME, &reason)];
    }
    let checks: Vec<Check> = balances.findings().map(|it| Check::found(NAME, it)).collect();
    if !checks.is_empty() {
        return checks;
    }
    let summary = format!("no lasting loss in {}", counted(balances.count() as u64, "table"));
    vec![Check::new(NAME, None, summary)]
}
