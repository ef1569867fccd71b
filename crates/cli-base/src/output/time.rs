//! Parses times as people and programs write them: Unix seconds, Unix milliseconds, or RFC 3339.
//! All time flags use this parser, so they accept the same units.

use chrono::{DateTime, SecondsFormat};
use jeton_client::UnixMs;

/// Timestamps from this value upwards are read as Unix milliseconds, and smaller ones as seconds.
/// Read as seconds, this value would be more than three thousand years in the future.
const MILLISECONDS_THRESHOLD: u64 = 100_000_000_000;

/// Returns this machine's time.
#[allow(clippy::disallowed_types, reason = "the command line has the machine's clock")]
pub fn now() -> UnixMs {
    let since_epoch =
        std::time::SystemTime::now().duration_since(std::time::SystemTime::UNIX_EPOCH);
    UnixMs(since_epoch.map_or(0, |since_epoch| since_epoch.as_millis() as u64))
}

/// Parses a timestamp in Unix seconds, Unix milliseconds or RFC 3339.
pub fn parse(text: &str) -> Result<UnixMs, String> {
    let format_error = || {
        "write Unix seconds (1800000000), milliseconds (1800000000000) or a date and time with its \
         zone (2027-01-15T08:00:00Z)"
            .to_owned()
    };

    if !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit()) {
        let number: u64 = text.parse().map_err(|_| format_error())?;
        return Ok(UnixMs(if number < MILLISECONDS_THRESHOLD { number * 1_000 } else { number }));
    }
    parse_rfc3339(text).map(UnixMs).ok_or_else(format_error)
}

/// Parses RFC 3339 §5.6. Returns Unix milliseconds. A space may replace the `T`, and seconds may be
/// missing.
fn parse_rfc3339(text: &str) -> Option<u64> {
    let text = text.replacen(['t', ' '], "T", 1);
    let patterns = ["%Y-%m-%dT%H:%M:%S%.f%#z", "%Y-%m-%dT%H:%M%#z"];
    let parsed =
        patterns.iter().find_map(|pattern| DateTime::parse_from_str(&text, pattern).ok())?;
    u64::try_from(parsed.timestamp_millis()).ok()
}

/// Formats a time for a table, in UTC: `2027-01-15T08:00:00Z`. A value beyond the range of dates,
/// such as `u64::MAX`, becomes `never`.
pub fn format(unix_ms: u64) -> String {
    let time = i64::try_from(unix_ms).ok().and_then(DateTime::from_timestamp_millis);
    time.map_or_else(|| "never".to_owned(), |time| time.to_rfc3339_opts(SecondsFormat::Secs, true))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_seconds_milliseconds_and_rfc3339() {
        for text in [
            "1800000000",
            "1800000000000",
            "2027-01-15T08:00:00Z",
            "2027-01-15 08:00:00.000z",
            "2027-01-15T09:30:00+01:30",
            "2027-01-15T03:00:00.0-0500",
            "2027-01-15T08:00Z",
        ] {
            assert_eq!(parse(text), Ok(UnixMs(1_800_000_000_000)), "{text}");
        }

        assert_eq!(parse("1970-01-01T00:00:00.25Z"), Ok(UnixMs(250)));
        // A leap second on a leap day.
        assert_eq!(parse("2000-02-29T23:59:60Z"), Ok(UnixMs(951_868_800_000)));
        assert_eq!(parse("0"), Ok(UnixMs(0)));

        assert_eq!(format(1_800_000_000_999), "2027-01-15T08:00:00Z");
        assert_eq!(format(u64::MAX), "never");
    }

    #[test]
    fn ambiguous_and_invalid_times_are_rejected() {
        for text in [
            "",
            "soon",
            "-5",
            "1.5",
            "2027-01-15",
            "2027-01-15T08:00:00",
            "15.01.2027 08:00Z",
            "2027-13-01T00:00:00Z",
            "2027-02-29T00:00:00Z",
            "2027-01-15T24:00:00Z",
            "1969-12-31T23:59:59Z",
            "2027-01-15T08:00:00+1",
            "99999999999999999999",
            "2027-01-15T08:00:00.Z",
            "é027-01-15T08:00:00Z",
        ] {
            assert!(parse(text).is_err(), "{text}");
        }
    }
}
