//! Parses timestamps from databases, programs and spreadsheets. An ambiguous timestamp is reported,
//! not guessed. The exception is a date without a time, which is read as midnight UTC, because its
//! time zone changes it by less than a day.

use chrono::{DateTime, NaiveDate, NaiveTime};
use clap::ValueEnum;
use jeton_client::UnixMs;

use jeton_cli_base::output::time;

/// The earliest plausible timestamp, 2001-01-01. A smaller number is probably a count of days, or
/// of seconds from now.
const UNIX_MS_MIN: u64 = 978_307_200_000;
/// The latest plausible numeric timestamp, 2200-01-01. A larger number is probably in a finer unit
/// than milliseconds.
const UNIX_MS_MAX: u64 = 7_258_118_400_000;
/// The expiry time of a token that never expires.
pub const NEVER: UnixMs = UnixMs(u64::MAX);

const FORMAT_ERROR: &str = "is not a time: write it like 2027-01-15T08:00:00Z, or as Unix seconds";

/// The order of day and month in dates like 3/4/2027.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum DateOrder {
    /// Day, month, year.
    Dmy,
    /// Month, day, year.
    Mdy,
}

/// A timestamp parsed from the export.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ParsedTimestamp {
    Exact(UnixMs),
    /// A timestamp without a time zone, parsed as UTC.
    Local(UnixMs),
}

impl DateOrder {
    /// Infers the order of day and month from a date whose day is above 12. Returns `None` for
    /// other dates.
    pub fn infer(text: &str) -> Option<Self> {
        let (date, _) = split_date(text);
        match parse_date_numbers(date, &['/', '-'])? {
            [13..=31, ..=12, 1_000..3_000] => Some(Self::Dmy),
            [..=12, 13..=31, 1_000..3_000] => Some(Self::Mdy),
            _ => None,
        }
    }
}

/// Returns whether `text` begins with a date in the year 2001 or later.
pub fn is_date(text: &str) -> bool {
    // Accept dots as separators only if the text has at least ten characters, like `01.02.2027`.
    // Otherwise a version number such as `1.2.2027` would be mistaken for a date.
    let numbers = parse_date_numbers(
        split_date(text).0,
        if text.len() < 10 { &['-', '/'] } else { &['-', '/', '.'] },
    );
    matches!(numbers, Some([2_001..3_000, 1..=12, 1..=31] | [1..=31, 1..=31, 2_001..3_000]))
}

/// Parses a timestamp. An error is a sentence fragment, which the caller appends to the column's
/// name.
pub fn parse(text: &str, order: Option<DateOrder>) -> Result<ParsedTimestamp, &'static str> {
    // Recent spreadsheets put a narrow space before AM and PM.
    let text = text.replace(['\u{a0}', '\u{202f}'], " ").to_ascii_uppercase();
    if ["INFINITY", "+INFINITY", "NEVER"].contains(&&*text) {
        return Ok(ParsedTimestamp::Exact(NEVER));
    }

    // A Unix timestamp may have a fractional part, which is dropped.
    let (whole, fraction) = text.split_once(['.', ',']).unwrap_or((&text, "0"));
    let (unix_ms, has_zone) = if is_digits(whole) && is_digits(fraction) {
        (parse_unix_time(whole)?, true)
    } else {
        parse_date_time(&text, order)?
    };

    match u64::try_from(unix_ms) {
        Ok(unix_ms @ UNIX_MS_MIN..) if has_zone => Ok(ParsedTimestamp::Exact(UnixMs(unix_ms))),
        Ok(unix_ms @ UNIX_MS_MIN..) => Ok(ParsedTimestamp::Local(UnixMs(unix_ms))),
        _ if unix_ms == 0 => Err("is 0, which means 1970: leave it empty if there is no such time"),
        _ => Err("is before 2001: if it counts days or seconds from now, export it as a date"),
    }
}

fn parse_unix_time(digits: &str) -> Result<i64, &'static str> {
    match time::parse(digits) {
        Ok(UnixMs(unix_ms)) if unix_ms < UNIX_MS_MAX => Ok(unix_ms.cast_signed()),
        _ => Err("is after 2200: write Unix seconds or milliseconds, not a finer unit"),
    }
}

/// Parses a date with an optional time. Returns the Unix milliseconds, and whether they are
/// unambiguous. They are ambiguous if the text has a time of day but no time zone.
fn parse_date_time(text: &str, order: Option<DateOrder>) -> Result<(i64, bool), &'static str> {
    if let Ok(rfc2822) = DateTime::parse_from_rfc2822(text) {
        return Ok((rfc2822.timestamp_millis(), true));
    }

    let (date, rest) = split_date(text);
    let date = parse_date(date, order)?;
    // A date without a time is too coarse for the time zone to matter.
    if rest.is_empty() {
        return Ok((date.and_time(NaiveTime::MIN).and_utc().timestamp_millis(), true));
    }

    let patterns = ["%I:%M:%S%.f %p", "%I:%M %p", "%H:%M:%S%.f", "%H:%M"];
    let parsed =
        patterns.iter().find_map(|pattern| NaiveTime::parse_and_remainder(rest, pattern).ok());
    let (time, zone) = parsed.ok_or(FORMAT_ERROR)?;
    let local_time = date.and_time(time);

    // The offset may be followed by the zone's name, as in Go's `+0100 CET`.
    let mut zone_words = zone.split_whitespace();
    let offset = match (zone_words.next(), zone_words.next()) {
        (None, _) => return Ok((local_time.and_utc().timestamp_millis(), false)),
        (Some("UTC" | "GMT"), None) => "Z",
        (Some(offset), zone_name) if !zone_name.is_some_and(|name| name.contains(':')) => offset,
        _ => return Err(FORMAT_ERROR),
    };

    let timestamp =
        DateTime::parse_from_str(&format!("{local_time}{offset}"), "%Y-%m-%d %H:%M:%S%.f%#z");
    let unknown_zone_error =
        "has an unknown time zone: export it in UTC, or with an offset like +01:00";
    Ok((timestamp.map_err(|_| unknown_zone_error)?.timestamp_millis(), true))
}

fn parse_date(text: &str, order: Option<DateOrder>) -> Result<NaiveDate, &'static str> {
    let Some([first, second, third]) = parse_date_numbers(text, &['-', '/', '.']) else {
        // The month may be a name, as in `15-Jan-27`.
        let patterns = ["%d-%b-%y", "%d-%b-%Y"];
        return patterns
            .iter()
            .find_map(|pattern| NaiveDate::parse_from_str(text, pattern).ok())
            .ok_or(FORMAT_ERROR);
    };

    let year = if third < 100 { 2_000 + third } else { third };
    // The first number is the year if it has at least four digits.
    let has_year_first = text.find(['-', '/', '.']).is_some_and(|digit_count| digit_count >= 4);
    let (year, month, day) = match order {
        _ if has_year_first => (first, second, third),
        // Every locale that uses dots puts the day first.
        _ if text.contains('.') => (year, second, first),
        Some(DateOrder::Dmy) => (year, second, first),
        Some(DateOrder::Mdy) => (year, first, second),
        None => return Err("may begin with the day or the month: add --date-order dmy or mdy"),
    };

    if year > 9_999 {
        return Err(FORMAT_ERROR);
    }
    NaiveDate::from_ymd_opt(year.cast_signed(), month, day).ok_or(FORMAT_ERROR)
}

/// Splits a timestamp into its date and the rest, at the first whitespace or ISO 8601 `T`. A `T`
/// counts only before a digit, so that `15-OCT-27` stays whole.
fn split_date(text: &str) -> (&str, &str) {
    let precedes_digit = |index: usize| text[index + 1..].starts_with(|c: char| c.is_ascii_digit());
    let is_separator = |(index, c): &(usize, char)| {
        c.is_whitespace() || "Tt".contains(*c) && precedes_digit(*index)
    };
    match text.char_indices().find(is_separator) {
        Some((index, c)) => {
            (text[..index].trim_end_matches(','), text[index + c.len_utf8()..].trim())
        }
        None => (text, ""),
    }
}

/// Parses exactly three numbers that are separated by any of `separators`.
fn parse_date_numbers(date: &str, separators: &[char]) -> Option<[u32; 3]> {
    let mut parts = date.split(separators);
    let mut numbers = [0; 3];
    for number in &mut numbers {
        *number = parts.next()?.parse().ok()?;
    }
    if parts.next().is_some() { None } else { Some(numbers) }
}

pub fn is_digits(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

#[cfg(test)]
mod tests {
    use super::*;

    const EXPECTED_TIME: UnixMs = UnixMs(1_800_000_000_000);

    #[test]
    fn common_timestamp_formats_are_parsed() {
        for text in [
            "1800000000",
            "1800000000.75",
            "1800000000000",
            "2027-01-15T08:00:00Z",
            "2027-01-15t08:00z",
            "2027-01-15 08:00:00+00",
            "2027-01-15 09:30:00.000000+01:30",
            "2027-01-15 08:00:00 UTC",
            "2027-01-15 09:00:00 +0100 CET",
            "2027-01-15 03:00:00.0000000 -05:00",
            "Fri, 15 Jan 2027 08:00:00 GMT",
        ] {
            assert_eq!(parse(text, None), Ok(ParsedTimestamp::Exact(EXPECTED_TIME)), "{text}");
        }

        // These formats have no time zone.
        for text in [
            "2027-01-15 08:00:00",
            "2027/01/15 8:00",
            "15.01.2027 08:00",
            "15.01.27 08:00",
            "15/01/2027 08:00:00",
            "1/15/2027 8:00:00\u{202f}AM",
            "1/15/2027, 8:00 am",
            "15-Jan-27 08:00",
        ] {
            assert_eq!(
                parse(text, DateOrder::infer(text)),
                Ok(ParsedTimestamp::Local(EXPECTED_TIME)),
                "{text}"
            );
        }

        let midnight = UnixMs(EXPECTED_TIME.0 - 8 * 3_600_000);
        assert_eq!(parse("2027-01-15", None), Ok(ParsedTimestamp::Exact(midnight)));
        assert_eq!(
            parse("1/15/27 12:00 AM", Some(DateOrder::Mdy)),
            Ok(ParsedTimestamp::Local(midnight))
        );
        assert_eq!(parse("infinity", None), Ok(ParsedTimestamp::Exact(NEVER)));
    }

    #[test]
    fn wrong_units_and_ambiguous_dates_are_rejected() {
        for (message, texts) in [
            ("before 2001", "60000.5;20640304;2592000;1;1970-01-02;1969-01-01;202703041000"),
            ("after 2200", "1800000000000000;20270115080000;99999999999;638400000000000000000"),
            ("1970", "0;0.0"),
            ("--date-order", "3/4/2027;27/03/04 10:00"),
            ("time zone", "2027-01-15 08:00:00 CET;2027-01-15 08:00:00+0"),
            ("not a time", "soon;-1;1.8E+09;00:00.0;2027-02-30;58000-01-01;0000-00-00 00:00:00;é"),
        ] {
            for text in texts.split(';') {
                assert!(parse(text, None).is_err_and(|error| error.contains(message)), "{text}");
            }
        }
    }
}
