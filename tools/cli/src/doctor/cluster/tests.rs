//! The findings for each state that a node can report.

use nilas_cache::metrics::PeerRefusal;
use serde_json::json;

use super::*;
use crate::cluster::tests::member;

const OWN: &str = "10.0.0.1:9002";
const OTHER: &str = "10.0.0.2:9002";

/// A node with one peer, which has these fields changed.
fn page(changes: Value) -> Value {
    let members = [member("a", json!({"is_self": true})), member("b", changes)];
    json!({"is_caught_up": true, "members": members})
}

fn causes(before: &Value, page: &Value, seed: &str) -> Vec<String> {
    findings(before, page, &[seed.parse().expect("an address")])
        .into_iter()
        .map(|finding| finding.cause)
        .collect()
}

#[test]
fn a_member_gets_one_finding_for_its_most_serious_problem() {
    for state in ["starting", "active", "draining", "leaving"] {
        assert!(causes(&Value::Null, &page(json!({"state": state})), OTHER).is_empty(), "{state}");
    }
    for (changes, problem) in [
        (json!({"state": "dead", "is_connected": false, "agrees": false}), "is dead"),
        (json!({"state": "suspect", "is_lagging": true}), "has missed a probe"),
        (json!({"is_connected": false, "is_lagging": true}), "is not connected"),
        (
            json!({"is_lagging": true, "lag_events": 2, "lag_ms": 700}),
            "has not acknowledged 2 invalidations for 700 ms",
        ),
        (json!({"is_breaker_open": true}), "has failed reads, so its circuit breaker is open"),
        (json!({"agrees": false}), "disagrees with this node on the owners of keys"),
    ] {
        let expected = format!("Member \"b\" at 10.0.0.1:9002 {problem}.");
        assert_eq!(causes(&Value::Null, &page(changes), OTHER), [expected]);
    }
}

#[test]
fn every_kind_of_refusal_is_reported_only_while_it_continues() {
    for reason in PeerRefusal::ALL {
        let [before, now] = [4, 7].map(|count| {
            let mut page = page(json!({}));
            page["traffic"]["refusals"][reason.label()] = json!(count);
            page
        });
        let found = causes(&before, &now, OTHER);
        assert!(found.len() == 1 && found[0].ends_with("(7 so far)."), "{reason:?}: {found:?}");
        assert!(causes(&now, &now, OTHER).is_empty(), "{reason:?}");
    }
}

#[test]
fn a_node_must_be_caught_up_and_may_be_alone_only_if_it_is_its_only_seed() {
    let mut page =
        json!({"is_caught_up": true, "members": [member("a", json!({"is_self": true}))]});
    assert!(causes(&page, &page, OWN).is_empty());
    assert!(causes(&page, &page, OTHER)[0].contains("no other member"));
    page["is_caught_up"] = json!(false);
    assert!(causes(&page, &page, OWN)[0].contains("not caught up"));
}
