//! Converts the messages of lock operations, including the operations with which a lock's holder
//! shares a result with waiting callers (single flight). Each operation has its own file.

pub mod acquire;
pub mod r#await;
pub mod get_lock;
pub mod publish;
pub mod release;
pub mod renew;
pub mod withdraw;

use jeton_types::command::LeaseName;
use jeton_types::reply::HeldView;

use crate::check::{self, Violation};
use crate::field::{ProtoConvert, decode_field};
use crate::pb::v1;

/// Converts the three values that identify a lease: lock, holder and fencing token.
impl ProtoConvert<v1::LeaseName> for LeaseName {
    fn to_wire(&self) -> v1::LeaseName {
        v1::LeaseName {
            lock: self.lock.to_wire(),
            holder: self.holder.to_wire(),
            fence: self.fence.to_wire(),
        }
    }

    fn from_wire(pb: v1::LeaseName) -> Result<Self, Violation> {
        Ok(Self {
            lock: decode_field("lock", pb.lock)?,
            holder: decode_field("holder", pb.holder)?,
            fence: decode_field("fence", pb.fence)?,
        })
    }
}

/// Converts a required field. Its path is left empty here, because `decode_field` adds it.
impl ProtoConvert<Option<v1::LeaseName>> for LeaseName {
    fn to_wire(&self) -> Option<v1::LeaseName> {
        Some(ProtoConvert::to_wire(self))
    }

    fn from_wire(pb: Option<v1::LeaseName>) -> Result<Self, Violation> {
        ProtoConvert::from_wire(check::required("", pb)?)
    }
}

impl ProtoConvert<v1::LockHold> for HeldView {
    fn to_wire(&self) -> v1::LockHold {
        v1::LockHold {
            holder: self.holder.to_wire(),
            fence: self.fence.to_wire(),
            ttl_ms: self.ttl.to_wire(),
            remaining_ms: self.remaining.to_wire(),
        }
    }

    fn from_wire(pb: v1::LockHold) -> Result<Self, Violation> {
        Ok(Self {
            holder: decode_field("holder", pb.holder)?,
            fence: decode_field("fence", pb.fence)?,
            ttl: decode_field("ttl_ms", pb.ttl_ms)?,
            remaining: decode_field("remaining_ms", pb.remaining_ms)?,
        })
    }
}
