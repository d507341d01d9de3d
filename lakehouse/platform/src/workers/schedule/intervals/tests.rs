//! Tests of intervals across clock changes, outages and changed expressions.

use jiff::ToSpan;
use proptest::prelude::*;

use super::*;

/// Among them are changes by half an hour, changes at midnight, and a skipped day.
const ZONES: [&str; 6] = [
    "Europe/Berlin",
    "America/New_York",
    "Australia/Lord_Howe",
    "America/Sao_Paulo",
    "America/Nuuk",
    "Pacific/Apia",
];
const EXPRESSIONS: [&str; 9] = [
    "0 * * * *",
    "0 0 * * *",
    "0 1 * * *",
    "30 2 * * *",
    "0 7-8 * * *",
    "20 */4 * * *",
    "0 */2 * * *",
    "0,30 1-3 * * *",
    "15 7,8,13,19 * * *",
];

fn at(text: &str) -> Timestamp {
    format!("{text}Z").parse().unwrap()
}

fn schedule(expression: &str, zone: &str, catchup: Catchup) -> Schedule {
    Schedule::new(expression, Some(zone), None, catchup).unwrap()
}

#[test]
fn a_daily_schedule_ticks_once_on_each_day_of_twenty_years() {
    for zone in &ZONES[..5] {
        let daily = schedule("15 2 * * *", zone, Catchup::Parallel);
        let first = daily.first_from(at("2010-01-01T00:00"));
        let days = daily.local(first.start).date().series(1.day()).take(7305);
        for (day, interval) in days.zip(daily.intervals(first)) {
            let wanted = day.at(2, 15, 0, 0);
            let earliest = daily.zone.to_ambiguous_zoned_datetime(wanted).earlier().unwrap();
            // A time that does not exist is replaced by the end of the gap.
            let expected = if earliest.datetime() == wanted {
                earliest.timestamp()
            } else {
                daily.zone.following(earliest.timestamp()).next().unwrap().timestamp()
            };
            assert_eq!(interval.start, expected, "{zone} {day}");
        }
    }
}

/// A restart or a backfill searches from any time, and must find the intervals that an undisturbed schedule has.
#[test]
fn intervals_join_around_each_clock_change_of_twenty_years() {
    for (zone, expression) in ZONES.iter().flat_map(|zone| EXPRESSIONS.map(|it| (zone, it))) {
        let schedule = schedule(expression, zone, Catchup::Parallel);
        let changes = schedule.zone.following(at("2010-01-01T00:00")).map(|it| it.timestamp());
        for change in changes.take_while(|change| *change < at("2030-01-01T00:00")) {
            let intervals = schedule.intervals(schedule.containing(change - 2.hours()));
            for interval in intervals.take_while(|it| it.start < change + 2.hours()) {
                let Interval { start, end } = interval;
                assert!(start < end, "{zone} {expression} {start}");
                let last = end - 1.millisecond();
                for time in [start, (change + 10.minutes()).clamp(start, last), last] {
                    assert_eq!(schedule.containing(time), interval, "{zone} {expression} {time}");
                }
            }
        }
    }
}

#[test]
fn each_policy_runs_its_intervals_after_an_outage() {
    let hours = |catchup, now| {
        let hourly = schedule("@hourly", "UTC", catchup);
        let (due, next) = hourly.due(hourly.starting_at(at("2026-01-01T00:00")), at(now));
        let hour = |interval: &Interval| hourly.local(interval.start).hour();
        (due.iter().map(hour).collect::<Vec<_>>(), hour(&next))
    };
    assert_eq!(hours(Catchup::Parallel, "2026-01-01T03:30"), (vec![0, 1, 2], 3));
    assert_eq!(hours(Catchup::Sequential, "2026-01-01T03:30"), (vec![0], 1));
    assert_eq!(hours(Catchup::None, "2026-01-01T03:30"), (vec![], 3));
    assert_eq!(hours(Catchup::None, "2026-01-01T03:04"), (vec![2], 3));
    assert_eq!(hours(Catchup::None, "2026-01-01T01:00"), (vec![0], 1));
}

#[test]
fn moving_a_tick_to_a_time_that_is_past_starts_no_run() {
    let next = Interval { start: at("2026-01-01T01:15"), end: at("2026-01-02T01:15") };
    let moved = schedule("15 2 * * *", "UTC", Catchup::Parallel);
    let expected = Interval { start: next.start, end: at("2026-01-02T02:15") };
    assert_eq!(moved.continued(next, at("2026-01-01T09:00")), expected);
}

#[test]
fn schedules_that_cannot_run_are_refused() {
    for expression in ["", "* * *", "61 * * * *", "*/0 * * * *", "0 0 30 2 *", "@reboot"] {
        let message = Schedule::new(expression, None, None, Catchup::None).unwrap_err();
        assert!(message.contains("cron expression"), "{message}");
    }
    assert!(Schedule::new("@daily", Some("Berlin"), None, Catchup::None).is_err());
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn intervals_join_across_deploys_and_outages(
        steps in prop::collection::vec((0..EXPRESSIONS.len(), 0..ZONES.len(), 0..200_000_i64, any::<bool>()), 1..12),
    ) {
        let mut now = at("2026-10-23T00:00");
        let mut next = schedule("@daily", "UTC", Catchup::None).first(now);
        let mut covered_until = next.start;
        for (expression, zone, seconds, skips) in steps {
            let catchup = if skips { Catchup::None } else { Catchup::Parallel };
            let deployed = schedule(EXPRESSIONS[expression], ZONES[zone], catchup);
            now += (seconds / 2).seconds();
            next = deployed.continued(next, now);
            now += (seconds / 2).seconds();
            let (due, following) = deployed.due(next, now);
            prop_assert!(due.iter().all(|interval| interval.end <= now) && following.end > now);
            for interval in due.iter().chain([&following]) {
                prop_assert!(interval.start == covered_until || (skips && interval.start > covered_until));
                prop_assert!(interval.start < interval.end);
                covered_until = interval.end;
            }
            (next, covered_until) = (following, following.start);
        }
    }
}
