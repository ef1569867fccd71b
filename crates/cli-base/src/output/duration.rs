//! Parses and formats durations as people type them: `500ms`, `30s`, `5m`, `12h`, `30d`.

use std::time::Duration;

const SECOND_MS: u64 = 1_000;
const MINUTE_MS: u64 = 60 * SECOND_MS;
const HOUR_MS: u64 = 60 * MINUTE_MS;
const DAY_MS: u64 = 24 * HOUR_MS;

/// Parses a duration: a whole number and its unit.
pub fn parse(text: &str) -> Result<Duration, String> {
    let digit_count = text.len() - text.trim_start_matches(|c: char| c.is_ascii_digit()).len();
    let (number, unit) = text.split_at(digit_count);

    let unit_ms = match unit {
        "ms" => 1,
        "s" => SECOND_MS,
        "m" => MINUTE_MS,
        "h" => HOUR_MS,
        "d" => DAY_MS,
        _ => return Err("write a whole number and ms, s, m, h or d, for example 30s".to_owned()),
    };

    let number: u64 =
        number.parse().map_err(|_| "the number is missing or too large".to_owned())?;
    number
        .checked_mul(unit_ms)
        .map(Duration::from_millis)
        .ok_or_else(|| "the duration is too long".to_owned())
}

/// Formats a duration in the largest unit that gives a whole number, such as `90s` or `2m`.
pub fn format(duration_ms: u64) -> String {
    let units = [(DAY_MS, "d"), (HOUR_MS, "h"), (MINUTE_MS, "m"), (SECOND_MS, "s")];
    for (unit_ms, unit) in units {
        if duration_ms >= unit_ms && duration_ms.is_multiple_of(unit_ms) {
            return format!("{}{unit}", duration_ms / unit_ms);
        }
    }
    format!("{duration_ms}ms")
}

/// Formats a duration, rounded down. A duration under an hour is rounded to seconds, one under a
/// day to minutes, and a longer one to hours. A duration under a second is not rounded.
pub fn format_rounded(duration_ms: u64) -> String {
    let precision_ms = match duration_ms {
        0..SECOND_MS => 1,
        SECOND_MS..HOUR_MS => SECOND_MS,
        HOUR_MS..DAY_MS => MINUTE_MS,
        _ => HOUR_MS,
    };
    format(duration_ms - duration_ms % precision_ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_round_trip() {
        for text in ["0ms", "250ms", "1500ms", "30s", "90s", "5m", "12h", "400d"] {
            let duration = parse(text).unwrap();
            assert_eq!(format(u64::try_from(duration.as_millis()).unwrap()), text);
        }
    }

    #[test]
    fn a_rounded_duration_has_one_unit() {
        for (ms, text) in [(35_163, "35s"), (3_600_999, "1h"), (86_401_807, "1d"), (7, "7ms")] {
            assert_eq!(format_rounded(ms), text);
        }
    }

    #[test]
    fn malformed_durations_are_rejected() {
        for text in ["", "30", "s", "-5s", "1.5s", "5 s", "99999999999999999999s"] {
            assert!(parse(text).is_err(), "{text}");
        }
        assert!(parse("18446744073709551615d").is_err());
    }
}
