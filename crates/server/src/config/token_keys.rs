//! Parses `access_token_keys`: the key files that verify each tenant's signed access tokens.

use std::path::PathBuf;

use jeton_server_oauth::jwt::verify::TokenKeys;
use serde::Deserialize;

use super::setting::{Entry, Text, quoted};

/// One table of the setting `access_token_keys`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TokenKeysFields {
    tenant: Text,
    file: Text,
    issuer: Option<Text>,
}

impl Entry for TokenKeys {
    const EXPECTED: &'static str = "an array of tables { tenant, file }, with an issuer if need be";

    type Fields = TokenKeysFields;

    fn from_fields(fields: TokenKeysFields) -> Result<Self, String> {
        Ok(Self {
            tenant: fields.tenant.non_empty("tenant")?,
            file: PathBuf::from(fields.file.non_empty("file")?),
            issuer: fields.issuer.map(|issuer| issuer.non_empty("issuer")).transpose()?,
        })
    }

    fn to_toml(&self) -> String {
        let tenant = quoted(&self.tenant);
        let file = quoted(&self.file.display().to_string());
        let issuer = self.issuer.as_deref().map(|issuer| format!(", issuer = {}", quoted(issuer)));
        format!("{{ tenant = {tenant}, file = {file}{} }}", issuer.unwrap_or_default())
    }
}

/// Validates the entries for [`super::Config::check`].
pub(super) fn validation_errors(entries: &[TokenKeys]) -> impl Iterator<Item = String> {
    entries.iter().enumerate().filter_map(|(index, keys)| {
        let error = jeton_wire::check::tenant(&keys.tenant).err()?;
        Some(format!("entry {}: {error}", index + 1))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Setting;

    #[test]
    fn token_keys_round_trip_through_toml() {
        let text = "[{ tenant = \"a b\", file = \"/etc/keys.json\" }]";
        let keys = Vec::<TokenKeys>::from_text(text).expect("valid entries");
        assert_eq!((&*keys[0].tenant, keys[0].file.to_str()), ("a b", Some("/etc/keys.json")));
        assert_eq!(Setting::to_toml(&keys), text);

        let text = "[{ tenant = \"a\", file = \"f\", issuer = \"https://a\" }]";
        let keys = Vec::<TokenKeys>::from_text(text).expect("valid entries");
        assert_eq!(keys[0].issuer.as_deref(), Some("https://a"));
        assert_eq!(Setting::to_toml(&keys), text);

        for text in ["[{ tenant = \"a\" }]", "[{ tenant = \"\", file = \"f\" }]", "[1]", "true"] {
            assert!(Vec::<TokenKeys>::from_text(text).is_err(), "{text}");
        }

        let with_unknown_field = "[{ tenant = \"a\", file = \"f\", url = \"u\" }]";
        let error =
            Vec::<TokenKeys>::from_text(with_unknown_field).expect_err("unknown key").to_string();
        assert!(error.contains("entry 1 is invalid: unknown field `url`"), "{error}");
    }
}
