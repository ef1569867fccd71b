//! Decides whether an access token is still usable: for `CheckAccess`, and in a client's local
//! view.
//!
//! The store does not keep access tokens. [`check_claims`] compares the token's claims with the
//! revocations in force: denials, revoked families, cutoffs. The order is always the same:
//!
//! ```text
//!  jti ─▶ suspensions ─▶ session, family: their own ─▶ cutoffs by position ─▶ roots ─▶ by `iat`
//!                                                                      (only on nodes)
//! ```
//!
//! The position claim is exact, because it is in the same order as the cutoffs. A family is exact
//! where its row can be read, because the row contains its origin. Seconds are not exact: a token
//! with only `iat` counts as older than a cutoff if it was issued up to [`limits::ACCESS_SKEW`]
//! after it. A missing claim matches nothing, so always provide subject and client.
//!
//! A token does not contain the position of its user's authentication. So `RequireReauthentication`
//! ends all older access tokens of the subject, as a cutoff does. A family that it spares can issue
//! a new one.

use crate::ids::{FamilyId, Position, UnixMs};
use crate::limits;
use crate::mask::{MASK_COUNT, masked};
use crate::reply::{RevocationCause, RevokedBy};

pub use crate::command::access::{AccessClaims, Claims, StatusPlace};

/// The result of checking an access token.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// No revocation applies. The caller must check the signature and the expiry.
    Active,
    /// The token must not be accepted.
    Denied(Denied),
}

/// Why an access token must not be accepted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Denied {
    /// The claim that led to the denial.
    pub basis: Basis,
    /// The kind of revocation or suspension that applies to the token.
    pub cause: RevocationCause,
    /// Position of the revocation.
    pub position: Position,
    /// Time of the revocation.
    pub at: UnixMs,
}

/// The claim that an access token was denied by.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Basis {
    /// The token's `jti` was revoked. This check is exact.
    Jti,
    /// The token's subject, client or tenant is suspended. This check is exact.
    Suspension,
    /// The token's session has ended. This check is exact.
    Session,
    /// The token's family is revoked. This check is exact.
    Family,
    /// The token's position is before a cutoff. This check is exact.
    Position,
    /// The token was issued before a cutoff, or up to [`limits::ACCESS_SKEW`] after it. This check
    /// is approximate, because it depends on clocks.
    IssuedAt,
}

/// A revocation in force.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Mark {
    /// The kind of revocation or suspension.
    pub cause: RevocationCause,
    /// Position of the revocation.
    pub position: Position,
    /// Time of the revocation.
    pub at: UnixMs,
}

impl From<&RevokedBy> for Mark {
    #[inline]
    fn from(by: &RevokedBy) -> Self {
        Self { cause: by.cause, position: by.position, at: by.at }
    }
}

impl Mark {
    /// Returns the denial of a token that this revocation matched by `basis`.
    #[inline]
    pub fn into_denial(self, basis: Basis) -> Access {
        let Self { cause, position, at } = self;
        Access::Denied(Denied { basis, cause, position, at })
    }
}

/// The state of the roots of a token's family or, without a family, of its session.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Lineage {
    /// The rows of the roots are not available here.
    Unknown,
    /// No root has been revoked since the family's origin.
    Active,
    /// One of the roots is revoked.
    Revoked(Basis, Mark),
}

/// The revocations in force, as [`check_claims`] queries them.
pub trait RevocationFacts {
    /// The error of a failed query.
    type Error;

    /// Returns the denial of an access token of this client.
    ///
    /// # Errors
    /// If the query fails.
    fn denial(&self, jti: &str, client: &str) -> Result<Option<Mark>, Self::Error>;

    /// Returns the first suspension of a subject, a client or the tenant.
    ///
    /// # Errors
    /// If the query fails.
    fn suspension(
        &self,
        subject: Option<&str>,
        client: Option<&str>,
    ) -> Result<Option<Mark>, Self::Error>;

    /// Returns the end of a session itself, regardless of its roots.
    ///
    /// # Errors
    /// If the query fails.
    fn session(&self, session: &str) -> Result<Option<Mark>, Self::Error>;

    /// Returns the revocation of a family itself or, without one, its suspension, regardless of its
    /// roots.
    ///
    /// # Errors
    /// If the query fails.
    fn family(&self, family: FamilyId) -> Result<Option<Mark>, Self::Error>;

    /// Returns the state of the roots of a token's family or, without a family, of its session.
    ///
    /// # Errors
    /// If the query fails.
    fn lineage(&self, claims: &Claims<'_>) -> Result<Lineage, Self::Error>;

    /// The masks of the existing cutoffs: bit *m* stands for mask *m*.
    fn cutoff_masks(&self) -> u16;

    /// Returns the newest cutoff with exactly these names, in the order subject, client, device,
    /// session. Returns `None` if the cutoff spares the token's family or session.
    ///
    /// # Errors
    /// If the query fails.
    fn cutoff(
        &self,
        mask: u8,
        names: [Option<&str>; 4],
        claims: &Claims<'_>,
    ) -> Result<Option<Mark>, Self::Error>;

    /// Returns the newest `RequireReauthentication` of a subject.
    ///
    /// # Errors
    /// If the query fails.
    fn reauthentication(&self, subject: &str) -> Result<Option<Mark>, Self::Error>;
}

/// Checks an access token by its claims.
///
/// # Errors
/// The error of `facts` if a query fails.
pub fn check_claims<F: RevocationFacts>(
    facts: &F,
    claims: &Claims<'_>,
) -> Result<Access, F::Error> {
    if let (Some(jti), Some(client)) = (claims.jti, claims.client)
        && let Some(mark) = facts.denial(jti, client)?
    {
        return Ok(mark.into_denial(Basis::Jti));
    }
    if let Some(mark) = facts.suspension(claims.subject, claims.client)? {
        return Ok(mark.into_denial(Basis::Suspension));
    }
    if let Some(session) = claims.session
        && let Some(mark) = facts.session(session)?
    {
        return Ok(mark.into_denial(Basis::Session));
    }
    if let Some(family) = claims.family
        && let Some(mark) = facts.family(family)?
    {
        return Ok(mark.into_denial(Basis::Family));
    }
    if let Some(position) = claims.position
        && let Some(mark) = first_cutoff(facts, claims, |cutoff| position < cutoff.position)?
    {
        return Ok(mark.into_denial(Basis::Position));
    }
    match facts.lineage(claims)? {
        Lineage::Revoked(basis, mark) => return Ok(mark.into_denial(basis)),
        // The state of its roots is more current than any claim.
        Lineage::Active => return Ok(Access::Active),
        Lineage::Unknown => {}
    }
    if claims.position.is_some() {
        return Ok(Access::Active);
    }
    // A token without `iat` may be older than any cutoff.
    let issued_at = claims.issued_at.unwrap_or(UnixMs(0));
    let older = |cutoff: &Mark| issued_at <= cutoff.at.plus(limits::ACCESS_SKEW);
    let first = first_cutoff(facts, claims, older)?;
    Ok(first.map_or(Access::Active, |mark| mark.into_denial(Basis::IssuedAt)))
}

/// Returns the first matching cutoff for which `applies` is true.
fn first_cutoff<F: RevocationFacts>(
    facts: &F,
    claims: &Claims<'_>,
    applies: impl Fn(&Mark) -> bool,
) -> Result<Option<Mark>, F::Error> {
    let masks = facts.cutoff_masks();
    let mut first: Option<Mark> = None;
    if let Some(subject) = claims.subject {
        first = facts.reauthentication(subject)?.filter(&applies);
    }
    for mask in (0..MASK_COUNT).filter(|mask| masks & (1 << mask) != 0) {
        let Some(names) = masked(claims.names(), mask) else { continue };
        let Some(mark) = facts.cutoff(mask, names, claims)? else { continue };
        if applies(&mark) && first.is_none_or(|first| mark.position < first.position) {
            first = Some(mark);
        }
    }
    Ok(first)
}
