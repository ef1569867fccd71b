//! `RequireReauthentication`: requires a subject to log in again.

use jeton_types::command::RequireReauthentication;
use jeton_types::reply::Done;

use crate::request::request;
use crate::response::response;

request!(
    RequireReauthentication = RequireReauthenticationRequest { subject: subject, reason: reason }
);
response!(
    /// Decodes whether the requirement took effect.
    Done::Cut => RequireReauthenticationResponse {} -> ()
);
