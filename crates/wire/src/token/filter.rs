//! Converts the filter of `ListFamilies` and `CountFamilies`.

use jeton_types::command;
use jeton_types::read::FamilyQuery;

use crate::check::{self, Violation};
use crate::field::{Wire, message};
use crate::pb::v1;

message!(
    FamilyQuery = FamilyFilter {
        subject: subject,
        client: client,
        device: device,
        session: session,
        attributes: attributes,
        include_dead: include_dead,
        grant: grant,
    }
);

impl Wire<Option<v1::FamilyFilter>> for FamilyQuery {
    fn to_wire(&self) -> Option<v1::FamilyFilter> {
        Some(Wire::to_wire(self))
    }

    fn from_wire(filter: Option<v1::FamilyFilter>) -> Result<Self, Violation> {
        let query: Self = Wire::from_wire(check::required("", filter)?)?;
        command::attributes("attributes", &query.attributes)?;

        let has_root = query.subject.is_some() || query.client.is_some() || query.device.is_some();
        if !has_root && query.session.is_none() && query.grant.is_none() {
            let problem = "names no root: name a subject, client, device, session or grant";
            return Err(Violation::new("", problem));
        }
        Ok(query)
    }
}
