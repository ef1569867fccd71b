//! Generates one dispatch function for each maintenance task from the [table](crate::rows::kinds)
//! of row kinds. The handlers that the table names are defined in `clock_correction.rs`,
//! `personal_data/rows.rs` and `backup.rs`, or next to the row's type.

use bytes::Bytes;
use serde::Serialize;

use super::inspect::key::Reader;
use crate::admin::{identity, oauth_client};
use crate::codec::decode_row;
use crate::context::Context;
use crate::context::expiry::SweepAction;
use crate::ids::Position;
use crate::maintenance::backup;
use crate::maintenance::clock_correction::{ClockCorrection, change};
use crate::maintenance::personal_data::{Candidate, RowErasureAction, rows as personal};
use crate::rows::keys::{self, kind};
use crate::rows::kinds::every_kind;
use crate::tables::{ReadTables, RowsResult, TablesError};

/// A function that decodes a stored row as a `T`.
pub(crate) type DecodeRow<T> = fn(&[u8]) -> RowsResult<T>;

/// An operation that is generic over the row's type. [`visit_row`] calls it with the decoder that
/// matches the row's key.
pub(crate) trait RowVisitor {
    type Output;
    fn visit<T: Serialize>(self, read: DecodeRow<T>) -> Self::Output;
}

/// The kind of a row is not known to this release.
#[derive(Debug, thiserror::Error)]
#[error("this release doesn't know its kind: a newer release wrote it, and can read it")]
struct UnknownKind;

// Each of the following macros turns one column of the table of row kinds into the body of a match
// arm. The first argument is the table's cell, in brackets. The names after it are variables of the
// generated function, which macro hygiene would otherwise hide.

// Parses a key. `[tenant, text name]` becomes `reader.tenant()?; reader.text("name")?;`.
macro_rules! key {
    ([$($field_type:ident $($name:ident)?),*] $reader:ident) => {{
        $($reader.$field_type($(stringify!($name))?)?;)*
        Some(())
    }};
}

// Selects a row's decoder: depending on its key (`by`), the type's `own`, or the generic one.
macro_rules! value {
    ([by $selector:ident] $key:ident $visitor:ident) => {
        decoder_by_key::$selector($key, $visitor)
    };
    ([own $type:ty] $key:ident $visitor:ident) => {
        $visitor.visit(<$type>::decode)
    };
    ([$type:ty] $key:ident $visitor:ident) => {
        $visitor.visit(decode_row::<$type>)
    };
}

// Corrects a row after a clock jump: not at all (`stays`), by a method, or by a closure (`moves`).
macro_rules! clock {
    ([stays $reason:literal] $value:tt $correction:ident $row:tt) => {
        Ok(None)
    };
    ([by $method:ident] $value:tt $correction:ident ($($argument:ident)*)) => {
        $correction.$method($($argument),*)
    };
    ([moves |$by:ident, $row:ident| $body:expr] [$type:ty] $correction:ident
        ($tables:ident $key:ident $bytes:ident $moves_expiry_entry:ident)) => {
        change($bytes, |$row: &mut $type| {
            let $by = $correction;
            $body
        })
    };
}

// Tests whether a row is about the subject: never (`nobody`), always because its key contains the
// subject (`named`), or by calling a handler.
macro_rules! is_personal {
    ([nobody] ($($argument:ident)*)) => { Ok(false) };
    ([named $($position:tt)*] ($($argument:ident)*)) => { Ok(true) };
    ([shown $is_about:ident] ($($argument:ident)*)) => {
        personal::$is_about($($argument),*)
    };
    ([by $is_about:ident $erase:ident] ($($argument:ident)*)) => {
        personal::$is_about($($argument),*)
    };
}

// Decides what an erasure leaves of a row. A `shown` row is exported, but not erased.
macro_rules! erasure_action {
    ([nobody] $value:tt ($($argument:ident)*)) => { Ok(RowErasureAction::Unchanged) };
    ([shown $is_about:ident] $value:tt ($($argument:ident)*)) => {
        Ok(RowErasureAction::Unchanged)
    };
    (
        [named |$row:ident| $position:expr] [$type:ty] ($ctx:ident $candidate:ident $cutoff:ident)
    ) => {{
        let $row: $type = decode_row($candidate.bytes)?;
        Ok(if $position < $cutoff { RowErasureAction::Remove } else { RowErasureAction::Unchanged })
    }};
    ([by $is_about:ident $erase:ident] $value:tt ($($argument:ident)*)) => {
        personal::$erase($($argument),*)
    };
}

// Returns what a backup stores of a row: all of it (`kept`), nothing (`out`), or a part.
macro_rules! backup_value {
    ([kept] $key:ident $value:ident) => {
        Ok(Some($value.clone()))
    };
    ([out] $key:ident $value:ident) => {
        Ok(None)
    };
    ([by $handler:ident] $key:ident $value:ident) => {
        backup::$handler($key, $value)
    };
}

macro_rules! is_omitted {
    ([out]) => {
        true
    };
    ($other:tt) => {
        false
    };
}

// Handles a row that is due in the sweep: by calling a handler, or by checking when it `ends`.
macro_rules! visit_due {
    ([by $visit:path] $value:tt ($ctx:ident $key:ident $bytes:ident $rows_max:ident)) => {
        $visit($ctx, $key, $bytes)
    };
    ([in_steps $visit:path] $value:tt ($ctx:ident $key:ident $bytes:ident $rows_max:ident)) => {
        $visit($ctx, $key, $rows_max)
    };
    ([ends |$row:ident| $at:expr] [$type:ty]
        ($ctx:ident $key:ident $bytes:ident $rows_max:ident)) => {{
        let $row: $type = decode_row($bytes)?;
        Ok(SweepAction::from_expiry($at, $ctx.now))
    }};
    ([never] $value:tt ($ctx:ident $key:ident $bytes:ident $rows_max:ident)) => {
        unreachable!("no row of kind {} is ever scheduled", $key[0])
    };
    ([with_others] $value:tt ($ctx:ident $key:ident $bytes:ident $rows_max:ident)) => {
        unreachable!("rows of kind {} are visited with others", $key[0])
    };
}

// Receives the whole table from `every_kind!`, and generates one `match` over the row kinds for
// each task.
macro_rules! dispatch {
    ($(
        $(#[$doc:meta])* $number:literal $name:ident $display_name:ident $fields:tt $value:tt
            clock $clock:tt person $person:tt backup $backup:tt due $due:tt
    )*) => {
        /// The number and name of each row kind, in key order.
        pub(super) const KINDS: &[(u8, &str)] = &[$((kind::$name, stringify!($display_name))),*];

        /// Parses the fields of a key that follow its kind byte. Returns `None` if the key is
        /// invalid.
        pub(super) fn read_key(reader: &mut Reader<'_>, kind: u8) -> Option<()> {
            match kind {
                $(kind::$name => key!($fields reader),)*
                _ => None,
            }
        }

        /// Calls `visitor` with the decoder for the row type that `key` implies.
        pub(super) fn visit_row<V: RowVisitor>(key: &[u8], visitor: V) -> V::Output {
            match key.first() {
                $(Some(&kind::$name) => value!($value key visitor),)*
                _ => visitor.visit(|_| Err::<(), _>(TablesError(Box::new(UnknownKind)))),
            }
        }

        /// Returns the row with its timestamps corrected for a clock jump, or `None` if the row
        /// doesn't change. Clears `moves_expiry_entry` if the row's entry in the expiry index must
        /// keep its time.
        pub(crate) fn correct(
            correction: &ClockCorrection,
            tables: &dyn ReadTables,
            key: &[u8],
            bytes: &Bytes,
            moves_expiry_entry: &mut bool,
        ) -> RowsResult<Option<Vec<u8>>> {
            match key[0] {
                $(kind::$name => {
                    clock!($clock $value correction (tables key bytes moves_expiry_entry))
                })*
                _ => Ok(None),
            }
        }

        /// Whether a row contains personal data of the subject.
        pub(crate) fn is_about(
            tables: &dyn ReadTables,
            row: Candidate<'_>,
        ) -> RowsResult<bool> {
            match row.key[0] {
                $(kind::$name => is_personal!($person (tables row)),)*
                _ => Ok(false),
            }
        }

        /// Erases the subject's data from a row that was written before the log position `cutoff`.
        /// Returns what must become of the row.
        pub(crate) fn erase(
            ctx: &mut Context<'_>,
            row: Candidate<'_>,
            cutoff: Position,
        ) -> RowsResult<RowErasureAction> {
            match row.key[0] {
                $(kind::$name => erasure_action!($person $value (ctx row cutoff)),)*
                _ => Ok(RowErasureAction::Unchanged),
            }
        }

        /// Returns the row for a backup; `None` if the backup omits it.
        pub(crate) fn keep(key: &[u8], value: &Bytes) -> RowsResult<Option<Bytes>> {
            match key.first() {
                $(Some(&kind::$name) => backup_value!($backup key value),)*
                _ => Ok(Some(value.clone())),
            }
        }

        /// Whether backups omit all rows of a kind.
        pub(crate) fn is_left_out(kind: u8) -> bool {
            match kind {
                $(kind::$name => is_omitted!($backup),)*
                _ => false,
            }
        }

        /// Decides what the sweep does with a row that is due. If the result is `Remove`, also
        /// removes the row's entries from the index by subject.
        pub(crate) fn visit_due(
            ctx: &mut Context<'_>,
            key: &[u8],
            bytes: &Bytes,
            rows_max: u32,
        ) -> RowsResult<SweepAction> {
            let result = match key[0] {
                $(kind::$name => visit_due!($due $value (ctx key bytes rows_max)),)*
                other => unreachable!("no row of kind {other} is ever scheduled"),
            }?;
            if let SweepAction::Remove = result {
                personal::remove_from_index(ctx, key, bytes)?;
            }
            Ok(result)
        }
    };
}
every_kind!(dispatch);

/// Selects the decoder for row kinds that contain several value types, based on the key.
mod decoder_by_key {
    use super::{RowVisitor, decode_row, identity, keys, oauth_client};
    use crate::family::cap::Roster;
    use crate::family::opaque::OpaqueTokenRow;
    use crate::signals::tracked::{StatusPlaces, TrackedAccessToken};

    pub(crate) fn identity<V: RowVisitor>(key: &[u8], visitor: V) -> V::Output {
        if *key == keys::identity_changes() {
            visitor.visit(decode_row::<u64>)
        } else {
            visitor.visit(decode_row::<identity::StoredIdentity>)
        }
    }

    pub(crate) fn oauth_client<V: RowVisitor>(key: &[u8], visitor: V) -> V::Output {
        if *key == keys::oauth_client_count() {
            visitor.visit(decode_row::<u64>)
        } else {
            visitor.visit(decode_row::<oauth_client::StoredOauthClient>)
        }
    }

    pub(crate) fn family_index<V: RowVisitor>(key: &[u8], visitor: V) -> V::Output {
        match keys::parse_family_index(key) {
            Some(keys::index::COUNT) => visitor.visit(decode_row::<u64>),
            Some(keys::index::ROSTER | keys::index::ROSTER_CLIENT) => {
                visitor.visit(decode_row::<Roster>)
            }
            _ => visitor.visit(decode_row::<()>),
        }
    }

    pub(crate) fn ancestor<V: RowVisitor>(key: &[u8], visitor: V) -> V::Output {
        if keys::is_ancestor(key) {
            visitor.visit(decode_row::<OpaqueTokenRow>)
        } else {
            visitor.visit(decode_row::<()>)
        }
    }

    pub(crate) fn tracked<V: RowVisitor>(key: &[u8], visitor: V) -> V::Output {
        match keys::tracked_index(key) {
            Some(_) => visitor.visit(decode_row::<TrackedAccessToken>),
            None => visitor.visit(decode_row::<StatusPlaces>),
        }
    }
}
