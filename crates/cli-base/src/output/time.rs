//! Parses times as people and programs write them: Unix seconds, Unix milliseconds, or RFC 3339.
//! All time flags use this parser, so they accept the same units.

use chrono::{DateTime, SecondsFormat};
use jeton_client::UnixMs;

/// The smallest number that is read as milliseconds. As seconds, it would be more than three
/// thousand years away.
const MILLISECONDS_FROM: u64 = 100_000_000_000;

/// Returns this machine's time.
#[allow(clippy::disallowed_types, reason = "the command line has the machine's clock")]
pub fn now() -> UnixMs {
    let since = std::time::SystemTime::now().duration_since(std::time::SystemTime::UNIX_EPOCH);
    UnixMs(since.map_or(0, |since| since.as_millis() as u64))
}

/// Parses a time.
pub fn parse(text: &str) -> Result<UnixMs, String> {
    let wrong = || {
        "write Unix seconds (1800000000), milliseconds (1800000000000) or a date and time with its \
         zone (2027-01-15T08:00:00Z)"
            .to_owned()
    };
    if !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit()) {
        let number: u64 = text.parse().map_err(|_| wrong())?;
        return Ok(UnixMs(if number < MILLISECONDS_FROM { number * 1_000 } else { number }));
    }
    date_time(text).map(UnixMs).ok_or_else(wrong)
}

/// Parses RFC 3339 §5.6. A blank may replace the `T`, and seconds may be missing.
fn date_time(text: &str) -> Option<u64> {
    let text = text.replacen(['t', ' '], "T", 1);
    let forms = ["%Y-%m-%dT%H:%M:%S%.f%#z", "%Y-%m-%dT%H:%M%#z"];
    let read = forms.iter().find_map(|form| DateTime::parse_from_str(&text, form).ok())?;
    u64::try_from(read.timestamp_millis()).ok()
}

/// Formats a time for a table, in UTC: `2027-01-15T08:00:00Z`.
pub fn show(unix_ms: u64) -> String {
    let at = i64::try_from(unix_ms).ok().and_then(DateTime::from_timestamp_millis);
    at.map_or_else(|| "never".to_owned(), |at| at.to_rfc3339_opts(SecondsFormat::Secs, true))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_time_has_many_spellings() {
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
        assert_eq!(parse("2000-02-29T23:59:60Z"), Ok(UnixMs(951_868_800_000)));
        assert_eq!(parse("0"), Ok(UnixMs(0)));
        assert_eq!(show(1_800_000_000_999), "2027-01-15T08:00:00Z");
        assert_eq!(show(u64::MAX), "never");
    }

    #[test]
    fn what_is_ambiguous_or_none_is_refused() {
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
