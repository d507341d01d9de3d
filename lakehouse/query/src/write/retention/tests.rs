//! The retention rules on generated histories.
//! Snapshots have the IDs 1, 2, ..., and each is the child of the one before it.

use proptest::prelude::*;
use serde_json::{Value, json};

use super::policy::DAY_MS;
use super::*;

const NOW_MS: i64 = 1000 * DAY_MS;
const MINUTE_MS: i64 = 60_000;
const AUTOMATIC: Rules = Rules { now_ms: NOW_MS, is_automatic: true, keep_since_ms: None };
const MANUAL: Rules = Rules { is_automatic: false, ..AUTOMATIC };

fn table(ages_ms: &[i64], properties: Value) -> Value {
    let snapshots = (1_i64..).zip(ages_ms).map(|(id, age_ms)| {
        json!({
            "snapshot-id": id, "parent-snapshot-id": (id > 1).then_some(id - 1), "sequence-number": id,
            "timestamp-ms": NOW_MS - age_ms, "manifest-list": "s3://b/t/list", "summary": {"operation": "append"},
        })
    });
    json!({
        "format-version": 2, "table-uuid": uuid::Uuid::nil(), "location": "s3://b/t", "last-updated-ms": NOW_MS,
        "last-sequence-number": ages_ms.len(), "current-snapshot-id": ages_ms.len(), "last-column-id": 0,
        "schemas": [{"type": "struct", "schema-id": 0, "fields": []}], "current-schema-id": 0,
        "partition-specs": [{"spec-id": 0, "fields": []}], "default-spec-id": 0, "last-partition-id": 999,
        "sort-orders": [{"order-id": 0, "fields": []}], "default-sort-order-id": 0,
        "properties": properties, "snapshots": snapshots.collect::<Vec<_>>(),
    })
}

fn apply(table: &Value, rules: Rules) -> Expired {
    let metadata: TableMetadata = serde_json::from_str(&table.to_string()).unwrap();
    expired(&metadata, &BTreeMap::new(), rules).unwrap()
}

#[test]
fn the_default_count_yields_to_the_first_hour_and_to_explicit_retention() {
    let count = |age_ms, properties, rules| {
        apply(&table(&[age_ms; 1003], properties), rules).snapshot_ids.len()
    };
    assert_eq!(count(61 * MINUTE_MS, json!({}), AUTOMATIC), 3);
    assert_eq!(count(59 * MINUTE_MS, json!({}), AUTOMATIC), 0);
    assert_eq!(count(DAY_MS, json!({}), MANUAL), 0);
    assert_eq!(
        count(DAY_MS, json!({"history.expire.min-snapshots-to-keep": "1002"}), AUTOMATIC),
        1
    );
    let age = json!({"history.expire.max-snapshot-age-ms": (2 * DAY_MS).to_string()});
    assert_eq!(count(DAY_MS, age, AUTOMATIC), 0);
}

#[test]
fn a_malformed_property_is_named_with_its_value_and_a_remedy() {
    for suffix in ["max-snapshot-age-ms", "min-snapshots-to-keep", "max-ref-age-ms"] {
        let name = format!("history.expire.{suffix}");
        let table = table(&[0], json!({name.as_str(): "30 days"}));
        let metadata: TableMetadata = serde_json::from_str(&table.to_string()).unwrap();
        let error = policy::Policy::of(&metadata).map(drop).unwrap_err().to_string();
        for part in [name.as_str(), "'30 days'", "SET TBLPROPERTIES"] {
            assert!(error.contains(part), "{error}");
        }
    }
}

#[test]
fn an_old_snapshot_outlasts_the_next_commit_by_five_days() {
    let table = table(&[30 * DAY_MS, 0], json!({}));
    for rules in [MANUAL, AUTOMATIC] {
        assert_eq!(apply(&table, rules).next_ms, NOW_MS + 5 * DAY_MS);
        assert_eq!(
            apply(&table, Rules { now_ms: NOW_MS + 5 * DAY_MS + 1, ..rules }).snapshot_ids,
            [1]
        );
    }
}

#[test]
fn a_flink_job_is_succeeded_only_by_one_with_the_same_operator() {
    let mut table = table(&[30 * DAY_MS; 5], json!({}));
    for (index, job, operator) in [(0, "a", "x"), (1, "b", "y"), (2, "c", "x")] {
        table["snapshots"][index]["summary"] =
            json!({"operation": "append", "flink.job-id": job, "flink.operator-id": operator});
    }
    let expired = apply(&table, AUTOMATIC);
    assert_eq!(expired.snapshot_ids, [1]);
    assert_eq!(expired.idle_writers, ["the Flink job c", "the Flink job b"]);
}

#[test]
fn versions_that_another_engine_has_replaced_count_towards_the_minimum() {
    let mut table = table(&[30 * DAY_MS; 3], json!({"history.expire.min-snapshots-to-keep": "2"}));
    table["snapshots"][2]["parent-snapshot-id"] = Value::Null;
    table["snapshot-log"] = table["snapshots"].clone();
    assert_eq!(apply(&table, MANUAL).snapshot_ids, [1]);
}

proptest! {
    #[test]
    fn expiry_leaves_no_gap_keeps_what_is_held_and_is_never_due_early(
        ages_ms in prop::collection::vec(0..10 * DAY_MS, 1..12),
        count_max in 1..12_usize,
        held_ms in 0..10 * DAY_MS,
    ) {
        let table = table(&ages_ms, json!({"nilas.maintenance.max-snapshots": count_max.to_string()}));
        let rules = Rules { keep_since_ms: Some(NOW_MS - held_ms), ..AUTOMATIC };
        let expired = apply(&table, rules);
        let count = expired.snapshot_ids.len();
        prop_assert!(count < ages_ms.len() && expired.snapshot_ids.iter().copied().eq(1..=count as i64));
        prop_assert!(count == 0 || ages_ms[..=count].iter().all(|age_ms| *age_ms > held_ms));
        prop_assert_eq!(apply(&table, AUTOMATIC).snapshot_ids.len(), count + expired.held as usize);
        let later = apply(&table, Rules { now_ms: expired.next_ms, ..rules });
        prop_assert_eq!(later.snapshot_ids, expired.snapshot_ids);
    }
}
