//! Writes and removes the rows of a collection's pages.
//!
//! Pages are stored under an id, so renaming a key moves none of them. Exactly one row references
//! each id: first the key's row, then a [`DroppedPages`] row while the sweep removes the pages. One
//! log entry swaps these two rows, so a crash never orphans pages.

use serde::{Deserialize, Serialize};

use super::Collection;
use crate::codec::read_row;
use crate::context::Context;
use crate::context::expiry::{self, SweepAction};
use crate::ids::TenantId;
use crate::redis::row::{PagesHead, PagesId};
use crate::rows::keys;
use crate::tables::RowsResult;

/// The number of pages read per batch. It is small because pages may be large.
const READ_BATCH_ROWS: usize = 8;

/// Tracks the removal of pages that no key references any more.
#[derive(Serialize, Deserialize)]
pub(crate) struct DroppedPages {
    /// The page number at which the removal continues. All pages with lower numbers are gone.
    next: u64,
}

/// Writes the changed pages of a collection, and returns the metadata for the key's row. `index`
/// becomes part of a new collection's id, so it must be unique within the command.
pub(in crate::redis) fn write(
    ctx: &mut Context<'_>,
    tenant: &TenantId,
    collection: Collection,
    index: usize,
) -> RowsResult<Box<PagesHead>> {
    let (head, changes) = collection.into_pages((ctx.position, index as u64));
    for (number, page) in changes {
        let key = keys::redis::page(tenant, head.id, number);
        let old = ctx.tables.get(&key)?;
        if let Some(page) = page {
            if old.as_deref() != Some(page.as_slice()) {
                ctx.put(key, old.as_ref(), page);
            }
        } else if let Some(old) = old {
            ctx.delete(&key, &old);
        }
    }
    Ok(Box::new(head))
}

/// Schedules the pages of a collection for removal by the sweep.
pub(in crate::redis) fn drop_later(
    ctx: &mut Context<'_>,
    tenant: &TenantId,
    pages_id: PagesId,
) -> RowsResult<()> {
    expiry::write(ctx, keys::redis::dropped(tenant, pages_id), &DroppedPages { next: 0 }, ctx.now)
}

/// Removes a batch of a collection's pages, starting at `next_page_number`, and advances that
/// number. Returns how many pages it removed.
pub(in crate::redis) fn drop_batch(
    ctx: &mut Context<'_>,
    tenant: &TenantId,
    pages_id: PagesId,
    next_page_number: &mut u64,
) -> RowsResult<u32> {
    let from = keys::redis::page(tenant, pages_id, *next_page_number);
    let to = keys::redis::page(tenant, pages_id, u64::MAX);
    let pages = ctx.tables.scan(&from, &to, READ_BATCH_ROWS)?;
    for (key, page) in &pages {
        ctx.delete(key, page);
        // A page's row key ends with its number. Resuming at that number is safe, because the page
        // has just been deleted.
        *next_page_number = key.last_chunk().copied().map_or(0, u64::from_be_bytes);
    }
    Ok(pages.len() as u32)
}

/// Removes about `rows_max` pages of a deleted collection. The sweep calls it with the key of a
/// [`DroppedPages`] row until no pages are left.
pub(crate) fn visit(ctx: &mut Context<'_>, key: &[u8], rows_max: u32) -> RowsResult<SweepAction> {
    let (tenant, pages_id) = keys::redis::parse_dropped(key).expect("the key is for dropped pages");
    let mut dropped_pages: DroppedPages =
        read_row(ctx.tables, key)?.expect("the sweep just read this row");

    let mut removed_rows = 0;
    loop {
        let removed = drop_batch(ctx, &tenant, pages_id, &mut dropped_pages.next)?;
        if removed == 0 {
            return Ok(SweepAction::BulkStep { rows: removed_rows, next: None });
        }

        removed_rows += removed;
        if removed_rows >= rows_max || ctx.tables.is_spent() {
            ctx.write(key.to_vec(), &dropped_pages)?;
            return Ok(SweepAction::BulkStep { rows: removed_rows, next: Some(ctx.now) });
        }
    }
}
