//! `GetLock`: returns a lock's holder, and how many callers wait for it.

use jeton_types::ids::LockName;
use jeton_types::reply::LockView;

use crate::field::{Wire as _, message};
use crate::pb::v1::get_lock_response::Outcome;
use crate::query::Query;
use crate::request::read_request;
use crate::response::read_response;

read_request!(GetLockRequest { lock: &LockName } => Query::Lock);

message!(LockView = Lock { held: held, waiters: waiters });
read_response!(
    /// Decodes the state of the lock.
    GetLockResponse::Lock(LockView), in "lock"
);
