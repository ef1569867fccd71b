//! Converts the messages of `Withdraw`, which cancels the `Acquire` with a given request id. A
//! client always cancels the `Acquire` with all its retries. Only nodes set the command's `asked`
//! field, with which the `Acquire` is cancelled only if it has not been retried in the meantime.

use jeton_types::command::Withdraw;
use jeton_types::reply::Done;

use crate::request::request;
use crate::response::response;

request!(Withdraw = WithdrawRequest { lock: lock, acquire: acquire_id } without { asked });
response!(
    /// Decodes the response to `Withdraw`, which is either a success without data or a refusal.
    Done::Withdrawn => WithdrawResponse {} -> ()
);
