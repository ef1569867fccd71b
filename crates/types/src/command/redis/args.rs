//! Reads the arguments of a command of the Redis protocol.

use bytes::Bytes;

use super::{MemberScan, NewExpiry, RedisError};
use crate::ids::{DurationMs, UnixMs};
use crate::limits;

/// The longest allowed TTL in milliseconds: `i64::MAX` minus the Unix time of the end of the year
/// 9999. Adding the current time to a TTL therefore can't overflow an `i64`.
const TTL_MS_MAX: i64 = i64::MAX - 253_402_300_799_999;

/// A cursor over the arguments of a command.
pub struct Args<'a> {
    command: &'static str,
    rest: &'a [Bytes],
    /// The seed for commands that choose random elements.
    pub(super) seed: u64,
}

impl<'a> Args<'a> {
    pub(super) fn new(command: &'static str, rest: &'a [Bytes], seed: u64) -> Self {
        Self { command, rest, seed }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    fn next(&mut self) -> Result<&'a Bytes, RedisError> {
        let (next, rest) = self.rest.split_first().ok_or(RedisError::Syntax)?;
        self.rest = rest;
        Ok(next)
    }

    /// Takes the next argument as a byte string. It need not be UTF-8.
    pub(super) fn text(&mut self) -> Result<Bytes, RedisError> {
        self.next().cloned()
    }

    /// Takes all remaining arguments.
    pub(super) fn take_remaining(&mut self) -> Vec<Bytes> {
        std::mem::take(&mut self.rest).to_vec()
    }

    /// Takes the next `count` arguments.
    pub(super) fn take(&mut self, count: usize) -> Result<Vec<Bytes>, RedisError> {
        let (taken, rest) = self.rest.split_at_checked(count).ok_or(RedisError::Syntax)?;
        self.rest = rest;
        Ok(taken.to_vec())
    }

    /// Takes all remaining arguments as pairs. Fails if there are none, or if their number is odd.
    pub(super) fn pairs(&mut self) -> Result<Vec<(Bytes, Bytes)>, RedisError> {
        let (pairs, rest) = std::mem::take(&mut self.rest).as_chunks::<2>();
        if pairs.is_empty() || !rest.is_empty() {
            return Err(RedisError::arity(self.command));
        }
        Ok(pairs.iter().map(|[name, value]| (name.clone(), value.clone())).collect())
    }

    pub(super) fn int(&mut self) -> Result<i64, RedisError> {
        integer(self.next()?).ok_or(RedisError::NotInteger)
    }

    /// Parses a non-negative element count.
    pub(super) fn count(&mut self) -> Result<u64, RedisError> {
        u64::try_from(self.int()?).map_err(|_| RedisError::NotPositive)
    }

    /// Parses the next argument as a non-negative integer. `option` is the name to use in the error
    /// message.
    pub(super) fn parse_non_negative(&mut self, option: &str) -> Result<u64, RedisError> {
        let number = integer(self.next()?).and_then(|number| u64::try_from(number).ok());
        number.ok_or_else(|| RedisError::new(&format!("ERR {option} can't be negative")))
    }

    /// Parses an element count, if an argument remains.
    pub(super) fn optional_count(&mut self) -> Result<Option<u64>, RedisError> {
        if self.is_empty() { Ok(None) } else { self.count().map(Some) }
    }

    /// Parses the number of random elements to return, if an argument remains. A negative number
    /// allows duplicates.
    pub(super) fn parse_random_count(&mut self) -> Result<Option<i64>, RedisError> {
        if self.is_empty() {
            return Ok(None);
        }

        let count = self.int()?;
        let max = limits::KEY_CHOICES_MAX as i64;
        if count < -max {
            let message = format!("ERR value is out of range: ask for up to {max}");
            return Err(RedisError::over_limit("KEY_CHOICES_MAX", &message));
        }
        Ok(Some(count))
    }

    pub(super) fn float(&mut self) -> Result<f64, RedisError> {
        float(self.next()?).ok_or(RedisError::NotFloat)
    }

    /// Takes the next argument and returns it in upper case, or returns `None` if no argument
    /// remains.
    pub(super) fn next_option(&mut self) -> Option<String> {
        let next = self.next().ok()?;
        Some(String::from_utf8_lossy(next).to_ascii_uppercase())
    }

    /// Consumes the next argument if it equals `word`, ignoring case. Returns whether it did.
    pub(super) fn skip_keyword(&mut self, word: &str) -> bool {
        let is_match =
            self.rest.first().is_some_and(|next| next.eq_ignore_ascii_case(word.as_bytes()));
        if is_match {
            self.rest = &self.rest[1..];
        }
        is_match
    }

    /// Consumes the next argument if it is one of the `keywords`, and returns the value that is
    /// paired with that keyword.
    pub(super) fn one_of<T, const N: usize>(&mut self, keywords: [(&str, T); N]) -> Option<T> {
        for (word, value) in keywords {
            if self.skip_keyword(word) {
                return Some(value);
            }
        }
        None
    }

    /// Parses `numkeys`, and takes that many key names.
    pub(super) fn counted_names(&mut self) -> Result<Vec<Bytes>, RedisError> {
        let Ok(count @ 1..) = usize::try_from(self.int()?) else {
            let message =
                format!("ERR at least 1 input key is needed for '{}' command", self.command);
            return Err(RedisError::new(&message));
        };
        self.take(count)
    }

    /// Parses the arguments of `HSCAN`, `SSCAN` or `ZSCAN`. `COUNT` is validated, but ignored.
    pub(super) fn scan(&mut self) -> Result<MemberScan, RedisError> {
        let name = self.text()?;
        let cursor = integer(self.next()?).ok_or_else(|| RedisError::new("ERR invalid cursor"))?;

        let mut pattern = None;
        let mut with_values = true;
        while let Some(option) = self.next_option() {
            match &*option {
                "MATCH" => pattern = Some(self.text()?),
                "NOVALUES" if self.command == "hscan" => with_values = false,
                "COUNT" if self.int()? > 0 => {}
                _ => return Err(RedisError::Syntax),
            }
        }

        Ok(MemberScan { name, pattern, cursor: cursor.cast_unsigned(), with_values })
    }

    /// Parses an expiry of at least `min_ms` milliseconds. `unit` is `EX`, `PX`, `EXAT` or `PXAT`.
    pub(super) fn expiry(&mut self, unit: &str, min_ms: i64) -> Result<NewExpiry, RedisError> {
        let (is_absolute, ms_per_unit) = match unit {
            "EX" => (false, 1_000),
            "PX" => (false, 1),
            "EXAT" => (true, 1_000),
            "PXAT" => (true, 1),
            _ => return Err(RedisError::Syntax),
        };

        let max = if is_absolute { i64::MAX } else { TTL_MS_MAX };
        let ms = self.int()?.checked_mul(ms_per_unit).filter(|ms| (min_ms..=max).contains(ms));
        let command = self.command;
        let ms = ms.ok_or_else(|| {
            RedisError::new(&format!("ERR invalid expire time in '{command}' command"))
        })?;

        // An expiry of zero or less becomes the Unix epoch, so the key expires at once.
        let ms = u64::try_from(ms).unwrap_or_default();
        Ok(if is_absolute || ms == 0 {
            NewExpiry::At(UnixMs(ms))
        } else {
            NewExpiry::After(DurationMs(ms))
        })
    }
}

/// Parses an integer as Redis does: without a plus sign, spaces or leading zeros.
#[inline]
pub fn integer(text: &[u8]) -> Option<i64> {
    let digits = text.strip_prefix(b"-").unwrap_or(text);
    let is_canonical =
        text == b"0" || digits.first().is_some_and(|first| (b'1'..=b'9').contains(first));
    if !is_canonical {
        return None;
    }
    std::str::from_utf8(text).ok()?.parse().ok()
}

/// Parses a floating-point number. Infinity is accepted, but NaN is not.
#[inline]
pub fn float(text: &[u8]) -> Option<f64> {
    let number: f64 = std::str::from_utf8(text).ok()?.parse().ok()?;
    if number.is_nan() {
        return None;
    }
    // Adding 0.0 turns negative zero into positive zero.
    Some(number + 0.0)
}
