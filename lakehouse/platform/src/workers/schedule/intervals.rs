//! The ticks of a cron expression divide time into intervals, and each interval gets one job when it ends.
//!
//! This file has the arithmetic. Postgres holds each schedule's next interval, and the one after it always
//! starts at its end. That is why intervals join, whatever happens to the clocks or to the expression.

#[cfg(test)]
mod tests;

use std::time::Duration;

use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};
use serde_json::json;

use super::ranges::Ranges;
use crate::shared::cloud_event::CloudEvent;
use crate::shared::error::{ErrorKind, Result};
use crate::shared::schedule::{Catchup, NEVER, Schedule};

/// Without catchup, an interval still runs this long after its end, so that a restart skips nothing.
const LATENESS_MAX: SignedDuration = SignedDuration::from_mins(5);
/// The intervals of one schedule that get their jobs in one transaction.
const INTERVALS_AT_ONCE_MAX: usize = 100;
const MICROSECOND: SignedDuration = SignedDuration::from_micros(1);
const DAY: SignedDuration = SignedDuration::from_hours(24);
/// A clock change takes up to two hours from a day.
const SHORTEST_DAY: SignedDuration = SignedDuration::from_hours(22);

/// The time from `start` up to, but without, `end`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Interval {
    pub start: Timestamp,
    pub end: Timestamp,
}

impl Schedule {
    pub(crate) fn timezone(&self) -> &str {
        self.zone.iana_name().unwrap_or("UTC")
    }

    /// A time without an offset is in the schedule's zone.
    pub(crate) fn parse_time(&self, text: &str) -> Result<Timestamp> {
        let time = text.parse().or_else(|_| self.zone.to_timestamp(text.parse::<DateTime>()?));
        time.ok().filter(|time| *time >= Timestamp::UNIX_EPOCH).ok_or_else(|| {
            ErrorKind::InvalidInput.error(format!(
                "{text:?} is not a time since 1970; write 2026-01-31 or 2026-01-31T12:00:00Z"
            ))
        })
    }

    fn starting_at(&self, start: Timestamp) -> Interval {
        Interval { start, end: self.tick_after(start) }
    }

    pub(crate) fn containing(&self, time: Timestamp) -> Interval {
        let tick = self.cron.find_previous_occurrence(&self.local(time), true);
        self.starting_at(tick.map_or(time, |tick| tick.timestamp()))
    }

    pub(crate) fn last_ended(&self, now: Timestamp) -> Interval {
        self.containing(self.containing(now).start - SignedDuration::from_secs(1))
    }

    /// The first interval that starts at `time` or later.
    pub(crate) fn first_from(&self, time: Timestamp) -> Interval {
        let around = self.containing(time);
        if around.start == time { around } else { self.starting_at(around.end) }
    }

    /// `first`, and all intervals after it.
    pub(crate) fn intervals(&self, first: Interval) -> impl Iterator<Item = Interval> {
        std::iter::successors(Some(first), |previous| Some(self.starting_at(previous.end)))
    }

    /// All intervals that have any of the times.
    pub(crate) fn widen(&self, times: &Ranges) -> Ranges {
        let whole = |Interval { start, end }| Interval {
            start: self.containing(start).start,
            end: self.containing(end - MICROSECOND).end,
        };
        times.iter().map(whole).collect()
    }

    /// Divides the times at the ticks. A range that stems from another expression can begin or end between two ticks.
    pub(crate) fn cut(&self, times: &Ranges) -> impl Iterator<Item = Interval> {
        times.iter().flat_map(|range| {
            let all = self.intervals(self.starting_at(range.start));
            all.take_while(move |it| it.start < range.end)
                .map(move |it| Interval { start: it.start, end: it.end.min(range.end) })
        })
    }

    /// The last of those intervals.
    pub(crate) fn last_of(&self, times: &Ranges) -> Option<Interval> {
        let Interval { start, end } = times.iter().next_back()?;
        let last = self.containing(end - SignedDuration::from_micros(1));
        Some(Interval { start: last.start.max(start), end })
    }

    /// The times to which rows belong whose dates are `days`, which are whole days in UTC.
    /// A daily interval has the dates from that of its start to before that of its end, whatever its time of day.
    pub(crate) fn times_of_dates(&self, days: &Ranges) -> Ranges {
        let local = |time: Timestamp| {
            let midnight = TimeZone::UTC.to_datetime(time);
            self.zone.to_timestamp(midnight).unwrap_or(time)
        };
        let times = |days: Interval| {
            let last_second = local(days.start + DAY) - SignedDuration::from_secs(1);
            let owner = self.containing(last_second);
            let is_daily = owner.end.duration_since(owner.start) >= SHORTEST_DAY;
            let start = if is_daily { last_second } else { local(days.start) };
            Interval { start, end: local(days.end) }
        };
        days.iter().map(times).collect()
    }

    /// Lets each range end later, by the local clock or in elapsed time, whichever reaches further.
    pub(crate) fn prolong(&self, times: &Ranges, by: Duration) -> Ranges {
        let later = |Interval { start, end }| {
            let elapsed = end.checked_add(by).unwrap_or(NEVER);
            // The end itself can be the moment of a clock change.
            let last = self.zone.to_datetime(end - MICROSECOND).saturating_add(by);
            let by_clock = self.zone.to_ambiguous_timestamp(last).compatible();
            let by_clock = by_clock.map_or(NEVER, |it| it.min(NEVER) + MICROSECOND);
            Interval { start, end: elapsed.max(by_clock) }
        };
        times.iter().map(later).collect()
    }

    /// The first interval of a new schedule.
    pub(crate) fn first(&self, now: Timestamp) -> Interval {
        match self.start {
            Some(start) => self.resumed(self.first_from(start), now),
            None => self.containing(now),
        }
    }

    /// The next interval after a pause, which began when that was `next`.
    pub(crate) fn resumed(&self, next: Interval, now: Timestamp) -> Interval {
        if self.catchup == Catchup::None { self.skipped_to(next, now) } else { next }
    }

    /// The first interval from `next` on that has not ended by `time`.
    pub(crate) fn skipped_to(&self, next: Interval, time: Timestamp) -> Interval {
        if next.end > time {
            return next;
        }
        // After a change of the expression, `next` need not end at a tick.
        self.starting_at(self.containing(time).start.max(next.end))
    }

    /// The next interval once this schedule has replaced another, for which that was `next`.
    pub(crate) fn continued(&self, next: Interval, now: Timestamp) -> Interval {
        match self.start {
            Some(start) if start > next.start => self.first(now),
            _ if next.end <= now => next,
            // Ticks of the new expression that are already past start nothing.
            _ => Interval { start: next.start, end: self.tick_after(now.max(next.start)) },
        }
    }

    /// The intervals from `next` on that get a job now, and the interval that is next afterwards.
    pub(crate) fn due(&self, mut next: Interval, now: Timestamp) -> (Vec<Interval>, Interval) {
        if self.catchup == Catchup::None {
            next = self.skipped_to(next, self.last_ended(now).start.max(now - LATENESS_MAX));
        }
        let count_max = if self.catchup == Catchup::Sequential { 1 } else { INTERVALS_AT_ONCE_MAX };
        let ended = self.intervals(next).take_while(|interval| interval.end <= now);
        let due: Vec<Interval> = ended.take(count_max).collect();
        let following = due.last().map_or(next, |last| self.starting_at(last.end));
        (due, following)
    }

    /// Its identity omits the expression, so that writing `@hourly` for `0 * * * *` repeats no interval.
    pub(crate) fn event(&self, deployment: &str, Interval { start, end }: Interval) -> CloudEvent {
        let data = json!({
            "interval_start": start,
            "interval_end": end,
            "logical_date": start,
            "cron": self.expression,
            "timezone": self.timezone(),
        });
        let (source, id) = (format!("/deployments/{deployment}"), format!("{start}/{end}"));
        let mut event = CloudEvent::new("nilas.cron", &source, &id).with_data(&data);
        event.time = Some(end);
        event
    }
}
