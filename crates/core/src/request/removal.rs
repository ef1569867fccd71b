//! Schedules the removal of stored replies, so that the sweep reads them in key order.
//!
//! Request ids are random. If each reply were due at its expiry, the sweep would jump between keys,
//! and the store would unpack a block of rows for every reply. Instead, time is divided into
//! *passes*, and a pass has one *slot* for each first byte of a request id. A reply is due in the
//! next slot of its id, and the expiry index sorts the replies of one slot by key.
//!
//! ```text
//!  slots   │ 00 01 … 7f … ff │ 00 01 … 7f … ff │
//!  id 7f…               ▲ expires      ▲ due
//! ```
//!
//! The slots also spread the work evenly, so other expired rows never queue behind a whole pass.
//! The schedule has no effect on retries: lookups and the sweep both check the reply's own expiry.

use crate::context::level::Level;
use crate::ids::{DurationMs, RequestId, UnixMs};

/// With fewer passes, each block of rows is unpacked less often, but expired replies stay longer.
const PASSES_PER_RETENTION: u64 = 4;
const SLOTS_PER_PASS: u64 = 256;

/// Returns when the sweep should visit a reply: at its expiry, or less than one pass later.
pub(super) fn due_at(
    level: Level,
    request_id: RequestId,
    retention: DurationMs,
    expires_at: UnixMs,
) -> UnixMs {
    if level < Level::OF_ORDERED_REPLY_REMOVAL {
        return expires_at;
    }

    let pass_ms = retention.0 / PASSES_PER_RETENTION;
    let slot_offset_ms = pass_ms * u64::from(request_id.0[0]) / SLOTS_PER_PASS;
    let expiry_offset_ms = expires_at.0 % pass_ms;
    expires_at.plus(DurationMs((slot_offset_ms + pass_ms - expiry_offset_ms) % pass_ms))
}
