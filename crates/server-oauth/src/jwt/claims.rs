//! The claims of an access token, stored here or signed elsewhere (RFC 7662 §2.2).
//!
//! A token is valid from `nbf` to `exp`. Both are seconds, possibly with a fraction or as a string.
//! If they can't be parsed, the token is treated as inactive.

use jeton_core::ids::UnixMs;
use jeton_core::limits::ID_BYTES_MAX;
use jeton_core::text::hex;
use jeton_wire::pb::v1;
use serde_json::{Map, Value};

/// The members of the JSON object.
#[derive(Debug, Clone)]
pub(crate) struct Claims(pub(crate) Map<String, Value>);

impl Claims {
    /// The claim with this name, if it is a string.
    pub(crate) fn text(&self, name: &str) -> Option<&str> {
        self.0.get(name).and_then(Value::as_str)
    }

    /// A time in seconds since 1970. `None` if it is absent, an error if it can't be parsed.
    pub(crate) fn seconds(&self, name: &str) -> Result<Option<f64>, ()> {
        let seconds = match self.0.get(name) {
            None | Some(Value::Null) => return Ok(None),
            Some(Value::Number(number)) => number.as_f64(),
            Some(Value::String(text)) => text.trim().parse().ok(),
            Some(_) => None,
        };
        seconds.filter(|seconds| seconds.is_finite()).map(Some).ok_or(())
    }

    /// Whether the claims allow the token's use at this time.
    pub(crate) fn is_current_at(&self, clock: UnixMs) -> bool {
        let now = clock.0 as f64 / 1_000.0;
        let ends = self.seconds("exp").map(|ends| ends.is_none_or(|ends| now < ends));
        let begins = self.seconds("nbf").map(|begins| begins.is_none_or(|begins| begins <= now));
        ends == Ok(true) && begins == Ok(true)
    }

    /// Whether they are those of an access token, and not of another token that was signed with the
    /// same key (RFC 9068 §4). `kind` is the header's `typ`.
    pub(crate) fn are_of_access_token(&self, kind: Option<&str>) -> bool {
        let kind = kind.unwrap_or_default().to_ascii_lowercase();
        match kind.trim_start_matches("application/") {
            "at+jwt" => true,
            "jwt" | "" => self.text("client_id").is_some(),
            _ => false,
        }
    }

    /// The claims for `CheckAccess`. Values that it would refuse are left out, and match nothing.
    pub(crate) fn for_check(&self) -> v1::AccessClaims {
        let id = |text: Option<&str>| {
            text.filter(|text| text.len() <= ID_BYTES_MAX).unwrap_or_default().to_owned()
        };
        let client = id(self.client());
        let family = self.text("jeton_family").and_then(hex::decode_array::<16>);
        let issued_s = self.seconds("iat").ok().flatten();
        v1::AccessClaims {
            jti: id(self.text("jti").filter(|_| !client.is_empty())),
            subject: id(self.text("sub")),
            client,
            device: String::new(),
            family_id: family.map(|family| family.to_vec().into()).unwrap_or_default(),
            position: self.position(),
            issued_at_unix_ms: issued_s.map(|seconds| (seconds * 1_000.0) as u64),
            session: id(self.text("sid")),
        }
    }

    /// The client to which it was issued. Some servers only write `azp`, the authorized party.
    pub(crate) fn client(&self) -> Option<&str> {
        self.text("client_id").or_else(|| self.text("azp"))
    }

    /// The position in it. It is often written as a string, since JSON can't represent it exactly.
    pub(crate) fn position(&self) -> Option<u64> {
        let claim = self.0.get("jpos")?;
        claim.as_u64().or_else(|| claim.as_str()?.parse().ok())
    }

    /// The values of `aud`.
    pub(crate) fn audiences(&self) -> impl Iterator<Item = &str> {
        let (one, all) = match self.0.get("aud") {
            Some(Value::Array(all)) => (None, &all[..]),
            one => (one, &[][..]),
        };
        one.into_iter().chain(all).filter_map(Value::as_str)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_token_of_another_kind_is_no_access_token() {
        let claims = Claims(Map::from_iter([("client_id".to_owned(), json!("web"))]));
        for (kind, is_one) in [
            (Some("at+jwt"), true),
            (Some("application/AT+JWT"), true),
            (Some("JWT"), true),
            (None, true),
            (Some("logout+jwt"), false),
            (Some("secevent+jwt"), false),
        ] {
            assert_eq!(claims.are_of_access_token(kind), is_one, "{kind:?}");
        }
        assert!(!Claims(Map::new()).are_of_access_token(Some("JWT")), "an ID token");
    }

    #[test]
    fn a_token_is_used_between_the_times_that_it_names() {
        let current = |value: Value| {
            let Value::Object(members) = value else { panic!("an object") };
            Claims(members).is_current_at(UnixMs(1_800_000_000_500))
        };
        for value in [
            json!({}),
            json!({ "exp": null, "nbf": null }),
            json!({ "exp": 1_800_000_001, "nbf": 1_800_000_000 }),
            json!({ "exp": 1_800_000_000.6 }),
            json!({ "exp": "1800000001", "nbf": "1800000000.5" }),
        ] {
            assert!(current(value.clone()), "{value}");
        }
        for value in [
            json!({ "exp": 1_800_000_000 }),
            json!({ "exp": 1_800_000_000.5 }),
            json!({ "exp": "1799999900" }),
            json!({ "exp": -1 }),
            json!({ "exp": "soon" }),
            json!({ "exp": [1_900_000_000] }),
            json!({ "nbf": 1_800_000_001 }),
            json!({ "nbf": "1800000000.6" }),
            json!({ "nbf": true }),
        ] {
            assert!(!current(value.clone()), "{value}");
        }
    }
}
