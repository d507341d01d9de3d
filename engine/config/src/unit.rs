//! Sizes and durations as Kubernetes, Docker and Go users write them: `1.5TiB`, `10Gi`, `10 GB`, `1h30m`, `1.5s`.
//! A form that those tools read differently, such as `10G`, is refused, and `size_readings` names both meanings.

use std::time::Duration;

/// Units of size and their bytes, the largest first; matched without regard to case.
const SIZE_UNITS: &[(&str, u64)] = &[
    ("TiB", 1 << 40),
    ("GiB", 1 << 30),
    ("MiB", 1 << 20),
    ("KiB", 1 << 10),
    ("TB", 1_000_000_000_000),
    ("GB", 1_000_000_000),
    ("MB", 1_000_000),
    ("KB", 1_000),
    ("B", 1),
];

/// Units of time and their nanoseconds, the largest first.
const DURATION_UNITS: &[(&str, u64)] = &[
    ("d", 86_400_000_000_000),
    ("h", 3_600_000_000_000),
    ("m", 60_000_000_000),
    ("s", 1_000_000_000),
    ("ms", 1_000_000),
    ("us", 1_000),
    ("ns", 1),
];

/// Other spellings of the units of time.
const DURATION_ALIASES: &[(&str, &[&str])] = &[
    ("d", &["day", "days"]),
    ("h", &["hr", "hrs", "hour", "hours"]),
    ("m", &["min", "mins", "minute", "minutes"]),
    ("s", &["sec", "secs", "second", "seconds"]),
    ("us", &["\u{b5}s", "\u{3bc}s"]),
];

/// Keeps the product of a fraction and a unit within 128 bits.
const FRACTION_DIGITS_MAX: usize = 18;

/// Bytes of `text`, such as `64KiB` or `1.5Gi`, rounded down; `None` when it is not a size.
pub fn parse_size(text: &str) -> Option<u64> {
    let (number, unit, "") = split_term(text)? else { return None };
    let is_kubernetes = unit.len() == 2 && unit.ends_with(['i', 'I']);
    let unit = if is_kubernetes { format!("{unit}B") } else { unit.to_owned() };
    scaled(number, scale_of(&unit, SIZE_UNITS)?)
}

/// The duration that `text` names, such as `30ms`, `1.5s` or `1h30m`; `None` when it is not one.
pub fn parse_duration(text: &str) -> Option<Duration> {
    if text.trim() == "0" {
        return Some(Duration::ZERO);
    }
    let (mut text, mut nanos, mut previous_scale) = (text, 0_u64, u64::MAX);
    loop {
        let (number, unit, rest) = split_term(text)?;
        let is_alias = |names: &[&str]| names.iter().any(|name| name.eq_ignore_ascii_case(unit));
        let alias = DURATION_ALIASES.iter().find(|(_, names)| is_alias(names));
        let scale = scale_of(alias.map_or(unit, |(name, _)| name), DURATION_UNITS)?;
        // `1m30m` is a typing error more often than a sum.
        if scale >= previous_scale {
            return None;
        }
        nanos = nanos.checked_add(scaled(number, scale)?)?;
        if rest.is_empty() {
            return Some(Duration::from_nanos(nanos));
        }
        (text, previous_scale) = (rest, scale);
    }
}

/// Both meanings of a size such as `10G`, which is decimal in Kubernetes and binary in Docker.
pub(super) fn size_readings(text: &str) -> Option<String> {
    let (number, unit, "") = split_term(text).filter(|term| term.1.len() == 1)? else {
        return None;
    };
    let reading = |suffix: &str| {
        let spelling = format!("{number}{}{suffix}", unit.to_ascii_uppercase());
        Some(format!("{spelling} ({} bytes)", parse_size(&spelling)?))
    };
    Some(format!("{} or {}", reading("B")?, reading("iB")?))
}

/// Both likely meanings of a duration without a unit.
pub(super) fn duration_readings(text: &str) -> Option<String> {
    let (number, "", "") = split_term(text)? else { return None };
    scaled(number, 1).map(|_| format!("{number}s or {number}ms"))
}

/// Splits off the first number and its unit, and returns them with the rest.
fn split_term(text: &str) -> Option<(&str, &str, &str)> {
    let text = text.trim();
    let rest = text.trim_start_matches(|it: char| it.is_ascii_digit() || it == '.');
    let (number, rest) = (&text[..text.len() - rest.len()], rest.trim_start());
    let (unit, rest) =
        rest.split_at(rest.find(|it: char| !it.is_alphabetic()).unwrap_or(rest.len()));
    number.contains(|it: char| it.is_ascii_digit()).then_some((number, unit, rest))
}

fn scale_of(unit: &str, units: &[(&str, u64)]) -> Option<u64> {
    units.iter().find(|(name, _)| name.eq_ignore_ascii_case(unit)).map(|(_, scale)| *scale)
}

/// Multiplies a decimal number by `scale` in integers, so that `0.1s` is exact.
fn scaled(number: &str, scale: u64) -> Option<u64> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    if fraction.len() > FRACTION_DIGITS_MAX {
        return None;
    }
    let digits: u128 = format!("{whole}{fraction}").parse().ok()?;
    let product = digits.checked_mul(u128::from(scale))? / 10_u128.pow(fraction.len() as u32);
    u64::try_from(product).ok()
}

/// `bytes` in the largest binary unit that divides it.
pub fn size_text(bytes: u64) -> String {
    text(bytes, &SIZE_UNITS[..4], "B")
}

/// `duration` in the largest unit that divides it.
pub fn duration_text(duration: Duration) -> String {
    let nanos = u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX);
    if nanos == 0 { "0s".to_owned() } else { text(nanos, DURATION_UNITS, "ns") }
}

fn text(number: u64, units: &[(&str, u64)], smallest: &str) -> String {
    let whole = units.iter().find(|(_, scale)| number != 0 && number.is_multiple_of(*scale));
    match whole {
        Some((name, scale)) => format!("{}{name}", number / scale),
        None => format!("{number}{smallest}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn sizes_need_a_known_unit() {
        let cases = [
            ("64KiB", Some(65_536)),
            ("2 GiB", Some(2 << 30)),
            ("1GB", Some(1_000_000_000)),
            ("1kb", Some(1000)),
            ("0B", Some(0)),
            ("64", None),
            ("64K", None),
            ("KiB", None),
            ("1.5TiB", Some(3 << 39)),
            ("10Gi", Some(10 << 30)),
            ("10 GB", Some(10_000_000_000)),
            (".5mi", Some(1 << 19)),
            ("1.2.3GiB", None),
            ("1,5GiB", None),
            ("1GiB2MiB", None),
            ("-1GiB", None),
            ("", None),
            ("99999999999999999999B", None),
            ("99999999999TiB", None),
            ("1GiB!", None),
            ("1 G iB", None),
        ];
        for (text, expected) in cases {
            assert_eq!(parse_size(text), expected, "{text:?}");
        }
    }

    #[test]
    fn durations_need_a_known_unit() {
        let cases = [
            ("5s", Some(Duration::from_secs(5))),
            ("30ms", Some(Duration::from_millis(30))),
            ("15m", Some(Duration::from_secs(900))),
            ("2h", Some(Duration::from_secs(7200))),
            ("1d", Some(Duration::from_secs(86_400))),
            ("0s", Some(Duration::ZERO)),
            ("0", Some(Duration::ZERO)),
            ("1h30m", Some(Duration::from_secs(5400))),
            ("1h 30 min", Some(Duration::from_secs(5400))),
            ("1.5s", Some(Duration::from_millis(1500))),
            ("0.1s", Some(Duration::from_millis(100))),
            ("250µs", Some(Duration::from_micros(250))),
            ("5M", Some(Duration::from_secs(300))),
            ("1h30", None),
            ("1m30m", None),
            ("", None),
            ("5", None),
            ("5 parsecs", None),
            ("s", None),
            ("1e3s", None),
        ];
        for (text, expected) in cases {
            assert_eq!(parse_duration(text), expected, "{text:?}");
        }
    }

    proptest! {
        #[test]
        fn what_is_written_reads_back(bytes: u64, nanos: u64) {
            prop_assert_eq!(parse_size(&size_text(bytes)), Some(bytes));
            let duration = Duration::from_nanos(nanos);
            prop_assert_eq!(parse_duration(&duration_text(duration)), Some(duration));
        }

        #[test]
        fn no_text_panics(text in "\\PC*|([0-9.]{0,24} ?(G|Gi|TiB|d|m|µs|é)?){0,3}") {
            let _ = (parse_size(&text), parse_duration(&text));
            let _ = (size_readings(&text), duration_readings(&text));
        }
    }
}
