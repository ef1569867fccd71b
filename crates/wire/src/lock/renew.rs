//! `Renew`: renews many leases at once.

use jeton_types::command::Renew;
use jeton_types::reply::Done;

use crate::request::request;
use crate::response::response;

request!(Renew = RenewRequest { leases: leases });
response!(
    /// Decodes the response to `Renew`: the indexes of the requested leases that the caller no
    /// longer holds.
    Done::Renewed { lost } => RenewResponse { lost } -> Vec<u32>
);
