//! Buffers a transaction's writes in an overlay, leaving the underlying rows unchanged.
//!
//! A draft is a [`Context`] over an overlay. All its changes are either written
//! ([`TransactionDraft::commit`]) or dropped. If they are dropped, nothing remains: no row, digest,
//! event or feed entry.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;

use crate::budget::{Budget, Work};
use crate::context::{Context, TenantCache};
use crate::error::Error;
use crate::ids::{SubjectId, TenantId};
use crate::reply::{ApplyObserver, Event, LoginEvent, Reply};
use crate::revocation::feed::Change;
use crate::tables::{ReadTables, RowsResult, Tables};

/// A view of `base` with uncommitted writes applied.
pub(super) struct Overlay<'a> {
    base: &'a dyn ReadTables,
    /// The uncommitted writes. `None` marks a deleted row.
    changes: BTreeMap<Vec<u8>, Option<Bytes>>,
}

impl ReadTables for Overlay<'_> {
    fn get(&self, key: &[u8]) -> RowsResult<Option<Bytes>> {
        match self.changes.get(key) {
            Some(changed) => {
                self.spend(Work::rows(1) + Work::read(changed.as_ref().map_or(0, Bytes::len)));
                Ok(changed.clone())
            }
            None => self.base.get(key),
        }
    }

    fn scan(&self, from: &[u8], to: &[u8], rows_max: usize) -> RowsResult<Vec<(Bytes, Bytes)>> {
        if from >= to {
            return Ok(Vec::new());
        }

        let range = (Bound::Included(from), Bound::Excluded(to));
        let changes_in_range: Vec<_> = self.changes.range::<[u8], _>(range).collect();
        if changes_in_range.is_empty() {
            return self.base.scan(from, to, rows_max);
        }

        // Each uncommitted change can hide one row of the base store, so read one extra row per
        // change.
        let base_rows =
            self.base.scan(from, to, rows_max.saturating_add(changes_in_range.len()))?;
        let mut rows: BTreeMap<Bytes, Bytes> = base_rows.into_iter().collect();
        for (key, value) in changes_in_range {
            if let Some(value) = value {
                rows.insert(Bytes::copy_from_slice(key), value.clone());
            } else {
                rows.remove(key.as_slice());
            }
        }
        Ok(rows.into_iter().take(rows_max).collect())
    }

    fn budget(&self) -> Option<&Budget> {
        self.base.budget()
    }
}

impl Tables for Overlay<'_> {
    fn put(&mut self, key: Vec<u8>, value: Vec<u8>) {
        self.changes.insert(key, Some(value.into()));
    }

    fn delete(&mut self, key: &[u8]) {
        self.changes.insert(key.to_vec(), None);
    }
}

/// Buffers the events of a transaction until it commits. Lock notifications need no buffer, because
/// no operation of a transaction changes a lock.
#[derive(Default)]
pub(super) struct CollectedEvents {
    events: Vec<Event>,
    /// The buffered calls of [`ApplyObserver::login`].
    logins: Vec<(TenantId, SubjectId, LoginEvent)>,
}

impl ApplyObserver for CollectedEvents {
    fn wants_replies(&self) -> bool {
        false
    }

    fn reply(&mut self, _: usize, _: Reply) {}

    fn event(&mut self, event: Event) {
        self.events.push(event);
    }

    fn login(&mut self, tenant: &TenantId, subject: &SubjectId, event: LoginEvent) {
        self.logins.push((tenant.clone(), subject.clone(), event));
    }
}

/// The uncommitted effects of a transaction: its row changes, events and feed entries.
pub(super) struct TransactionDraft {
    changes: BTreeMap<Vec<u8>, Option<Bytes>>,
    rows_digest: u128,
    collected_events: CollectedEvents,
    /// The new entries of the revocation feed.
    feed: Vec<(TenantId, Change)>,
}

/// Runs `work` on an overlay of the rows of `ctx`. Returns its result and its buffered changes,
/// which the caller can commit or drop.
pub(super) fn run_on_overlay<W>(
    ctx: &Context<'_>,
    work: impl FnOnce(&mut Context<'_>) -> Result<W, Error>,
) -> Result<(W, TransactionDraft), Error> {
    let mut tables = Overlay { base: &*ctx.tables, changes: BTreeMap::new() };
    let mut collected_events = CollectedEvents::default();
    let mut rows_digest = *ctx.rows_digest;
    let mut draft_ctx = Context {
        tables: &mut tables,
        replies: &mut collected_events,
        // Use a separate tenant cache, so that the shared cache never holds changes of a
        // transaction that is later discarded.
        tenants: &mut TenantCache::new(),
        rows_digest: &mut rows_digest,
        now: ctx.now,
        lease_now: ctx.lease_now,
        level: ctx.level,
        position: ctx.position,
        is_erasure: ctx.is_erasure,
        changes: Vec::new(),
    };

    let output = work(&mut draft_ctx)?;
    // The context's `changes` are for the revocation feed. The overlay's `changes` are row writes.
    let feed = draft_ctx.changes;
    Ok((output, TransactionDraft { changes: tables.changes, rows_digest, collected_events, feed }))
}

impl TransactionDraft {
    /// Writes the changes. `ctx` must be the one that the draft was created from, and unchanged
    /// since.
    pub(super) fn commit(self, ctx: &mut Context<'_>) {
        for (key, value) in self.changes {
            match value {
                Some(value) => ctx.tables.put(key, value.into()),
                None => ctx.tables.delete(&key),
            }
        }

        // The draft started with a copy of the digest of all rows, and updated the copy with every
        // change. That copy therefore matches the rows after the commit.
        *ctx.rows_digest = self.rows_digest;
        ctx.changes.extend(self.feed);
        self.collected_events.events.into_iter().for_each(|event| ctx.replies.event(event));
        for (tenant, subject, event) in self.collected_events.logins {
            ctx.replies.login(&tenant, &subject, event);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::tables::MemTables;

    /// Generates short keys from only four byte values, so that writes often hit the same key.
    fn key() -> impl Strategy<Value = Vec<u8>> {
        prop::collection::vec(0_u8..4, 0..3)
    }

    fn arbitrary_changes() -> impl Strategy<Value = Vec<(Vec<u8>, Option<u8>)>> {
        prop::collection::vec((key(), any::<Option<u8>>()), 0..24)
    }

    fn apply_changes(tables: &mut dyn Tables, changes: &[(Vec<u8>, Option<u8>)]) {
        for (key, value) in changes {
            match value {
                Some(value) => tables.put(key.clone(), vec![*value]),
                None => tables.delete(key),
            }
        }
    }

    proptest! {
        /// Reading through an overlay gives the same results as applying its writes to the rows.
        #[test]
        fn reading_through_an_overlay_gives_the_same_rows_as_applying_its_writes(
            first in arbitrary_changes(),
            then in arbitrary_changes(),
            from in key(),
            to in key(),
            max in 0_usize..30,
        ) {
            let mut base = MemTables::new();
            apply_changes(&mut base, &first);
            let original_base = base.clone();

            // Apply the same writes to a plain copy of the rows (the model) and to an overlay.
            let mut model = base.clone();
            apply_changes(&mut model, &then);
            let mut overlay = Overlay { base: &base, changes: BTreeMap::new() };
            apply_changes(&mut overlay, &then);

            for max in [max, usize::MAX] {
                let overlay_rows = overlay.scan(&from, &to, max);
                let model_rows = model.scan(&from, &to, max);
                prop_assert_eq!(overlay_rows.unwrap(), model_rows.unwrap());
            }
            prop_assert_eq!(overlay.get(&from).unwrap(), model.get(&from).unwrap());

            // Committing the overlay gives the model's rows. The base itself is unchanged.
            let mut committed_tables = base.clone();
            for (key, value) in overlay.changes {
                match value {
                    Some(value) => committed_tables.put(key, value.into()),
                    None => committed_tables.delete(&key),
                }
            }
            prop_assert_eq!(committed_tables, model);
            prop_assert_eq!(base, original_base);
        }
    }
}
