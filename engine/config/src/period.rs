//! Periods in the options that decide what is deleted or brought back.

use std::time::Duration;

use crate::parse_duration;

/// As in the configuration file, but `6M` is refused: it would mean minutes, and people write it for months.
/// The error says what to write instead.
pub fn parse_period(text: &str) -> Result<Duration, &'static str> {
    if text.split(|it: char| !it.is_ascii_alphabetic()).any(|unit| unit == "M") {
        return Err(
            "M could mean minutes or months; write minutes as 6m, and months in days, as 180d",
        );
    }
    parse_duration(text).ok_or("expected a period with a unit, such as 7d or 36h")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_may_mean_months_is_refused() {
        for text in ["1h30m", "90m", "90MIN", "1H30m", "5400000MS"] {
            assert_eq!(parse_period(text), Ok(Duration::from_mins(90)), "{text}");
        }
        for text in ["6M", "1 M", "1M2s"] {
            assert!(parse_period(text).is_err_and(|advice| advice.contains("months")), "{text}");
        }
    }
}
