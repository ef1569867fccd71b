//! Hints are optional request fields that client libraries send even if the cluster's feature level
//! is too low to support them.
//!
//! The feature level is the version that all members of the cluster support.
//!
//! Nodes of release 0.3.0 ignore these fields. Newer nodes drop them below
//! [`Level::OF_HINTS`](super::level::Level::OF_HINTS), so requests keep working during an upgrade.
//! A field may only be a hint if dropping it never grants access.

use super::{Operation, Part};

impl Operation {
    /// Returns whether this operation, or one in its transaction, sets a field that nodes of
    /// release 0.3.0 ignore.
    #[must_use]
    pub fn has_hints(&self) -> bool {
        match self {
            Self::SeenOnce(proof) => proof.issued_at.is_some(),
            Self::PutRecord(put) => put.login.is_some(),
            Self::DeleteRecord(delete) => delete.reused_from.is_some(),
            Self::RevokeFamily(revoke) => revoke.reused_from.is_some(),
            Self::Touch(touch) => touch.undelivered,
            Self::Transact(transaction) => transaction.parts().any(Part::has_hints),
            _ => false,
        }
    }

    /// Returns the operation as a node of release 0.3.0 would have decoded it.
    #[must_use]
    pub fn without_hints(mut self) -> Self {
        match &mut self {
            Self::SeenOnce(proof) => proof.issued_at = None,
            Self::PutRecord(put) => put.login = None,
            Self::DeleteRecord(delete) => delete.reused_from = None,
            Self::RevokeFamily(revoke) => revoke.reused_from = None,
            Self::Touch(touch) => touch.undelivered = false,
            Self::Transact(transaction) => {
                transaction.then.iter_mut().for_each(Part::clear_hints);
                transaction.otherwise.iter_mut().for_each(Part::clear_hints);
            }
            _ => {}
        }
        self
    }
}

impl Part {
    fn has_hints(&self) -> bool {
        match self {
            Self::SeenOnce(proof) => proof.issued_at.is_some(),
            Self::PutRecord(put) => put.login.is_some(),
            Self::DeleteRecord(delete) => delete.reused_from.is_some(),
            Self::RevokeFamily(revoke) => revoke.reused_from.is_some(),
            Self::Touch(touch) => touch.undelivered,
            _ => false,
        }
    }

    fn clear_hints(&mut self) {
        match self {
            Self::SeenOnce(proof) => proof.issued_at = None,
            Self::PutRecord(put) => put.login = None,
            Self::DeleteRecord(delete) => delete.reused_from = None,
            Self::RevokeFamily(revoke) => revoke.reused_from = None,
            Self::Touch(touch) => touch.undelivered = false,
            _ => {}
        }
    }
}
