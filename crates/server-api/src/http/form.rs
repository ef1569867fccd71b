//! A strict parser for forms (`application/x-www-form-urlencoded`). It requires UTF-8, and rejects
//! repeated parameters (RFC 6749 §3.1). Names and values are zeroized on drop.

use zeroize::Zeroizing;

/// Maximum number of parameters in a form.
pub const PARAMETERS_MAX: usize = 32;

/// The reason why a URL-encoded form can't be parsed. The error never contains data from the form.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UrlEncodedFormError {
    /// A `%` without two hexadecimal digits after it, or bytes that are not UTF-8.
    Encoding,
    /// A parameter is present twice.
    Duplicate,
    /// The form has more than [`PARAMETERS_MAX`] parameters.
    TooMany,
}

/// The decoded name-value pairs of a form.
#[derive(Default)]
pub struct Form(Vec<(Zeroizing<String>, Zeroizing<String>)>);

impl Form {
    pub fn parse(bytes: &[u8]) -> Result<Self, UrlEncodedFormError> {
        let mut parameters: Vec<(Zeroizing<String>, Zeroizing<String>)> = Vec::new();
        for part in bytes.split(|b| *b == b'&').filter(|part| !part.is_empty()) {
            if parameters.len() == PARAMETERS_MAX {
                return Err(UrlEncodedFormError::TooMany);
            }

            let mut name_and_value = part.splitn(2, |b| *b == b'=');
            let encoded_name = name_and_value.next().unwrap_or_default();
            let encoded_value = name_and_value.next().unwrap_or_default();
            let name = decode(encoded_name).ok_or(UrlEncodedFormError::Encoding)?;
            let value = decode(encoded_value).ok_or(UrlEncodedFormError::Encoding)?;

            if parameters.iter().any(|(earlier_name, _)| *earlier_name == name) {
                return Err(UrlEncodedFormError::Duplicate);
            }
            parameters.push((name, value));
        }
        Ok(Self(parameters))
    }

    /// Returns the first parameter name that is not in `known`.
    pub(crate) fn first_unknown(&self, known: &[&str]) -> Option<&str> {
        self.0.iter().map(|(name, _)| name.as_str()).find(|name| !known.contains(name))
    }

    /// Returns a parameter's value. An empty value counts as absent (RFC 6749 §3.1).
    pub fn get(&self, name: &str) -> Option<&str> {
        let parameter = self.0.iter().find(|(candidate, _)| candidate.as_str() == name);
        parameter.map(|(_, value)| value.as_str()).filter(|value| !value.is_empty())
    }
}

/// Percent-decodes a name or value. Returns `None` for an invalid escape or invalid UTF-8.
pub fn decode(text: &[u8]) -> Option<Zeroizing<String>> {
    // Allocate the full capacity now: the result is never longer than the input. Growing the buffer
    // later would leave copies of secrets in freed memory.
    let mut bytes = Zeroizing::new(Vec::with_capacity(text.len()));
    let mut rest = text;
    while let [first, tail @ ..] = rest {
        rest = tail;
        match first {
            b'+' => bytes.push(b' '),
            b'%' => {
                let [high, low, tail @ ..] = rest else { return None };
                bytes.push(hex_digit_value(*high)? << 4 | hex_digit_value(*low)?);
                rest = tail;
            }
            other => bytes.push(*other),
        }
    }

    Some(Zeroizing::new(std::str::from_utf8(&bytes).ok()?.to_owned()))
}

fn hex_digit_value(character: u8) -> Option<u8> {
    char::from(character).to_digit(16).and_then(|digit| u8::try_from(digit).ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn get(form: &[u8], name: &str) -> Option<String> {
        Form::parse(form).expect("the form is valid").get(name).map(str::to_owned)
    }

    fn parse_error(form: &[u8]) -> Option<UrlEncodedFormError> {
        Form::parse(form).err()
    }

    #[test]
    fn form_parameters_are_percent_decoded_and_empty_values_count_as_absent() {
        assert_eq!(get(b"token=a+b%2Bc%c3%a9&x", "token").as_deref(), Some("a b+c\u{e9}"));
        assert_eq!(get(b"token=a=b", "token").as_deref(), Some("a=b"));
        assert_eq!(get(b"&&token=a&", "token").as_deref(), Some("a"));
        assert_eq!(get(b"t%6Fken=a", "token").as_deref(), Some("a"));
        assert_eq!(get(b"token=", "token"), None, "an empty value counts as absent");
        assert_eq!(get(b"token", "token"), None);
        assert_eq!(get(b"", "token"), None);
    }

    #[test]
    fn duplicate_malformed_or_excess_parameters_are_rejected() {
        assert_eq!(parse_error(b"token=a&token=a"), Some(UrlEncodedFormError::Duplicate));
        assert_eq!(parse_error(b"token=a&t%6fken=b"), Some(UrlEncodedFormError::Duplicate));
        assert_eq!(parse_error(b"x&x"), Some(UrlEncodedFormError::Duplicate));

        for broken in [&b"a=%"[..], b"a=%4", b"a=%zz", b"a=%+1", b"a=\xff", b"%ff=a", b"a=%c3"] {
            assert_eq!(parse_error(broken), Some(UrlEncodedFormError::Encoding), "{broken:?}");
        }

        let form_with_count = |n: usize| (0..n).map(|i| format!("p{i}=1&")).collect::<String>();
        assert_eq!(parse_error(form_with_count(PARAMETERS_MAX).as_bytes()), None);
        assert_eq!(
            parse_error(form_with_count(PARAMETERS_MAX + 1).as_bytes()),
            Some(UrlEncodedFormError::TooMany)
        );
    }
}
