//! `Renew`: renews many leases at once.

use jeton_types::command::Renew;
use jeton_types::reply::Done;

use crate::request::request;
use crate::response::response;

request!(Renew = RenewRequest { leases: leases });
response!(
    /// Decodes the indexes of the lost leases.
    Done::Renewed { lost } => RenewResponse { lost } -> Vec<u32>
);
