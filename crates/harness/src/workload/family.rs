//! A refresh-token family (one login) as its legitimate client sees it: the newest refresh token,
//! and some spent tokens that a simulated thief may present.

use std::collections::VecDeque;

use jeton_client::RefreshToken;

use crate::history::{FamilyKey, Roots};

/// The number of spent tokens per family that the workload keeps for simulated thefts. The cluster
/// stores fewer recent rotations per family than this, so thieves present both tokens whose
/// rotation is still stored and older tokens.
const SPENT_TOKENS_MAX: usize = 8;

/// A family and its tokens.
pub struct OwnedFamily {
    /// The index of the family's tenant in the workload's list of tenants.
    pub(crate) tenant: usize,
    pub(crate) key: FamilyKey,
    /// The family's user, client and device. Revoking any of them revokes the family.
    pub(crate) roots: Roots,
    /// The newest refresh token that the family's legitimate client has received.
    pub(crate) token: RefreshToken,
    /// Spent tokens, oldest first.
    pub(crate) spent_tokens: VecDeque<RefreshToken>,
    /// Whether a node may have failed an attempt of the latest rotation, and so have extended the
    /// grace of the last spent token.
    pub(crate) may_be_undelivered: bool,
}

impl OwnedFamily {
    /// Makes `token`, which a refresh has returned, the newest token. The previous one becomes
    /// spent.
    pub(crate) fn store_successor(&mut self, token: RefreshToken) {
        // Concurrent refreshes all return the same successor; store it only once.
        if token.generation() == self.token.generation() {
            return;
        }

        let spent_token = std::mem::replace(&mut self.token, token);
        self.spent_tokens.push_back(spent_token);
        if self.spent_tokens.len() > SPENT_TOKENS_MAX {
            self.spent_tokens.pop_front();
        }
    }
}
