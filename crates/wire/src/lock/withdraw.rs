//! `Withdraw`: cancels an `Acquire`, identified by its request id. A client always cancels the
//! whole request. The command's `asked` field, which selects a specific queue entry, is set only by
//! nodes.

use jeton_types::command::Withdraw;
use jeton_types::reply::Done;

use crate::request::request;
use crate::response::response;

request!(Withdraw = WithdrawRequest { lock: lock, acquire: acquire_id } without { asked });
response!(
    /// Decodes whether the request was withdrawn.
    Done::Withdrawn => WithdrawResponse {} -> ()
);
