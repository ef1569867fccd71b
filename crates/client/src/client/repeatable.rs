//! Lets a caller retry a write with the same request id.

use std::sync::Arc;

use jeton_seal::SECRET_BYTES;
use jeton_types::ids::{RequestId, millis};
use jeton_types::limits::REQUEST_TTL;
use tokio::time::Instant;
use zeroize::Zeroizing;

use super::tenant::Tenant;
use crate::error::Error;

/// The request id and other random values of one write. They are generated once, so that every
/// retry sends an identical request.
pub(crate) struct RepeatableWrite {
    request_id: RequestId,
    /// Random bytes that are used if the write creates a family: the secret of the family's first
    /// token, followed by the family's 16-byte id.
    pub(crate) family_secret_and_id: Zeroizing<[u8; SECRET_BYTES + 16]>,
    started_at: Instant,
}

// Not derived, so that no secret reaches a log.
impl std::fmt::Debug for RepeatableWrite {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("RepeatableWrite(…)")
    }
}

impl Tenant {
    /// Returns a [strict](Tenant::strict) handle that lets you retry **one** write safely. If the
    /// write's outcome is unknown, repeat the call on this handle with the same arguments, and the
    /// write takes effect only once. A repeated creation of a family returns the same id and the
    /// same first token.
    ///
    /// A different write on this handle fails with `NAME_REUSED`. After 10 minutes, every write on
    /// the handle fails with `STALE_REQUEST`. Transactions, locks and `collect_expired` ignore the
    /// handle's request id.
    ///
    /// Repeat a token rotation only within the family's grace period. A repeated call doesn't
    /// report how long ago the first call was made, so the cluster can't allow for that delay.
    ///
    /// # Errors
    /// [`Error::Entropy`] if the system provides no randomness.
    pub fn repeatable(&self) -> Result<Self, Error> {
        let mut family_secret_and_id = Zeroizing::new([0; SECRET_BYTES + 16]);
        self.client.fill_random(&mut family_secret_and_id[..])?;
        let request_id = self.client.new_request_id()?;
        let write =
            RepeatableWrite { request_id, family_secret_and_id, started_at: Instant::now() };
        Ok(Self { repeatable_write: Some(Arc::new(write)), ..self.strict() })
    }

    /// Returns the request id that a write must use: `explicit_id` if it is set, or else the id
    /// that [`Tenant::repeatable`] generated for this handle. Returns `None` if neither exists.
    pub(crate) fn preset_request_id(
        &self,
        explicit_id: Option<RequestId>,
    ) -> Result<Option<RequestId>, Error> {
        let Some(write) = &self.repeatable_write else { return Ok(explicit_id) };
        if millis(write.started_at.elapsed()) > REQUEST_TTL.0 {
            let message = "this write began more than 10 minutes ago: read the state, and start \
                           over with a new handle";
            return Err(Error::caller_fault("STALE_REQUEST", message.to_owned()));
        }
        Ok(explicit_id.or(Some(write.request_id)))
    }

    /// Returns a copy of this handle that generates a new request id for each write.
    pub(crate) fn non_repeatable(&self) -> Self {
        Self { repeatable_write: None, ..self.clone() }
    }
}
