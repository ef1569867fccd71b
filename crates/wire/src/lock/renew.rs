//! `Renew`: renews many leases at once.

use jeton_types::command::Renew;
use jeton_types::reply::Done;

use crate::request::request;
use crate::response::response;

request!(Renew = RenewRequest { leases: leases });
response!(
    /// The places of those that were lost.
    Done::Renewed { lost } => RenewResponse { lost } -> Vec<u32>
);
