//! Replay, gaps and the wait for acknowledgements.

use nilas_net::peer::Scope;

use super::*;

const TIMEOUT: Duration = Duration::from_millis(500);
const START: Monotonic = Monotonic(0);

fn scope() -> Scope {
    Scope { bucket: "lake".to_owned(), keys: Some(vec!["key".to_owned()]) }
}

fn log_with_members(kept_max: usize) -> EventLog {
    let mut log = EventLog::new(kept_max, TIMEOUT);
    log.set_members([1, 2].into_iter(), START);
    log
}

#[test]
fn a_write_waits_for_every_member() {
    let mut log = log_with_members(8);
    let number = log.append(Event::BeginWrite(scope()), START);
    let mut wait = log.wait_for(number, START);
    log.acknowledge(1, number, 0, START);
    assert!(wait.try_recv().is_err());
    log.acknowledge(2, number, 0, START);
    assert!(wait.try_recv().is_ok());
}

#[test]
fn a_member_that_missed_the_timeout_is_not_waited_for_until_it_has_caught_up() {
    let (mut log, later) = (log_with_members(8), START.after(TIMEOUT));
    log.acknowledge(2, 0, 0, START);
    log.append(Event::BeginWrite(scope()), START);
    let second = log.append(Event::BeginWrite(scope()), later);
    log.acknowledge(1, second, 0, later);
    assert!(log.wait_for(second, later).try_recv().is_ok());
    assert!(!log.is_current(2, later));
    assert_eq!(log.missing_acknowledgements(second), 1);

    log.acknowledge(2, second - 1, 0, later);
    assert!(!log.is_current(2, later), "it no longer lags, but has not heard of the second write");

    log.acknowledge(2, second, 0, later);
    let third = log.append(Event::BeginWrite(scope()), later);
    log.acknowledge(1, third, 0, later);
    assert!(log.wait_for(third, later).try_recv().is_err());
    assert!(log.is_current(2, later));
}

#[test]
fn events_are_replayed_while_they_are_kept_and_open_ones_after_that() {
    let mut log = log_with_members(2);
    let open = log.append(Event::BeginWrite(scope()), START);
    let begin = log.append(Event::BeginWrite(scope()), START);
    log.append(Event::EndWrite { begin, scope: scope(), is_ambiguous: false }, START);
    assert_eq!(log.resume(1, Some(open)), 2);
    assert_eq!(log.frames_from(2).unwrap().count(), 2);
    assert!(log.frames_from(open).is_none());
    for seen in [None, Some(0), Some(u64::MAX)] {
        assert_eq!(log.resume(1, seen), 4, "{seen:?}");
    }
    assert_eq!(log.open_before(4).count(), 1);
}
