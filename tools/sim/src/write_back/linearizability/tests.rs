//! The checker accepts good histories, rejects planted bad ones, and agrees with a search of all orders.

use nilas_base::Rng;

use super::*;

/// Writes 0 and 2 share an ETag, as do 1 and 3.
fn put(write: usize, start: u64, end: u64) -> Operation {
    let effect = Effect::Set(Some(Version { write, etag: write % 2 }));
    Operation { start, end, failed_at: OPEN, test: Test::Any, effect }
}

fn failed_put(write: usize, start: u64, failed_at: u64) -> Operation {
    Operation { failed_at, ..put(write, start, OPEN) }
}

fn put_if(test: Test, write: usize, start: u64, end: u64) -> Operation {
    Operation { test, ..put(write, start, end) }
}

fn delete(start: u64, end: u64) -> Operation {
    Operation { effect: Effect::Set(None), ..put(0, start, end) }
}

fn read(test: Test, start: u64, end: u64) -> Operation {
    Operation { start, end, failed_at: OPEN, test, effect: Effect::Read }
}

fn saw(write: usize, start: u64, end: u64) -> Operation {
    read(Test::Write(write), start, end)
}

#[test]
fn good_histories_are_accepted() {
    let histories: [&[Operation]; 7] = [
        &[failed_put(0, 0, 1), read(Test::Absent, 2, 3), saw(0, 50, 60)],
        &[failed_put(0, 0, 2), put(1, 1, 3), saw(1, 4, 5), saw(0, 50, 60)],
        &[read(Test::Absent, 0, 1), put(0, 2, 3), saw(0, 4, 5), delete(6, 7)],
        &[put(0, 0, 9), put(1, 1, 2), saw(1, 3, 4), saw(0, 5, 6)],
        &[put(0, 0, OPEN), put(1, 1, 2), saw(1, 3, 4), saw(0, 50, 60)],
        &[put(0, 0, OPEN), read(Test::Absent, 50, 60)],
        &[put(0, 0, OPEN), put_if(Test::Etag(0), 1, 1, OPEN), saw(1, 2, 3)],
    ];
    for history in histories {
        assert_eq!(check(history), Ok(()), "{history:?}");
    }
}

#[test]
fn planted_bad_histories_are_rejected_at_their_last_operation() {
    let histories: [(&str, &[Operation]); 11] = [
        ("a late failed write", &[failed_put(0, 0, 1), put(1, 2, 3), saw(0, 4, 5)]),
        ("a lost write", &[put(0, 0, 1), read(Test::Absent, 2, 3)]),
        ("a stale read", &[put(0, 0, 1), put(1, 2, 3), saw(0, 4, 5)]),
        ("stale headers", &[put(0, 0, 1), put(2, 2, 3), saw(0, 4, 5)]),
        ("a stale listing", &[put(0, 0, 1), put(1, 2, 3), read(Test::Etag(0), 4, 5)]),
        ("a read of the future", &[put(0, 5, 6), saw(0, 0, 1)]),
        ("a resurrection", &[put(0, 0, 1), delete(2, 3), read(Test::Present, 4, 5)]),
        ("a read that goes back", &[put(0, 0, 1), put(1, 2, OPEN), saw(1, 3, 4), saw(0, 5, 6)]),
        ("one write twice", &[put(0, 0, OPEN), saw(0, 1, 2), put(1, 3, 4), saw(0, 5, 6)]),
        ("two creates", &[put_if(Test::Absent, 0, 0, 5), put_if(Test::Absent, 1, 1, 6)]),
        ("a refusal without cause", &[put(0, 0, 1), read(Test::NotEtag(0), 2, 3)]),
    ];
    for (name, history) in histories {
        let (last, before) = history.split_last().unwrap();
        assert_eq!(check(history), Err(Rejection::Unexplained(*last)), "{name}");
        assert_eq!(check(before), Ok(()), "{name}");
    }
}

fn has_order(left: &[Operation], value: Option<Version>) -> bool {
    let may_be_first = |it: &Operation| left.iter().all(|other| it.start <= other.end);
    left.iter().all(|it| it.end == OPEN)
        || (0..left.len()).any(|at| {
            let mut rest = left.to_vec();
            let first = rest.remove(at);
            if first.end != OPEN && first.effect != Effect::Read {
                rest.retain(|it| first.start <= it.failed_at);
            }
            let next = if let Effect::Set(next) = first.effect { next } else { value };
            may_be_first(&first) && first.test.accepts(value) && has_order(&rest, next)
        })
}

#[test]
fn the_checker_agrees_with_a_search_of_all_orders() {
    let (mut rng, mut accepted) = (Rng::from_seed(1), 0);
    for _ in 0..20_000 {
        let draw = |write| {
            let (start, etag) = (rng.below(10), rng.below(2) as usize);
            let end = start + rng.below(5);
            let write_end = if rng.chance(1, 2) { OPEN } else { end };
            let tests = [Test::Absent, Test::Present, Test::Etag(etag), Test::NotEtag(etag)];
            let failed_at = if write_end == OPEN && rng.chance(1, 2) { end } else { OPEN };
            match (rng.below(6), tests[rng.below(4) as usize]) {
                (0 | 1, _) => Operation { failed_at, ..put(write, start, write_end) },
                (2, test) => Operation { failed_at, ..put_if(test, write, start, write_end) },
                (3, _) => Operation { failed_at, ..delete(start, write_end) },
                (4, test) => read(test, start, end),
                _ => saw(rng.below(7) as usize, start, end),
            }
        };
        let history: Vec<Operation> = (0..7).map(draw).collect();
        let is_accepted = check(&history).is_ok();
        assert_eq!(is_accepted, has_order(&history, None), "{history:?}");
        accepted += usize::from(is_accepted);
    }
    assert!((2000..18_000).contains(&accepted), "{accepted}");
}
