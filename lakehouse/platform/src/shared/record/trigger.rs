//! Reads the `[[trigger]]` entries of a record.
//! Whether their tables and secrets exist is checked later, by the registry.

use std::ops::RangeInclusive;
use std::time::Duration;

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use nilas_config::parse_duration;
use toml::de::DeValue;

use super::document::{Entry, Result};
use super::parse::{check_keys, name, table, variable};
use super::{Catchup, Cron, Trigger};
use crate::shared::cloud_event::COMMIT_TYPE;

const TRIGGERS_MAX: usize = 32;
const BATCH_DEFAULT: u32 = 100;
const BATCH: RangeInclusive<u32> = 1..=1000;
/// Well below the time for which messages are kept.
const WAIT_MAX: Duration = Duration::from_secs(24 * 3600);
const ATTRIBUTE_BYTES_MAX: usize = 512;
/// The keys of each kind of trigger. The first one selects the kind.
const KEYS: [&[&str]; 4] = [
    &["cron", "timezone", "start", "catchup"],
    &["webhook"],
    &["event", "source", "subject", "existing"],
    &["queue", "batch", "wait"],
];
const CATCHUPS: [(&str, Catchup); 3] =
    [("none", Catchup::None), ("sequential", Catchup::Sequential), ("parallel", Catchup::Parallel)];

pub(super) fn triggers(section: Entry<'_>) -> Result<Vec<Trigger>> {
    let entries = section.items();
    let entries =
        entries.map_err(|_| section.expected("a heading in double brackets: [[trigger]]"))?;
    let mut triggers: Vec<Trigger> = Vec::new();
    for entry in entries {
        if triggers.len() == TRIGGERS_MAX {
            return Err(entry.error(format!("a deployment has at most {TRIGGERS_MAX} triggers")));
        }
        let trigger = trigger(entry)?;
        if let Some(conflict) = triggers.iter().find_map(|earlier| conflict(earlier, &trigger)) {
            return Err(entry.error(conflict));
        }
        triggers.push(trigger);
    }
    Ok(triggers)
}

fn conflict(earlier: &Trigger, later: &Trigger) -> Option<&'static str> {
    match (earlier, later) {
        (Trigger::Cron(_), Trigger::Cron(_)) => {
            Some("a deployment has at most one schedule; combine them, as in \"0 8,20 * * *\"")
        }
        (Trigger::Webhook { .. }, Trigger::Webhook { .. }) => {
            Some("a deployment has at most one webhook; remove this one")
        }
        (Trigger::Queue { queue: one, .. }, Trigger::Queue { queue: other, .. })
            if one == other =>
        {
            Some("this queue has a trigger already; remove this one")
        }
        _ if earlier == later => Some("this trigger repeats an earlier one; remove it"),
        _ => None,
    }
}

fn trigger(entry: Entry<'_>) -> Result<Trigger> {
    check_keys(entry, &KEYS.concat())?;
    let mut kinds = KEYS.iter().filter_map(|keys| Some((entry.get(keys[0])?, keys)));
    let (Some((selector, keys)), None) = (kinds.next(), kinds.next()) else {
        return Err(
            entry.error("each [[trigger]] needs exactly one of cron, webhook, event and queue")
        );
    };
    check_keys(entry, keys)?;
    match selector.key {
        "cron" => schedule(entry, selector).map(Trigger::Cron),
        "webhook" => Ok(Trigger::Webhook { secret: variable(selector, &selector.text()?)? }),
        "event" => event(entry, selector),
        _ => {
            let batch = entry.optional("batch", |it| it.count(BATCH))?;
            Ok(Trigger::Queue {
                queue: name(selector)?,
                batch: batch.unwrap_or(BATCH_DEFAULT),
                wait_ms: entry.optional("wait", wait_ms)?,
            })
        }
    }
}

fn wait_ms(entry: Entry<'_>) -> Result<u32> {
    match entry.value.as_str().and_then(parse_duration) {
        Some(wait) if wait <= WAIT_MAX => Ok(wait.as_millis() as u32),
        _ => Err(entry.expected("a duration of at most \"24h\", such as \"10s\"")),
    }
}

fn schedule(entry: Entry<'_>, expression: Entry<'_>) -> Result<Cron> {
    let zone = entry.optional("timezone", time_zone)?.unwrap_or(TimeZone::UTC);
    let cron = Cron {
        cron: expression.text()?.split_whitespace().collect::<Vec<_>>().join(" "),
        timezone: zone.iana_name().unwrap_or("UTC").to_owned(),
        start: entry.optional("start", |it| instant(it, &zone))?,
        catchup: entry.optional("catchup", |it| it.choice(&CATCHUPS))?.unwrap_or(Catchup::None),
    };
    cron.schedule().map_err(|cause| expression.error(cause))?;
    Ok(cron)
}

fn time_zone(entry: Entry<'_>) -> Result<TimeZone> {
    let zone = TimeZone::get(&entry.text()?).ok().filter(|zone| zone.iana_name().is_some());
    zone.ok_or_else(|| entry.expected("an IANA time zone, such as \"Europe/Berlin\""))
}

/// A date or time without an offset is in the schedule's zone.
fn instant(entry: Entry<'_>, zone: &TimeZone) -> Result<Timestamp> {
    let text = match entry.value {
        DeValue::Datetime(datetime) => datetime.to_string(),
        other => other.as_str().unwrap_or_default().to_owned(),
    };
    let local = || zone.to_timestamp(text.parse::<DateTime>().ok()?).ok();
    let instant = text.parse().ok().or_else(local).filter(|it| *it >= Timestamp::UNIX_EPOCH);
    instant.ok_or_else(|| entry.expected("a date or time since 1970, such as 2026-01-01T00:00:00Z"))
}

fn event(entry: Entry<'_>, selector: Entry<'_>) -> Result<Trigger> {
    let event_type = attribute(selector)?;
    if event_type != COMMIT_TYPE && event_type.starts_with("org.apache.iceberg.snapshot") {
        return Err(selector.error(format!("unknown type of event; did you mean {COMMIT_TYPE}?")));
    }
    if event_type == COMMIT_TYPE
        && let Some(subject) = entry.get("subject")
        && table(subject)?.is_system()
    {
        return Err(subject.error("commits to nilas_sys trigger nothing; use a schedule"));
    }
    if let Some(existing) = entry.get("existing")
        && (event_type != COMMIT_TYPE || entry.get("subject").is_none())
    {
        return Err(existing
            .error(format!("existing needs the event {COMMIT_TYPE}, and a table as subject")));
    }
    Ok(Trigger::Event {
        existing: entry.optional("existing", |it| it.boolean())?.unwrap_or(false),
        event_type,
        source: entry.optional("source", attribute)?,
        subject: entry.optional("subject", attribute)?,
    })
}

fn attribute(entry: Entry<'_>) -> Result<String> {
    let text = entry.text()?;
    if text.is_empty() || text.len() > ATTRIBUTE_BYTES_MAX {
        return Err(entry.expected(format!("text of 1 to {ATTRIBUTE_BYTES_MAX} bytes")));
    }
    if text.contains('*') {
        return Err(entry.expected("an exact value, without *; add a trigger for each value"));
    }
    Ok(text)
}
