//! Converts the messages of record operations, with one file for each operation. A record is a
//! value that an application stores under a kind and a key, such as an authorization code.

pub mod collect_expired;
pub mod consume;
pub mod delete_record;
pub mod delete_records;
pub mod find_records;
pub mod get_record;
pub mod look_up_record;
pub mod put_record;
pub mod seen_once;
pub mod update_record;
mod view;

use jeton_types::command::RecordRoots;

use crate::check::Violation;
use crate::field::{ProtoConvert, decode_field};
use crate::pb::v1;

/// Converts the owners of a record. Revoking any of them also revokes the record.
impl ProtoConvert<v1::RecordRoots> for RecordRoots {
    fn to_wire(&self) -> v1::RecordRoots {
        v1::RecordRoots {
            subject: self.subject.to_wire(),
            client: self.client.to_wire(),
            session: self.session.to_wire(),
            device: self.device.to_wire(),
            family_id: self.family.to_wire(),
            grant: self.grant.to_wire(),
        }
    }

    fn from_wire(pb: v1::RecordRoots) -> Result<Self, Violation> {
        Ok(Self {
            subject: decode_field("subject", pb.subject)?,
            client: decode_field("client", pb.client)?,
            session: decode_field("session", pb.session)?,
            device: decode_field("device", pb.device)?,
            family: decode_field("family_id", pb.family_id)?,
            grant: decode_field("grant", pb.grant)?,
        })
    }
}

impl ProtoConvert<Option<v1::RecordRoots>> for RecordRoots {
    fn to_wire(&self) -> Option<v1::RecordRoots> {
        if self.is_empty() { None } else { Some(ProtoConvert::to_wire(self)) }
    }

    fn from_wire(pb: Option<v1::RecordRoots>) -> Result<Self, Violation> {
        match pb {
            Some(roots) => ProtoConvert::from_wire(roots),
            None => Ok(Self::default()),
        }
    }
}
