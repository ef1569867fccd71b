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
use crate::field::{Wire, message};
use crate::pb::v1;

message!(LeaseName = LeaseName { lock: lock, holder: holder, fence: fence });

impl Wire<Option<v1::LeaseName>> for LeaseName {
    fn to_wire(&self) -> Option<v1::LeaseName> {
        Some(Wire::to_wire(self))
    }

    fn from_wire(pb: Option<v1::LeaseName>) -> Result<Self, Violation> {
        Wire::from_wire(check::required("", pb)?)
    }
}

message!(
    HeldView = LockHold { holder: holder, fence: fence, ttl: ttl_ms, remaining: remaining_ms }
);
