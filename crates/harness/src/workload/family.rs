//! A family as its owner sees it: the newest token, and some spent ones that a thief may present.

use std::collections::VecDeque;

use jeton_client::RefreshToken;

use crate::history::{FamilyKey, Roots};

/// The number of spent tokens that are kept for thieves. It exceeds the ring of recent rotations
/// that the cluster stores per family, so that thieves present both recent and old tokens.
const SPENT_TOKENS_MAX: usize = 8;

/// A family and its tokens.
pub struct OwnedFamily {
    /// Index of its tenant in the plan.
    pub(crate) tenant: usize,
    pub(crate) key: FamilyKey,
    pub(crate) roots: Roots,
    /// The newest token that its owner received.
    pub(crate) token: RefreshToken,
    /// Spent tokens, oldest first.
    pub(crate) spent: VecDeque<RefreshToken>,
}

impl OwnedFamily {
    /// Stores a successor that the owner received.
    pub(crate) fn store_successor(&mut self, token: RefreshToken) {
        // Concurrent refreshes all return the same successor; store it only once.
        if token.generation() == self.token.generation() {
            return;
        }

        let spent = std::mem::replace(&mut self.token, token);
        self.spent.push_back(spent);
        if self.spent.len() > SPENT_TOKENS_MAX {
            self.spent.pop_front();
        }
    }
}
