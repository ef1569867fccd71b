//! Parses `subject_issuers`: the identity providers whose user ids are a tenant's subjects.

use jeton_server_oauth::endpoints::settings::SubjectIssuer;
use serde::Deserialize;

use super::setting::{Entry, Text, quoted};

/// One table of the setting `subject_issuers`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SubjectIssuerFields {
    tenant: Text,
    issuer: Text,
}

impl Entry for SubjectIssuer {
    const EXPECTED: &'static str = "an array of tables { tenant, issuer }";

    type Fields = SubjectIssuerFields;

    fn from_fields(fields: SubjectIssuerFields) -> Result<Self, String> {
        Ok(Self {
            tenant: fields.tenant.non_empty("tenant")?,
            issuer: fields.issuer.non_empty("issuer")?,
        })
    }

    fn to_toml(&self) -> String {
        format!("{{ tenant = {}, issuer = {} }}", quoted(&self.tenant), quoted(&self.issuer))
    }
}
