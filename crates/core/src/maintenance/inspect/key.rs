//! Decodes a row's key into the fields that the [table of kinds](crate::rows::kinds) declares.

use serde::{Serialize, Serializer};

use super::kind_name;
use crate::admin::audit::ChainId;
use crate::ids::{FamilyId, RequestId};
use crate::maintenance::dispatch::read_key;
use crate::revocation::{self, suspension};
use crate::rows::keys::index;

/// A field of a key.
#[derive(Debug, PartialEq)]
pub(crate) enum Field {
    Text(String),
    Millis(u64),
    /// A digest or secret name, of which only the length in bytes is displayed.
    Redacted(usize),
    /// The key of the row that an index entry points to.
    Row(Fields),
}

pub(crate) type Fields = Vec<(&'static str, Field)>;

impl Serialize for Field {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Text(text) => serializer.serialize_str(text),
            Self::Millis(number) => serializer.serialize_u64(*number),
            Self::Redacted(bytes) => serializer.collect_str(&format_args!("({bytes} bytes)")),
            Self::Row(fields) => {
                serializer.collect_map(fields.iter().map(|(name, field)| (name, field)))
            }
        }
    }
}

/// Returns the fields of a key, starting with the name of its kind. If this release can't parse the
/// key, the last field is `damaged_key`.
pub(crate) fn fields(key: &[u8]) -> Fields {
    let mut reader = Reader { rest: key.get(1..).unwrap_or_default(), fields: Vec::new() };
    reader.push("kind", Field::Text(kind_name(key).to_owned()));

    let parse_result = key.first().and_then(|kind| read_key(&mut reader, *kind));
    if parse_result.is_none() || !reader.rest.is_empty() {
        reader.push("damaged_key", Field::Text("this release can't parse the key".to_owned()));
    }
    reader.fields
}

/// Parses a key from left to right. Each parsing method consumes a part of the key and adds it to
/// `fields`, or returns `None` if the key is invalid.
///
/// The table of kinds refers to these methods by name: `[tenant, text name]` calls `tenant()` and
/// then `text("name")`.
pub(crate) struct Reader<'k> {
    rest: &'k [u8],
    fields: Fields,
}

impl Reader<'_> {
    /// Adds a field. Always returns `Some`, so that a parsing method can end with this call.
    fn push(&mut self, name: &'static str, field: Field) -> Option<()> {
        self.fields.push((name, field));
        Some(())
    }

    fn push_text(&mut self, name: &'static str, value: impl ToString) -> Option<()> {
        self.push(name, Field::Text(value.to_string()))
    }

    fn bytes<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (bytes, rest) = self.rest.split_first_chunk::<N>()?;
        self.rest = rest;
        Some(*bytes)
    }

    fn byte(&mut self) -> Option<u8> {
        self.bytes::<1>().map(|[byte]| byte)
    }

    pub(crate) fn text(&mut self, name: &'static str) -> Option<()> {
        let len = u16::from_be_bytes(self.bytes()?);
        let (text, rest) = self.rest.split_at_checked(usize::from(len))?;
        self.rest = rest;
        self.push_text(name, std::str::from_utf8(text).ok()?)
    }

    /// Reads the rest of the key as text, unless it is empty.
    pub(crate) fn rest(&mut self, name: &'static str) -> Option<()> {
        let text = std::mem::take(&mut self.rest);
        if text.is_empty() {
            Some(())
        } else {
            self.push_text(name, std::str::from_utf8(text).ok()?)
        }
    }

    /// Reads a 64-bit number, such as a log position or generation. It becomes a string in JSON.
    pub(crate) fn number(&mut self, name: &'static str) -> Option<()> {
        let number = u64::from_be_bytes(self.bytes()?);
        self.push_text(name, number)
    }

    pub(crate) fn millis(&mut self, name: &'static str) -> Option<()> {
        let number = u64::from_be_bytes(self.bytes()?);
        self.push(name, Field::Millis(number))
    }

    pub(crate) fn digest(&mut self, name: &'static str) -> Option<()> {
        let bytes: [u8; 16] = self.bytes()?;
        self.push(name, Field::Redacted(bytes.len()))
    }

    pub(crate) fn family(&mut self) -> Option<()> {
        let family = FamilyId(self.bytes()?);
        self.push_text("family", family)
    }

    /// Reads the tenant part of a key, which is empty because the row belongs to the whole cluster.
    pub(crate) fn no_tenant(&mut self) -> Option<()> {
        self.empty_text()
    }

    /// Reads a length prefix that must be zero.
    fn empty_text(&mut self) -> Option<()> {
        let len = u16::from_be_bytes(self.bytes()?);
        if len == 0 { Some(()) } else { None }
    }

    pub(crate) fn tenant(&mut self) -> Option<()> {
        self.text("tenant")
    }

    /// Reads the target key of an expiry or lease index entry.
    pub(crate) fn target(&mut self) -> Option<()> {
        let target = fields(std::mem::take(&mut self.rest));
        self.push("of", Field::Row(target))
    }

    pub(crate) fn request(&mut self) -> Option<()> {
        let request = RequestId(self.bytes()?);
        self.push_text("request_id", request)
    }

    /// Reads the id of an audit log's chain.
    pub(crate) fn chain(&mut self) -> Option<()> {
        let chain = ChainId(self.bytes()?);
        self.push_text("chain", chain)
    }

    /// Calls `read`, unless the whole key has been consumed. Some kinds have a counter row whose
    /// key lacks the remaining fields.
    fn read_unless_empty(&mut self, read: impl FnOnce(&mut Self) -> Option<()>) -> Option<()> {
        if self.rest.is_empty() { Some(()) } else { read(self) }
    }

    pub(crate) fn oauth_client(&mut self) -> Option<()> {
        self.read_unless_empty(|reader| {
            reader.text("client")?;
            reader.rest("tenant")
        })
    }

    /// Reads an access token's index in the status list, if the key has one.
    pub(crate) fn place(&mut self) -> Option<()> {
        self.read_unless_empty(|reader| reader.number("index"))
    }

    /// Reads the digest of the caller whose failed lookups are counted. The key of the tenant-wide
    /// counter has none.
    pub(crate) fn guesser(&mut self) -> Option<()> {
        self.read_unless_empty(|reader| reader.digest("guesser"))
    }

    /// Reads the key of a record index entry. Its first byte selects the index: 0 by index key, or
    /// 1 by expiry.
    pub(crate) fn record_index(&mut self) -> Option<()> {
        match self.byte()? {
            0 => self.digest("index_key")?,
            1 => self.millis("expires_unix_ms")?,
            _ => return None,
        }
        self.digest("key")
    }

    pub(crate) fn database(&mut self) -> Option<()> {
        let number = self.byte()?;
        self.push_text("database", number)
    }

    /// Reads the name of a Redis key, after skipping the six bytes that determine its sort order.
    /// The name is redacted, because it may be a session's secret.
    pub(crate) fn redis_name(&mut self) -> Option<()> {
        self.bytes::<6>()?;
        let name = std::mem::take(&mut self.rest);
        self.push("name", Field::Redacted(name.len()))
    }

    /// Reads the key of a cutoff: a row that revokes all earlier logins with the given ids.
    pub(crate) fn cutoff(&mut self) -> Option<()> {
        // The mask has one bit for each id that follows: subject, client, device or session.
        let mask = self.byte()?;
        for (bit, name) in revocation::BIT_NAMES {
            if mask & bit != 0 {
                self.text(name)?;
            }
        }
        Some(())
    }

    pub(crate) fn suspension(&mut self) -> Option<()> {
        match self.byte()? {
            suspension::SUBJECT => self.text("subject"),
            suspension::CLIENT => self.text("client"),
            // The name is empty, because the whole tenant is suspended.
            suspension::TENANT => self.empty_text(),
            _ => None,
        }
    }

    /// Reads the key of a session index entry. Its first byte selects the index: 1 for a subject's
    /// sessions, or 2 for a session's clients.
    pub(crate) fn session_index(&mut self) -> Option<()> {
        match self.byte()? {
            1 => {
                self.text("subject")?;
                self.text("session")
            }
            2 => {
                self.text("session")?;
                self.text("client")
            }
            _ => None,
        }
    }

    pub(crate) fn family_index(&mut self) -> Option<()> {
        let (index_name, names): (&str, &[&'static str]) = match self.byte()? {
            // This row holds the number of the tenant's stored families.
            index::COUNT => return self.push_text("index", "kept"),
            index::SUBJECT => ("subject", &["subject"]),
            index::CLIENT => ("client", &["client"]),
            index::SUBJECT_CLIENT => ("subject_client", &["subject", "client"]),
            index::DEVICE => ("device", &["device"]),
            index::SESSION => ("session", &["session"]),
            index::GRANT => ("grant", &["grant"]),
            index::ROSTER => ("roster", &["subject"]),
            index::ROSTER_CLIENT => ("roster_client", &["subject", "client"]),
            _ => return None,
        };

        self.push_text("index", index_name)?;
        for name in names {
            self.text(name)?;
        }

        // A roster lists all token families that count towards a subject's limit in one row. Unlike
        // the other index keys, its key doesn't end with a family id.
        if index_name.starts_with("roster") {
            return Some(());
        }
        self.number("created")?;
        self.family()
    }

    /// Reads the key of a row about opaque tokens. Its first byte is 0 for a row that maps a digest
    /// to its family, 1 for the reverse row, and 2 for the row that schedules their removal.
    pub(crate) fn ancestor(&mut self) -> Option<()> {
        match self.byte()? {
            0 => self.push_text("index", "by_digest")?,
            1 => {
                self.push_text("index", "of_family")?;
                self.family()?;
                self.number("created")?;
                self.number("generation")?;
            }
            2 => {
                self.push_text("index", "chain")?;
                self.family()?;
                return self.number("created");
            }
            _ => return None,
        }
        self.digest("digest")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{Position, TenantId, UnixMs};
    use crate::rows::keys;

    fn to_json(key: &[u8]) -> String {
        serde_json::to_string(&Field::Row(fields(key))).unwrap()
    }

    #[test]
    fn row_keys_are_decoded_into_named_fields() {
        let id = TenantId::new("acme").unwrap();
        let family = keys::family(&id, FamilyId([0xab; 16]));
        let hex = "ab".repeat(16);
        let expected = format!(r#"{{"kind":"family","tenant":"acme","family":"{hex}"}}"#);
        assert_eq!(to_json(&family), expected);

        let expiry_key = keys::expiry(UnixMs(7), &family);
        assert_eq!(
            to_json(&expiry_key),
            format!(r#"{{"kind":"expiry","due_unix_ms":7,"of":{expected}}}"#)
        );

        // The mask 9 selects the subject and the session.
        let cutoff_key = keys::cutoff(&id, 9, [Some("alice"), None, None, Some("sid")]);
        let expected = r#"{"kind":"cutoff","tenant":"acme","subject":"alice","session":"sid"}"#;
        assert_eq!(to_json(&cutoff_key), expected);

        let feed_key = keys::feed(&id, Position(u64::MAX));
        assert!(to_json(&feed_key).ends_with(r#""position":"18446744073709551615"}"#));
    }

    #[test]
    fn a_key_of_the_wrong_length_is_marked_as_damaged() {
        let key = keys::family(&TenantId::new("acme").unwrap(), FamilyId([1; 16]));
        assert!(to_json(&key[..key.len() - 1]).contains("damaged_key"));
        assert!(to_json(&[&key[..], &[0]].concat()).contains("damaged_key"));
        assert!(!to_json(&key).contains("damaged_key"));
        assert!(to_json(&[]).contains("damaged_key"));
    }
}
