//! The recorded history of authorization codes. Several callers try to redeem each code.

use jeton_core::ids::TenantId;

use super::{Call, FamilyKey, Roots};

/// One code, and all attempts to redeem it.
#[derive(Debug, Clone)]
pub struct CodeHistory {
    /// The code's tenant.
    pub tenant: TenantId,
    /// The user, client and device of the token family that is created from the code.
    pub roots: Roots,
    /// Attempts to redeem the code, in the order of their responses.
    pub redemptions: Vec<Redemption>,
}

/// One attempt to create a family from a code.
#[derive(Debug, Clone)]
pub struct Redemption {
    /// The caller that presented the code.
    pub by: Redeemer,
    /// The start and end of the call.
    pub call: Call,
    /// The response.
    pub seen: RedemptionOutcome,
}

/// A caller that presents a code.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Redeemer {
    /// Any instance of the OAuth client that the authorization code was issued to.
    Client,
    /// Another client, which must neither redeem nor invalidate the code.
    OtherClient,
    /// A thief who presents the code after it was redeemed. The replay revokes the family that was
    /// created from the code.
    Thief,
}

/// The response to an attempt to redeem a code.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RedemptionOutcome {
    /// This attempt was the first to redeem the code, and created this family.
    First(FamilyKey),
    /// Another attempt had already redeemed the code.
    Already,
    /// The code belongs to another client.
    Mismatch,
    /// There is no such code: it never existed, or the user was logged out since its creation.
    Gone,
    /// Any other refusal, as text.
    Refused(String),
    /// The outcome is unknown.
    Unknown,
}

impl CodeHistory {
    /// Returns the families created from the code. There must be at most one.
    pub fn families(&self) -> impl Iterator<Item = &FamilyKey> {
        self.redemptions.iter().filter_map(|redemption| match &redemption.seen {
            RedemptionOutcome::First(key) => Some(key),
            _ => None,
        })
    }
}
