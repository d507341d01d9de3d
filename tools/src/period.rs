//! Periods in the options that decide what is deleted or brought back.

use std::time::Duration;

use nilas_engine::config::parse_duration;

/// As in the configuration file, but `6M` is refused: it would mean minutes, and people write it for months.
pub(crate) fn parse_period(text: &str) -> Option<Duration> {
    let mut units = text.split(|it: char| !it.is_ascii_alphabetic());
    parse_duration(text).filter(|_| !units.any(|unit| unit == "M"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_may_mean_months_is_refused() {
        assert_eq!(parse_period("1h30m"), Some(Duration::from_mins(90)));
        assert_eq!(["6M", "1 M", "1M2s"].map(parse_period), [None; 3]);
    }
}
