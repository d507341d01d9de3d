//! Filters against examples, and the fuzz target's laws on generated JSON.
//! The end-to-end tests compare random filters with a model.

use proptest::prelude::*;
use serde_json::{Value, json};

use super::Filter;

#[path = "../../../../net/fuzz/targets/filter.rs"]
mod target;

#[test]
fn operators_match_values_and_the_elements_of_lists() {
    let metadata =
        json!({"n": 2, "id": 9007199254740993_u64, "s": "abc", "l": ["x", 5], "b": true});
    for (filter, expected) in [
        (json!({"n": 2.0, "b": true}), true),
        (json!({"n": "2"}), false),
        (json!({"id": 9007199254740992_u64}), false),
        (json!({"n": {"$gt": 1.5, "$lte": 2}}), true),
        (json!({"n": {"$gte": 2, "$lt": 2}}), false),
        (json!({"s": {"$gt": 0}}), false),
        (json!({"s": {"$startsWith": "ab"}}), true),
        (json!({"l": "x"}), true),
        (json!({"l": {"$ne": "x"}}), false),
        (json!({"l": {"$in": [4, 5]}}), true),
        (json!({"absent": {"$nin": [1], "$exists": false}}), true),
        (json!({"$or": [{"n": 3}, {"$and": [{"b": {"$ne": false}}]}]}), true),
    ] {
        let parsed = Filter::parse(&filter.to_string(), &[]).unwrap();
        assert_eq!(parsed.matches(&metadata.to_string()), expected, "{filter}");
    }
}

#[test]
fn an_error_names_the_operator_or_key() {
    for (filter, named) in [
        (json!({"a": {"$regex": "x"}}), "$regex"),
        (json!({"$not": [{"a": 1}]}), "$not"),
        (json!({"$or": [{"a": 1}, {"text": 1}]}), "\"text\""),
        (json!({"$and": []}), "$and"),
        (json!({"a": {"$in": []}}), "$in"),
        (json!({"a": {"$gt": "1"}}), "$gt"),
        (json!({"a": [1]}), "$eq"),
        (json!({"a": {}}), "\"a\""),
        (json!({}), "at least one"),
    ] {
        let error = Filter::parse(&filter.to_string(), &["text".to_owned()]).unwrap_err();
        assert!(error.contains(named), "{filter}: {error}");
    }
    assert!(Filter::parse(&"{\"$or\":[".repeat(10_000), &[]).is_err());
}

fn any_json() -> impl Strategy<Value = Value> {
    let scalar = prop_oneof![
        any::<bool>().prop_map(Value::from),
        (-2..3_i64).prop_map(Value::from),
        (-4..5_i32).prop_map(|halves| Value::from(f64::from(halves) / 2.0)),
        "[ab]{0,2}".prop_map(Value::from),
    ];
    let name = "[ab]|[ab]|[$](and|or|eq|ne|gt|gte|lt|lte|in|nin|exists|startsWith|other)";
    scalar.prop_recursive(4, 16, 2, move |inner| {
        prop_oneof![
            1 => prop::collection::vec(inner.clone(), 0..3).prop_map(Value::from),
            3 => prop::collection::vec((name, inner), 0..3).prop_map(Value::from_iter),
        ]
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(4000))]

    #[test]
    fn any_json_is_refused_or_obeys_the_laws(filter in any_json(), value in any_json()) {
        for filter in [json!({"a": filter}), filter] {
            target::run(format!("{filter}\n{}", json!({"a": value})).as_bytes());
        }
    }
}

/// A fuzzer that starts without valid filters reaches about half as much code.
#[test]
fn the_fuzz_corpus_holds_filters_that_match_their_metadata() {
    for input in [
        include_str!("../../../../net/fuzz/corpus/filter/equality"),
        include_str!("../../../../net/fuzz/corpus/filter/nested"),
        include_str!("../../../../net/fuzz/corpus/filter/ranges"),
    ] {
        let (filter, metadata) = input.split_once('\n').unwrap();
        assert!(Filter::parse(filter, &[]).unwrap().matches(metadata), "{input}");
        target::run(input.as_bytes());
    }
}
