//! The text of the cluster commands, from responses like those of the admin port.

use super::*;

/// A healthy member in `/admin/cluster`, with these fields changed.
pub(crate) fn member(name: &str, changes: Value) -> Value {
    let mut member = json!({
        "name": name, "address": "10.0.0.1:9002", "state": "active", "weight": 100, "share": 0.5,
        "is_self": false, "is_connected": true, "lag_events": 0, "lag_ms": 0, "is_lagging": false,
        "is_breaker_open": false, "agrees": true,
    });
    for (field, value) in changes.as_object().expect("an object") {
        member[field] = value.clone();
    }
    member
}

fn words(line: &str) -> String {
    line.split_whitespace().collect::<Vec<_>>().join(" ")
}

#[test]
fn status_shows_each_member_with_its_problems_and_escapes_names() {
    let members = [
        member("a", json!({"is_self": true})),
        member("b", json!({"lag_events": 3, "lag_ms": 900, "is_lagging": true, "agrees": false})),
        member(
            "c\x1b[2J\n",
            json!({"state": "dead", "weight": 0, "share": 0, "is_connected": false}),
        ),
    ];
    let traffic =
        json!({"requests": {"served": 7, "miss": 1, "timeout": 2}, "received_bytes": 2048});
    let text = status_text(&json!({"members": members, "is_caught_up": true, "traffic": traffic}));
    let lines: Vec<String> = text.lines().map(words).collect();
    assert_eq!(
        lines[1..4],
        [
            "a 10.0.0.1:9002 active 100 B 50.0 % - this node",
            "b 10.0.0.1:9002 active 100 B 50.0 % 900 ms (3 events) lagging, placement differs",
            r"c\u{1b}[2J\n 10.0.0.1:9002 dead 0 B 0.0 % -",
        ]
    );
    assert!(text.ends_with("10 requests (2 failed), 2 KiB received, 0 B sent"), "{text}");
}

#[test]
fn locate_takes_a_path_or_a_url_and_needs_a_key() {
    for object in ["lake/a b/c+d&e", "s3://lake/a b/c+d&e"] {
        let path = "/admin/cluster/locate?bucket=lake&key=a%20b%2Fc%2Bd%26e";
        assert_eq!(locate_path(object).as_deref(), Ok(path));
    }
    for object in ["", "lake", "s3://lake/", "/key", "https://lake/a"] {
        let error = locate_path(object).expect_err(object);
        assert!(error.contains("BUCKET/KEY"), "{error}");
    }
}

#[test]
fn the_ranking_marks_the_owner_or_says_that_there_is_none() {
    let text = ranking_text(&json!({"ranking": [member("b", json!({})), member("a", json!({}))]}));
    let lines: Vec<String> = text.lines().skip(1).map(words).collect();
    assert_eq!(lines, ["1 b 10.0.0.1:9002 owner", "2 a 10.0.0.1:9002"]);
    assert!(ranking_text(&json!({"ranking": []})).starts_with("No member owns keys"));
}

#[test]
fn drain_says_where_the_keys_go_and_when_the_node_stops() {
    let text = drain_text(&json!({"name": "a", "stops_in_ms": 599_001, "remaining_owners": 2}));
    for part in ["a is draining", "2 other members", "exits in 10m."] {
        assert!(text.contains(part), "{text}");
    }
    let text = drain_text(&json!({"name": "a", "was_draining": true, "remaining_owners": 0}));
    assert!(text.contains("already draining") && text.contains("No other member"), "{text}");
    let text = drain_text(&json!({"stops_in_ms": 1000, "waits_for_write_back": true}));
    assert!(text.contains("exits in 1s, or later if writes still depend on its store"), "{text}");
}
