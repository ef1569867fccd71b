//! A family's *trail* records the requests of rotations that no longer fit into its ring of
//! recently spent tokens. A delayed duplicate of such a request is then recognized as a retry for
//! [`REPLY_RETENTION`], however many rotations have followed. The trail contains no encrypted
//! tokens, so such a retry never receives a token. The trail's times also show whether a token's
//! grace is over. This example shows where each generation is stored:
//!
//! ```text
//!   page 0 (0 to 15)    page 1 (16 to 31)    in the family's row (32, 33)    ring (34 to 37)
//! ```
//!
//! A family has a trail only if it rotates more than [`limits::RING_LEN`] times within
//! [`REPLY_RETENTION`]. Each such rotation appends an entry of eight bytes, called a *mark*, to the
//! family's row. Every 16th generation moves the marks to a separate row, a *page*, which expires.
//! So the family's row stays small, and only one in 16 of these rotations writes additional rows.
//!
//! A mark consists of a hash of the request id and the time until the next rotation. Marks cover
//! consecutive generations, so their generations and times can be computed backwards from the
//! rotation after the last mark. A thief can guess an id with the same hash once in 2³² attempts,
//! but the first failed attempt revokes the family.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::row::{FamilyRow, SpentToken};
use crate::codec::read_row;
use crate::context::level::Level;
use crate::context::{Context, expiry};
use crate::ids::{DurationMs, FamilyId, Generation, RequestId, TenantId, UnixMs};
use crate::limits;
use crate::planted::PlantedFault;
use crate::request::REPLY_RETENTION;
use crate::rows::keys;
use crate::tables::RowsResult;
use crate::tables::digest::bytes_digest;
use crate::tenant::TenantRows;

/// The number of consecutive rotations that one [`TrailPage`] can record.
const ROTATIONS_PER_PAGE: u64 = 16;
/// The bytes that are stored for each past rotation: four for the hash of its request id, and four
/// for the milliseconds until the next rotation.
const MARK_BYTES: usize = 8;

/// The request hashes and times of up to [`ROTATIONS_PER_PAGE`] consecutive rotations, oldest
/// first.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct TrailPage {
    /// The time of the first rotation after those in this page. The page stores only intervals, so
    /// the times of its rotations are computed backwards from this time.
    pub(crate) followed_at: UnixMs,
    marks: Bytes,
}

impl TrailPage {
    pub(crate) fn forgotten_at(&self) -> UnixMs {
        self.followed_at.plus(REPLY_RETENTION)
    }

    /// Returns the request hash and the time of one rotation. `offset` counts backwards, so 0 is
    /// the newest rotation in the page.
    fn rotation(&self, offset: usize) -> Option<PastRotation> {
        let (marks, _) = self.marks.as_chunks::<MARK_BYTES>();
        // A mark is four bytes of hash, followed by the interval to the next rotation. Subtracting
        // the intervals one by one gives the time of each rotation.
        let mut rotated_at = self.followed_at;
        for (index, mark) in marks.iter().rev().enumerate() {
            let interval_ms = u32::from_le_bytes(*mark.last_chunk()?);
            rotated_at = rotated_at.minus(DurationMs(u64::from(interval_ms)));
            if index == offset {
                let request_hash = *mark.first_chunk::<4>()?;
                return Some(PastRotation { request_hash, rotated_at });
            }
        }
        None
    }
}

/// One rotation in a trail.
#[derive(Clone, Copy)]
pub(super) struct PastRotation {
    request_hash: [u8; 4],
    rotated_at: UnixMs,
}

impl PastRotation {
    /// Returns whether `request` made this rotation within the last [`REPLY_RETENTION`].
    pub(super) fn is_retried_by(self, request: RequestId, now: UnixMs) -> bool {
        self.request_hash == hash_request_id(request)
            && !self.rotated_at.passed(REPLY_RETENTION, now)
    }
}

/// Returns the latest time at which a token that has left the ring can have been spent, if the
/// trail shows that. `found` is the result of [`find`].
pub(super) fn spent_by(
    row: &FamilyRow,
    found: Option<PastRotation>,
    now: UnixMs,
) -> Option<UnixMs> {
    if let Some(rotation) = found {
        return Some(rotation.rotated_at);
    }
    // The mark has expired. In a younger family, a release without trails never wrote it.
    row.created_at.passed(REPLY_RETENTION, now).then(|| now.minus(REPLY_RETENTION))
}

fn hash_request_id(request: RequestId) -> [u8; 4] {
    (bytes_digest(&request.0) as u32).to_le_bytes()
}

/// Returns the newest generation that is too old to be in the row's list of recently spent tokens,
/// if there is one.
fn newest_evicted(row: &FamilyRow) -> Option<u64> {
    row.head.generation.0.checked_sub(limits::RING_LEN as u64 + 1)
}

/// Records the request that rotated `evicted_token` in the family's trail, so that a late retry is
/// still recognized. `evicted_token` was just dropped from the list of recently spent tokens in
/// `row`.
///
/// If that rotation is too old to be retried, clears the trail in `row` instead.
pub(super) fn extend(
    ctx: &mut Context<'_>,
    tenant_id: &TenantId,
    family: FamilyId,
    row: &mut FamilyRow,
    evicted_token: &SpentToken,
) -> RowsResult<()> {
    let earlier_marks = std::mem::take(&mut row.links.trail);
    let Some(generation) = newest_evicted(row) else { return Ok(()) };
    let Some(oldest_in_ring) = row.ring.last() else { return Ok(()) };
    if ctx.level < Level::OF_ROTATION_TRAILS
        || evicted_token.rotated_at.passed(REPLY_RETENTION, ctx.now)
    {
        return Ok(());
    }

    // The time between the two rotations is shorter than `REPLY_RETENTION`, so its milliseconds fit
    // in 32 bits.
    let interval_ms = oldest_in_ring.rotated_at.since(evicted_token.rotated_at).0 as u32;
    let request_hash = hash_request_id(evicted_token.request);
    let marks =
        Bytes::from([&earlier_marks[..], &request_hash, &interval_ms.to_le_bytes()].concat());

    let completes_page = generation % ROTATIONS_PER_PAGE == ROTATIONS_PER_PAGE - 1;
    if !completes_page {
        row.links.trail = marks;
        return Ok(());
    }

    // This rotation is the last of its page. Move the collected request hashes out of the family's
    // row, into a row of their own.
    let page = TrailPage { followed_at: oldest_in_ring.rotated_at, marks };
    let key = keys::trail_page(tenant_id, family, generation / ROTATIONS_PER_PAGE);
    expiry::write(ctx, key, &page, page.forgotten_at())
}

/// Returns the rotation that spent `generation`, if the trail has it. The most recently spent
/// generations are stored in `row.ring` instead.
pub(super) fn find(
    rows: TenantRows<'_>,
    family: FamilyId,
    row: &FamilyRow,
    Generation(generation): Generation,
) -> RowsResult<Option<PastRotation>> {
    let Some(newest_in_trail) = newest_evicted(row) else { return Ok(None) };
    let Some(oldest_in_ring) = row.ring.last() else { return Ok(None) };
    if generation > newest_in_trail || PlantedFault::ForgottenRotation.is_planted() {
        return Ok(None);
    }

    let page_number = generation / ROTATIONS_PER_PAGE;
    let last_in_page = page_number * ROTATIONS_PER_PAGE + (ROTATIONS_PER_PAGE - 1);
    // Rotations that don't fill a whole page yet are stored in the family's row, instead of in a
    // separate row.
    let page = if last_in_page > newest_in_trail {
        Some(TrailPage { followed_at: oldest_in_ring.rotated_at, marks: row.links.trail.clone() })
    } else {
        read_row(rows.tables, &keys::trail_page(rows.id(), family, page_number))?
    };

    let Some(page) = page else { return Ok(None) };
    let offset = (last_in_page.min(newest_in_trail) - generation) as usize;
    Ok(page.rotation(offset))
}

/// Clears the request hashes of older rotations (the trail) from a family's row, once all those
/// rotations are too old to be retried. Returns whether the row changed.
pub(super) fn erase_old(row: &mut FamilyRow, now: UnixMs) -> bool {
    // Every rotation in the trail happened before the oldest one in the ring.
    let is_old = row
        .ring
        .last()
        .is_some_and(|oldest_in_ring| oldest_in_ring.rotated_at.passed(REPLY_RETENTION, now));
    if !is_old || row.links.trail.is_empty() {
        return false;
    }
    row.links.trail = Bytes::new();
    true
}
