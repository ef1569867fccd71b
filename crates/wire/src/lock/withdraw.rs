//! `Withdraw`: withdraws an `Acquire` by its request id. Only nodes can name the place in the queue
//! to give up. A client always withdraws the whole request.

use jeton_types::command::Withdraw;
use jeton_types::reply::Done;

use crate::request::request;
use crate::response::response;

request!(Withdraw = WithdrawRequest { lock: lock, acquire: acquire_id } without { asked });
response!(
    /// Decodes whether the request was withdrawn.
    Done::Withdrawn => WithdrawResponse {} -> ()
);
