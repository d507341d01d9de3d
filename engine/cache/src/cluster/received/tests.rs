//! Gaps that only other nodes' reports reveal, and the limits on open writes.

use super::*;

const UPTIME: Duration = Duration::from_secs(60);
const NOW: Monotonic = Monotonic(60_000_000_000);

fn report(number: u64, age: Duration) -> Progress {
    Progress { incarnation: 7, number, age_ms: age.as_millis() as u64 }
}

#[test]
fn a_reported_event_that_does_not_arrive_is_one_gap() {
    let mut received = Received::default();
    received.sender(7).advance(4, NOW);
    received.note_progress(report(5, Duration::ZERO), NOW, UPTIME);
    assert!(received.awaits_events() && !received.find_gap(NOW));
    assert!(received.find_gap(NOW.after(REPORT_GRACE)));
    received.note_progress(report(5, Duration::ZERO), NOW, UPTIME);
    assert!(!received.awaits_events() && !received.find_gap(NOW.after(UPTIME)));
}

#[test]
fn a_reported_event_that_arrives_in_time_is_no_gap() {
    let mut received = Received::default();
    received.note_progress(report(5, Duration::ZERO), NOW, UPTIME);
    received.sender(7).advance(5, NOW);
    assert!(!received.find_gap(NOW.after(REPORT_GRACE)));
}

#[test]
fn events_from_before_the_start_are_no_gap() {
    let mut received = Received::default();
    received.note_progress(report(5, 2 * UPTIME), NOW, UPTIME);
    assert!(!received.find_gap(NOW.after(REPORT_GRACE)));
}

#[test]
fn a_write_beyond_the_limit_holds_its_bucket() {
    let mut received = Received::default();
    let mut holds_keys = |number, count| {
        let scope = Scope { bucket: "lake".to_owned(), keys: Some(vec![String::new(); count]) };
        let held = received.begin(7, number, Open::Write(Arc::new(scope)));
        matches!(held, Some(Open::Write(scope)) if scope.keys.is_some())
    };
    assert!(holds_keys(1, OPEN_KEYS_MAX));
    assert!(!holds_keys(2, 1));
    received.end(7, 1);
    received.end(7, 2);
    assert_eq!((received.open_keys, received.open_count()), (0, 0));
}
