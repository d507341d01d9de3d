//! The doctor's check of write-back: the problems that the running node reports for its whole cluster.

use nilas_engine::startup::diagnosis::Check;
use nilas_shards::{Finding, Severity};
use serde_json::Value;

use crate::admin::{AdminPort, list};
use crate::write_back::PATH;
use crate::write_back::backlog::{backlog_text, is_complete};
use crate::write_back::status::problems;

const NAME: &str = "write_back";

/// `node` is the admin port of the running node, or why it cannot be asked.
pub(super) async fn check(node: Result<AdminPort, &'static str>) -> Vec<Check> {
    let page = match node {
        Ok(port) => port.page(PATH).await,
        Err(reason) => return vec![Check::skipped(NAME, reason)],
    };
    page.map(|page| checks(&page)).unwrap_or_else(|failure| {
        let cure = "Start or restart the node with this configuration, and check again.";
        let finding =
            super::error(format!("{}.", failure.message), "The backlog was not checked.", cure);
        vec![Check::found(NAME, Finding { severity: Severity::Warning, ..finding })]
    })
}

fn checks(page: &Value) -> Vec<Check> {
    let problems = problems(page);
    if !problems.is_empty() {
        return problems.into_iter().map(|finding| Check::found(NAME, finding)).collect();
    }
    let summary = match list(&page["policies"]).next() {
        None if is_complete(page) => "no policy is enabled".to_owned(),
        _ => format!("the backlog is {}", backlog_text(page)),
    };
    let summary = match list(&page["holds"]).next() {
        None => summary,
        Some(_) => format!("{summary}; `nilas write-back status` lists keys that are held up"),
    };
    vec![Check::new(NAME, None, summary)]
}

#[cfg(test)]
mod tests {
    use nilas_engine::startup::diagnosis::Outcome;
    use serde_json::json;

    use super::*;
    use crate::write_back::tests::{page, store};

    #[test]
    fn each_problem_is_a_finding_and_a_backlog_alone_is_none() {
        for (changes, is_problem) in [
            (json!({"backlog": {"dirty_keys": 9}, "degraded_partitions": [1]}), false),
            (json!({"policies": [], "stores": [store("a", "missing")]}), false),
            (json!({"problem": "the layout is missing"}), true),
            (json!({"unavailable_partitions": [1]}), true),
            (json!({"backlog": {"stuck_keys": 1}}), true),
            (json!({"stores": [store("a", "failed")]}), true),
        ] {
            let [check] = &checks(&page("active", changes.clone()))[..] else {
                panic!("{changes}");
            };
            assert_eq!(matches!(check.outcome, Outcome::Found(_)), is_problem, "{changes}");
        }
    }
}
