//! The identity providers whose names of users are a tenant's subjects, as they are configured.

use jeton_server_oauth::endpoints::settings::SubjectIssuer;
use toml::{Table, Value};

use super::setting::{Entry, SettingError, quoted};

impl Entry for SubjectIssuer {
    const WANT: &'static str = "an array of tables { tenant, issuer }";

    fn from_table(place: usize, table: &Table) -> Result<Self, SettingError> {
        let text = |key: &str| table.get(key).and_then(Value::as_str).filter(|it| !it.is_empty());
        match (text("tenant"), text("issuer")) {
            (Some(tenant), Some(issuer)) if table.len() == 2 => {
                Ok(Self { tenant: tenant.to_owned(), issuer: issuer.to_owned() })
            }
            _ => {
                let found = format!("one whose entry {place} has other keys or types");
                Err(SettingError { want: Self::WANT, found })
            }
        }
    }

    fn to_toml(&self) -> String {
        format!("{{ tenant = {}, issuer = {} }}", quoted(&self.tenant), quoted(&self.issuer))
    }
}
