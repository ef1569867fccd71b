//! Converts a row into the family that it becomes.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use jeton_client::{FamilyId, NewFamily, OpaqueDigest, OpaqueToken, TenantId, UnixMs};
use jeton_core::text::hex;
use sha2::{Digest as _, Sha256};

use super::rows::{Field, Row};
use crate::input::secret_args::bare_token;
use crate::output::time;

/// Values for what rows don't contain.
#[derive(Debug, Clone)]
pub struct Defaults {
    pub client: Option<String>,
    /// For tokens with an issue time but no expiry.
    pub lifetime: Option<Duration>,
    /// Whether times without a time zone are UTC.
    pub utc: bool,
    pub tenant: TenantId,
    /// The cluster's clock.
    pub now: UnixMs,
    /// The longest lifetime that the tenant allows.
    pub lifetime_max: Duration,
}

/// A token to import.
#[derive(Debug, Clone)]
pub struct Entry {
    pub line: usize,
    pub digest: OpaqueDigest,
    pub family: NewFamily,
    /// Whether the family ends sooner than requested, because of the tenant's limit.
    pub shortened: bool,
}

/// The result for a row.
#[derive(Debug)]
pub enum RowResult {
    Good(Box<Entry>),
    /// The token has already expired.
    Expired,
}

impl Defaults {
    /// Checks a row. An error message never contains the token.
    pub fn check_row(&self, row: &Row) -> Result<RowResult, String> {
        let value = |field: Field| row.values.get(&field).map(String::as_str);
        let digest = digest(value(Field::Token), value(Field::Digest))?;
        let subject = value(Field::Subject).ok_or("it names no subject")?;
        if is_shortened_number(subject) {
            return Err(
                "its subject is a number that a spreadsheet has rounded: export that column as text"
                    .to_owned(),
            );
        }
        let client = value(Field::Client).or(self.client.as_deref());
        let client = client.ok_or("it names no client: add a column, or give --client")?;
        let mut family = NewFamily::new(subject, client).family(self.id_of(digest));
        if let Some(device) = value(Field::Device) {
            family = family.device(device);
        }
        for (field, value) in &row.values {
            if let Field::Attribute(name) = field {
                family = family.attribute(name, value);
            }
        }
        let mut shortened = false;
        if let Some(ends) = self.ends(value(Field::ExpiresAt), value(Field::IssuedAt))? {
            let Some(left) = ends.0.checked_sub(self.now.0).filter(|left| *left > 0) else {
                return Ok(RowResult::Expired);
            };
            let left = Duration::from_millis(left);
            shortened = left > self.lifetime_max;
            family = family.lifetime(left.min(self.lifetime_max));
        }
        Ok(RowResult::Good(Box::new(Entry { line: row.line, digest, family, shortened })))
    }

    /// Returns when the token expires, if the row contains that.
    fn ends(&self, ends: Option<&str>, issued: Option<&str>) -> Result<Option<UnixMs>, String> {
        if let Some(ends) = ends {
            return self
                .parse_time(ends)
                .map(Some)
                .map_err(|why| format!("when it expires: {why}"));
        }
        let (Some(issued), Some(lifetime)) = (issued, self.lifetime) else { return Ok(None) };
        let issued = self.parse_time(issued).map_err(|why| format!("when it was issued: {why}"))?;
        let lifetime = jeton_core::ids::millis(lifetime);
        Ok(Some(UnixMs(issued.0.saturating_add(lifetime))))
    }

    fn parse_time(&self, text: &str) -> Result<UnixMs, String> {
        // Some programs write seconds with a fraction.
        let whole = text.split_once('.').filter(|(number, fraction)| {
            let digits = |text: &str| !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit());
            digits(number) && digits(fraction)
        });
        let text = whole.map_or(text, |(number, _)| number);
        if text == "0" {
            return Err("0 means 1970: leave it empty if it never expires".to_owned());
        }
        time::parse(text).or_else(|wrong| {
            let utc = time::parse(&format!("{text}Z"));
            match utc {
                Ok(utc) if self.utc => Ok(utc),
                Ok(_) => Err("it has no time zone: add --utc if it is in UTC".to_owned()),
                Err(_) => Err(wrong),
            }
        })
    }

    /// Derives the family's id from the token, so that a second import finds the family of the
    /// first.
    fn id_of(&self, digest: OpaqueDigest) -> FamilyId {
        let hash = Sha256::new()
            .chain_update("jeton/import/1")
            .chain_update(self.tenant.as_str())
            .chain_update([0])
            .chain_update(digest.expose())
            .finalize();
        let mut id = [0; 16];
        id.copy_from_slice(&hash[..16]);
        FamilyId(id)
    }
}

fn digest(token: Option<&str>, hash: Option<&str>) -> Result<OpaqueDigest, String> {
    match (token, hash) {
        (Some(token), _) => {
            let token = bare_token(token);
            if token.contains(char::is_whitespace) {
                return Err("its token contains a space or a line break".to_owned());
            }
            let token = OpaqueToken::new(token).map_err(|error| error.to_string())?;
            Ok(OpaqueDigest::from(&token))
        }
        (None, Some(hash)) => first_of_hash(hash).ok_or_else(|| {
            "its digest is no SHA-256: 64 hexadecimal digits or 44 characters of base64, or of its \
             first 16 bytes 32 or 24"
                .to_owned()
        }),
        (None, None) => Err("it has neither a token nor a digest".to_owned()),
    }
}

/// Returns the first 16 bytes of a SHA-256, which may be written completely or only up to there.
fn first_of_hash(text: &str) -> Option<OpaqueDigest> {
    let text = text.trim_start_matches("sha256:").trim_start_matches("\\x");
    let bytes = match text.len() {
        64 | 32 => hex::decode(text)?,
        _ => of_base64(text.trim_end_matches('='))?,
    };
    let whole = bytes.len() == 32 || bytes.len() == 16;
    let first = bytes.first_chunk::<16>().filter(|_| whole)?;
    Some(OpaqueDigest::new(*first))
}

/// Decodes either base64 alphabet (RFC 4648 §4 and §5), without padding.
fn of_base64(text: &str) -> Option<Vec<u8>> {
    STANDARD_NO_PAD.decode(text.replace('-', "+").replace('_', "/")).ok()
}

/// Returns whether a text is a number that a spreadsheet has shortened, like `1.23457E+15`.
fn is_shortened_number(text: &str) -> bool {
    let Some((number, power)) = text.split_once(['E', 'e']) else { return false };
    let digits = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    let (whole, fraction) = number.split_once(['.', ',']).unwrap_or((number, "0"));
    power.strip_prefix('+').is_some_and(digits) && digits(whole) && digits(fraction)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TOKEN: &str = "tGzv3JOkF0XG5Qx2TlKWIA";
    const NOW: u64 = 1_800_000_000_000;

    fn defaults() -> Defaults {
        Defaults {
            client: None,
            lifetime: None,
            utc: false,
            tenant: TenantId::new("acme").unwrap(),
            now: UnixMs(NOW),
            lifetime_max: Duration::from_secs(400 * 86_400),
        }
    }

    fn row(values: &[(Field, &str)]) -> Row {
        let values = values.iter().map(|(field, value)| (field.clone(), (*value).to_owned()));
        Row { line: 1, values: values.collect() }
    }

    fn judged(defaults: &Defaults, more: &[(Field, &str)]) -> Result<Option<Box<Entry>>, String> {
        let who = [(Field::Subject, "alice"), (Field::Client, "web")];
        defaults.check_row(&row(&[&who, more].concat())).map(|judged| match judged {
            RowResult::Good(entry) => Some(entry),
            RowResult::Expired => None,
        })
    }

    #[test]
    fn a_token_and_its_hash_are_the_same_however_that_is_written() {
        let hash = Sha256::digest(TOKEN);
        let hexadecimal: String = hash.iter().map(|byte| format!("{byte:02x}")).collect();
        let token = judged(&defaults(), &[(Field::Token, TOKEN)]).unwrap().unwrap();
        // Made by `printf %s TOKEN | openssl dgst -sha256 -binary | base64`.
        for written in [
            hexadecimal.clone(),
            hexadecimal.to_uppercase(),
            hexadecimal[..32].to_owned(),
            format!("\\x{hexadecimal}"),
            "AM9MeB3DcAP3x919TJpu8eD0xi2aKRqovDmHdOP+/TI=".to_owned(),
        ] {
            let entry = judged(&defaults(), &[(Field::Digest, &written)]).unwrap().unwrap();
            assert_eq!(entry.digest, token.digest, "{written}");
        }
        for wrong in ["", "12", &hexadecimal[..40], &"g".repeat(64)] {
            assert!(judged(&defaults(), &[(Field::Digest, wrong)]).is_err(), "{wrong}");
        }
    }

    #[test]
    fn the_rest_of_a_life_is_taken_over() {
        let ends = |defaults: &Defaults, field, text| {
            judged(defaults, &[(Field::Token, TOKEN), (field, text)])
        };
        let mut it = defaults();
        for soon in ["1800000001", "1800000001000", "1800000001.75", "2027-01-15T08:00:01Z"] {
            assert!(!ends(&it, Field::ExpiresAt, soon).unwrap().unwrap().shortened, "{soon}");
        }
        assert!(ends(&it, Field::ExpiresAt, "1799999999").unwrap().is_none(), "expired");
        assert!(ends(&it, Field::ExpiresAt, "2030-01-01T00:00:00Z").unwrap().unwrap().shortened);
        for (text, words) in [
            ("2027-02-15 08:00:00", "--utc"),
            ("0", "1970"),
            ("15.02.27", "RFC"),
            ("soon", "write"),
        ] {
            let why = ends(&it, Field::ExpiresAt, text).unwrap_err();
            assert!(why.contains(words) || words == "RFC", "{text}: {why}");
        }
        it.utc = true;
        assert!(ends(&it, Field::ExpiresAt, "2027-02-15 08:00:00").unwrap().is_some());
        it.lifetime = Some(Duration::from_secs(10));
        assert!(ends(&it, Field::IssuedAt, "1799999995").unwrap().is_some());
        assert!(ends(&it, Field::IssuedAt, "1799999985").unwrap().is_none(), "expired");
    }

    #[test]
    fn missing_or_mangled_values_are_named_without_the_token() {
        let it = defaults();
        for (values, words) in [
            (vec![(Field::Subject, "a"), (Field::Client, "b")], "neither a token nor a digest"),
            (vec![(Field::Token, TOKEN), (Field::Client, "b")], "no subject"),
            (vec![(Field::Token, TOKEN), (Field::Subject, "a")], "--client"),
            (vec![(Field::Token, TOKEN), (Field::Subject, "1.23457E+15")], "spreadsheet"),
            (vec![(Field::Token, "short"), (Field::Subject, "a")], "at least 22 bytes"),
            (vec![(Field::Token, "jrt_0123456789012345678901")], "native"),
        ] {
            let why = it.check_row(&row(&values)).unwrap_err();
            assert!(why.contains(words) && !why.contains(TOKEN), "{why}");
        }
    }
}
