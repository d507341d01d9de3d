//! A valid cron expression in its time zone. A deploy checks it, and `workers::schedule` runs it.

use croner::Cron;
use croner::parser::{CronParser, FixedTimeRule, Year};
use jiff::Timestamp;
use jiff::tz::TimeZone;
use serde::{Deserialize, Serialize};

const EXPRESSION_BYTES_MAX: usize = 1024;
/// Stands for the tick that does not exist: the year 9000.
pub(crate) const NEVER: Timestamp = Timestamp::constant(221_845_392_000, 0);

/// What becomes of intervals that ended before a deploy, or during a pause or an outage.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Catchup {
    /// They are skipped.
    #[default]
    None,
    /// Each runs after the previous one has succeeded.
    Sequential,
    /// All run, within the deployment's concurrency.
    Parallel,
}

/// A valid cron trigger.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Schedule {
    pub expression: String,
    pub cron: Cron,
    pub zone: TimeZone,
    pub start: Option<Timestamp>,
    pub catchup: Catchup,
}

impl Schedule {
    /// The error says what to change.
    pub(crate) fn new(
        expression: &str,
        timezone: Option<&str>,
        start: Option<Timestamp>,
        catchup: Catchup,
    ) -> Result<Schedule, String> {
        let timezone = timezone.unwrap_or("UTC");
        let zone = TimeZone::get(timezone).ok().filter(|zone| zone.iana_name().is_some());
        let zone = zone.ok_or_else(|| {
            format!("the time zone {timezone:?} is unknown; use a name such as \"Europe/Berlin\"")
        })?;
        if expression.len() > EXPRESSION_BYTES_MAX {
            return Err(format!("shorten the cron expression to {EXPRESSION_BYTES_MAX} bytes"));
        }
        // As in Vixie cron, `30 2,14 * * *` names times of day, which a clock change neither skips nor repeats.
        let parser = CronParser::builder().fixed_time_rule(FixedTimeRule::NoWildcard);
        let parser = parser.year(Year::Disallowed).sloppy_ranges(true).build();
        let cron = parser.parse(expression).map_err(|error| {
            format!(
                "the cron expression {expression:?} is invalid ({error}); give minute, hour, day, \
                 month and weekday, such as \"0 * * * *\""
            )
        })?;
        if start.is_some_and(|start| start < Timestamp::UNIX_EPOCH) {
            return Err("the schedule starts before 1970; give a later start".to_owned());
        }
        let schedule = Schedule { expression: expression.to_owned(), cron, zone, start, catchup };
        if schedule.tick_after(start.unwrap_or(Timestamp::UNIX_EPOCH)) == NEVER {
            return Err(format!(
                "the cron expression {expression:?} never matches; check its day and month"
            ));
        }
        Ok(schedule)
    }

    /// Ticks are whole seconds, so searches start from one.
    pub(crate) fn local(&self, time: Timestamp) -> jiff::ZonedDateTime {
        Timestamp::from_second(time.as_second())
            .unwrap_or(time)
            .to_zoned_datetime(self.zone.clone())
    }

    pub(crate) fn tick_after(&self, time: Timestamp) -> Timestamp {
        let tick = self.cron.find_next_occurrence(&self.local(time), false);
        tick.map_or(NEVER, |tick| tick.timestamp())
    }
}
