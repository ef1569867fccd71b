//! Client-side encoders for the fields that many requests share.

use jeton_types::command::{PresentedRefreshToken, RequestName};
use jeton_types::ids::{Mac, TenantId, millis};

use crate::decode::Consistency;
use crate::field::ProtoConvert as _;
use crate::pb::v1;

/// The fields that a write request carries in addition to its command: tenant, request id and MACs.
#[derive(Debug, Clone, Copy, Default)]
pub struct WriteHeader<'a> {
    /// The tenant and the request id. `None` for an operation inside a transaction, which inherits
    /// both from the transaction.
    tenant_and_request: Option<(&'a TenantId, RequestName)>,
    /// The MAC of the presented native token, if any.
    mac: Option<&'a Mac>,
    /// For a transaction, the MAC of each operation's token, if any.
    part_macs: &'a [Option<Mac>],
}

impl<'a> WriteHeader<'a> {
    /// Creates a header without MACs. `id_and_age` holds the request id, which every retry must
    /// repeat, and the time since the first attempt.
    #[must_use]
    pub fn new(tenant: &'a TenantId, id_and_age: RequestName) -> Self {
        Self { tenant_and_request: Some((tenant, id_and_age)), ..Self::default() }
    }

    /// Adds the MAC of the presented token, if it is native.
    #[must_use]
    pub fn mac(self, mac: Option<&'a Mac>) -> Self {
        Self { mac, ..self }
    }

    /// Adds the MACs of the native tokens that a transaction's operations present, with one entry
    /// per operation.
    #[must_use]
    pub fn part_macs(self, part_macs: &'a [Option<Mac>]) -> Self {
        Self { part_macs, ..self }
    }

    pub(crate) fn tenant(&self) -> String {
        self.tenant_and_request.map(|(tenant, _)| tenant.to_wire()).unwrap_or_default()
    }

    pub(crate) fn request(&self) -> Option<v1::RequestName> {
        let (_, id_and_age) = self.tenant_and_request?;
        Some(v1::RequestName { id: id_and_age.id.to_wire(), age_ms: id_and_age.age.0 })
    }

    /// Encodes `token` with this header's MAC. Always returns `Some`, to fit the protobuf field.
    pub(crate) fn token(&self, token: &PresentedRefreshToken) -> Option<v1::PresentedToken> {
        Some(presented(token, self.mac))
    }

    pub(crate) fn macs_of_parts(&self) -> &'a [Option<Mac>] {
        self.part_macs
    }
}

/// Encodes the refresh token that a request presents. `mac` is included only if the token is
/// native.
#[must_use]
pub fn presented(token: &PresentedRefreshToken, mac: Option<&Mac>) -> v1::PresentedToken {
    let token = match token {
        PresentedRefreshToken::Native(token) => token,
        PresentedRefreshToken::Opaque(digest) => {
            let opaque_digest = digest.to_wire();
            return v1::PresentedToken { opaque_digest, ..v1::PresentedToken::default() };
        }
    };
    v1::PresentedToken {
        kid: u32::from(token.kid.0),
        family_id: token.family.to_wire(),
        generation: token.generation.0,
        secret_digest: token.digest.to_wire(),
        mac: mac.copied().to_wire(),
        ..v1::PresentedToken::default()
    }
}

/// Encodes a consistency level. Returns `None` for the default level, which is linearizable.
#[must_use]
pub fn consistency(consistency: Consistency) -> Option<v1::Consistency> {
    use v1::consistency::Level;
    let level = match consistency {
        Consistency::Linearizable => return None,
        Consistency::AtLeast(position) => Level::AtLeastPosition(position.0),
        Consistency::Bounded(age) => Level::BoundedMaxAgeMs(millis(age)),
    };
    Some(v1::Consistency { level: Some(level) })
}
