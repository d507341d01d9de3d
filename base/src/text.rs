//! Counts and durations as messages show them.

use std::time::Duration;

/// A count with its noun: `1 table`, `2 tables`. The noun must form its plural with an `s`.
pub fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// A duration in the units that a reader expects: `250ms`, `1.5s`, `1m30s`, `6h`. From one minute
/// on, fractions of a second are dropped.
pub fn human_duration(duration: Duration) -> String {
    let mut seconds = duration.as_secs();
    if duration.is_zero() {
        return "0s".to_owned();
    }
    if seconds < 60 {
        return format!("{duration:?}");
    }
    let mut text = String::new();
    for (unit, unit_seconds) in [('d', 86_400), ('h', 3600), ('m', 60), ('s', 1)] {
        if seconds >= unit_seconds {
            text.push_str(&(seconds / unit_seconds).to_string());
            text.push(unit);
            seconds %= unit_seconds;
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_count_of_one_is_singular() {
        assert_eq!([0, 1, 2].map(|it| counted(it, "table")), ["0 tables", "1 table", "2 tables"]);
    }

    #[test]
    fn durations_use_the_largest_units() {
        let cases = [
            (0, "0s"),
            (250, "250ms"),
            (1500, "1.5s"),
            (60_000, "1m"),
            (90_500, "1m30s"),
            (21_600_000, "6h"),
            (86_401_000, "1d1s"),
        ];
        for (millis, text) in cases {
            assert_eq!(human_duration(Duration::from_millis(millis)), text);
        }
    }
}
