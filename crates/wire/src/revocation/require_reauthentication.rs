//! `RequireReauthentication`: requires a subject to log in again.

use jeton_types::command::RequireReauthentication;
use jeton_types::reply::Done;

use crate::request::request;
use crate::response::response;

request!(
    RequireReauthentication = RequireReauthenticationRequest { subject: subject, reason: reason }
);
response!(
    /// Decodes the response, which carries no data if the subject is now required to log in again.
    Done::Cut => RequireReauthenticationResponse {} -> ()
);
