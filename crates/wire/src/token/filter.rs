//! Converts the filter of `ListFamilies` and `CountFamilies`.

use jeton_types::command;
use jeton_types::read::FamilyQuery;

use crate::check::{self, Violation};
use crate::field::{ProtoConvert, decode_field};
use crate::pb::v1;

impl ProtoConvert<v1::FamilyFilter> for FamilyQuery {
    fn to_wire(&self) -> v1::FamilyFilter {
        v1::FamilyFilter {
            subject: self.subject.to_wire(),
            client: self.client.to_wire(),
            device: self.device.to_wire(),
            session: self.session.to_wire(),
            attributes: self.attributes.to_wire(),
            include_dead: self.include_dead.to_wire(),
            grant: self.grant.to_wire(),
        }
    }

    fn from_wire(pb: v1::FamilyFilter) -> Result<Self, Violation> {
        Ok(Self {
            subject: decode_field("subject", pb.subject)?,
            client: decode_field("client", pb.client)?,
            device: decode_field("device", pb.device)?,
            session: decode_field("session", pb.session)?,
            attributes: decode_field("attributes", pb.attributes)?,
            include_dead: decode_field("include_dead", pb.include_dead)?,
            grant: decode_field("grant", pb.grant)?,
        })
    }
}

/// Converts and validates the required `filter` field. `decode_field` fills in the empty paths.
impl ProtoConvert<Option<v1::FamilyFilter>> for FamilyQuery {
    fn to_wire(&self) -> Option<v1::FamilyFilter> {
        Some(ProtoConvert::to_wire(self))
    }

    fn from_wire(filter: Option<v1::FamilyFilter>) -> Result<Self, Violation> {
        let query: Self = ProtoConvert::from_wire(check::required("", filter)?)?;
        // Validate the number and sizes of the attributes.
        command::attributes("attributes", &query.attributes)?;

        let filters_by_id = query.subject.is_some()
            || query.client.is_some()
            || query.device.is_some()
            || query.session.is_some()
            || query.grant.is_some();
        if !filters_by_id {
            let problem = "names no root: name a subject, client, device, session or grant";
            return Err(Violation::new("", problem));
        }
        Ok(query)
    }
}
