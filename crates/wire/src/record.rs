//! Records, with one file for each operation.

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
use crate::field::{Wire, message};
use crate::pb::v1;

message!(
    RecordRoots = RecordRoots {
        subject: subject,
        client: client,
        session: session,
        device: device,
        family: family_id,
        grant: grant,
    }
);

impl Wire<Option<v1::RecordRoots>> for RecordRoots {
    fn to_wire(&self) -> Option<v1::RecordRoots> {
        (!self.is_empty()).then(|| Wire::to_wire(self))
    }

    fn from_wire(pb: Option<v1::RecordRoots>) -> Result<Self, Violation> {
        pb.map_or_else(|| Ok(Self::default()), Wire::from_wire)
    }
}
