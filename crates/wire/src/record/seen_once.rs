//! `SeenOnce`: detects the replay of a single-use proof, such as a DPoP proof.

use jeton_types::command::SeenOnce;
use jeton_types::reply::Done;

use crate::request::request;
use crate::response::response;

request!(
    SeenOnce = SeenOnceRequest {
        kind: kind,
        issuer: issuer,
        key: key,
        expires_at: expires_at_unix_ms,
        issued_at: issued_at_unix_ms,
    }
);
response!(
    /// Decodes the response, which is a success without data if the proof was presented for the
    /// first time.
    Done::Fresh => SeenOnceResponse {} -> ()
);
