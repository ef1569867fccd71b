//! Where the keys are that a tenant's signed access tokens are checked with, as it is configured.

use std::path::PathBuf;

use jeton_server_oauth::jwt::verify::TokenKeys;
use toml::{Table, Value};

use super::setting::{Entry, SettingError, quoted};

impl Entry for TokenKeys {
    const WANT: &'static str = "an array of tables { tenant, file }, with an issuer if need be";

    fn from_table(place: usize, table: &Table) -> Result<Self, SettingError> {
        let text = |key: &str| table.get(key).and_then(Value::as_str).filter(|it| !it.is_empty());
        let issuer = text("issuer").map(str::to_owned);
        match (text("tenant"), text("file")) {
            (Some(tenant), Some(file)) if table.len() == 2 + usize::from(issuer.is_some()) => {
                Ok(Self { tenant: tenant.to_owned(), file: PathBuf::from(file), issuer })
            }
            _ => {
                let found = format!("one whose entry {place} has other keys or types");
                Err(SettingError { want: Self::WANT, found })
            }
        }
    }

    fn to_toml(&self) -> String {
        let (tenant, file) = (quoted(&self.tenant), quoted(&self.file.display().to_string()));
        let issuer = self.issuer.as_deref().map(|issuer| format!(", issuer = {}", quoted(issuer)));
        format!("{{ tenant = {tenant}, file = {file}{} }}", issuer.unwrap_or_default())
    }
}

/// What is wrong with them, for [`super::Config::check`].
pub(super) fn problems(all: &[TokenKeys]) -> impl Iterator<Item = String> {
    all.iter().enumerate().filter_map(|(place, keys)| {
        let error = jeton_wire::check::tenant(&keys.tenant).err()?;
        Some(format!("entry {}: {error}", place + 1))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Setting;

    #[test]
    fn what_is_written_is_read_again() {
        let text = "[{ tenant = \"a b\", file = \"/etc/keys.json\" }]";
        let keys = Vec::<TokenKeys>::from_text(text).expect("good");
        assert_eq!((&*keys[0].tenant, keys[0].file.to_str()), ("a b", Some("/etc/keys.json")));
        assert_eq!(Setting::to_toml(&keys), text);
        let text = "[{ tenant = \"a\", file = \"f\", issuer = \"https://a\" }]";
        let keys = Vec::<TokenKeys>::from_text(text).expect("good");
        assert_eq!(keys[0].issuer.as_deref(), Some("https://a"));
        assert_eq!(Setting::to_toml(&keys), text);
        for text in ["[{ tenant = \"a\" }]", "[{ tenant = \"\", file = \"f\" }]", "[1]", "true"] {
            assert!(Vec::<TokenKeys>::from_text(text).is_err(), "{text}");
        }
        let more = "[{ tenant = \"a\", file = \"f\", url = \"u\" }]";
        let error = Vec::<TokenKeys>::from_text(more).expect_err("another key").to_string();
        assert!(error.contains("entry 1"), "{error}");
    }
}
