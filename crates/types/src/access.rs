//! Decides whether an access token has been revoked. Nodes use this module for `CheckAccess`, and
//! the client library uses it for checks against its local view.
//!
//! Jeton does not store access tokens. Instead, [`check_claims`] compares the token's claims with
//! the current revocations: revoked `jti`s, revoked families, and cutoffs. The checks always run in
//! this order:
//!
//! 1. Is the token's `jti` revoked?
//! 2. Is its subject, client or tenant suspended?
//! 3. Is its session revoked, or its family revoked or suspended?
//! 4. Does a cutoff revoke it, according to its position claim?
//! 5. Is a root of its family or session revoked? Only nodes can check this.
//! 6. Does a cutoff revoke it, according to `iat`? This is checked only if 4 and 5 can't decide.
//!
//! A *family* is the chain of refresh tokens of one login. Its *roots* are what it belongs to, such
//! as its subject or grant. A *cutoff* revokes all tokens of a subject, client, device or session
//! that are older than the cutoff. There are three ways to decide whether a token is older:
//!
//! - The position claim (`jpos`), the log position of the write that led to the token, gives an
//!   exact result, because cutoffs have log positions, too.
//! - The token's family gives an exact result on a node, because the family's row contains its
//!   origin.
//! - `iat` is approximate, because clocks differ. A token with only `iat` counts as older than a
//!   cutoff even if it was issued up to [`limits::ACCESS_SKEW`] after the cutoff.
//!
//! A revocation can't match a claim that is missing, so always provide the subject and the client.
//!
//! An access token does not record the position at which its user authenticated. So
//! `RequireReauthentication` revokes all older access tokens of the subject, as a cutoff does. A
//! family that stays active can then issue a new access token.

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

/// The kind of check that caused an access token to be denied, such as the check of its `jti` or of
/// its issue time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Basis {
    /// The access token's `jti` was revoked. The result is exact: it doesn't depend on clocks.
    Jti,
    /// The access token's subject, client or tenant is suspended. The result is exact: it doesn't
    /// depend on clocks.
    Suspension,
    /// The access token's session has ended. The result is exact: it doesn't depend on clocks.
    Session,
    /// The access token's family is revoked. The result is exact: it doesn't depend on clocks.
    Family,
    /// The access token's position claim (`jpos`) is lower than the position of a matching cutoff.
    /// The result is exact: it doesn't depend on clocks.
    Position,
    /// The token was issued before a cutoff, or up to [`limits::ACCESS_SKEW`] after it. This check
    /// is approximate, because it depends on clocks.
    IssuedAt,
}

/// The cause, position and time of a revocation or suspension that currently applies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RevocationMark {
    /// The kind of revocation or suspension.
    pub cause: RevocationCause,
    /// Position of the revocation.
    pub position: Position,
    /// Time of the revocation.
    pub at: UnixMs,
}

impl From<&RevokedBy> for RevocationMark {
    #[inline]
    fn from(by: &RevokedBy) -> Self {
        Self { cause: by.cause, position: by.position, at: by.at }
    }
}

impl RevocationMark {
    /// Converts this revocation into an [`Access::Denied`] result. `basis` is the claim by which
    /// the revocation matched the token.
    #[inline]
    pub fn into_denial(self, basis: Basis) -> Access {
        let Self { cause, position, at } = self;
        Access::Denied(Denied { basis, cause, position, at })
    }
}

/// Whether any root of an access token's family, such as its subject or grant, has been revoked.
/// For a token without a family, this describes the roots of its session.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Lineage {
    /// It is unknown whether a root of the token's family or session is revoked. Either that family
    /// or session is not available, as in a resource server's view, or one of its roots has
    /// expired.
    Unknown,
    /// None of the roots of the token's family or session has been revoked since that login began.
    Active,
    /// A root of the token's family or session, such as its subject or grant, is revoked.
    Revoked(Basis, RevocationMark),
}

/// The source in which [`check_claims`] looks up revocations: a node's state, or a client's local
/// view.
pub trait RevocationFacts {
    /// The error of a failed query.
    type Error;

    /// Returns the revocation of the access token with this `jti` and OAuth client, if there is
    /// one.
    ///
    /// # Errors
    /// If the query fails.
    fn denial(&self, jti: &str, client: &str) -> Result<Option<RevocationMark>, Self::Error>;

    /// Returns a suspension that applies to `subject`, to `client` or to the whole tenant, if there
    /// is any. If several apply, returns the first.
    ///
    /// # Errors
    /// Fails if the suspensions can't be read.
    fn suspension(
        &self,
        subject: Option<&str>,
        client: Option<&str>,
    ) -> Result<Option<RevocationMark>, Self::Error>;

    /// Returns the revocation that ended this session directly. Revocations of the session's roots
    /// are not considered.
    ///
    /// # Errors
    /// If the query fails.
    fn session(&self, session: &str) -> Result<Option<RevocationMark>, Self::Error>;

    /// Returns the family's direct revocation, or its suspension if it is not revoked. Revocations
    /// of the family's roots are not considered.
    ///
    /// # Errors
    /// If the query fails.
    fn family(&self, family: FamilyId) -> Result<Option<RevocationMark>, Self::Error>;

    /// Returns whether any root of the token's family has been revoked. For a token without a
    /// family, checks the roots of its session.
    ///
    /// # Errors
    /// If the query fails.
    fn lineage(&self, claims: &Claims<'_>) -> Result<Lineage, Self::Error>;

    /// Returns which kinds of cutoffs exist, as a bit set. A cutoff's mask encodes which of
    /// subject, client, device and session it names. Bit *m* of the result is set if a cutoff with
    /// mask *m* exists. For example, subject and client give mask `0b0011`, which sets bit 3.
    fn cutoff_masks(&self) -> u16;

    /// Returns the newest cutoff for exactly these `names`, which are the subject, client, device
    /// and session. Returns `None` if there is no such cutoff, or if it exempts the token's family
    /// or session.
    ///
    /// # Errors
    /// If the query fails.
    fn cutoff(
        &self,
        mask: u8,
        names: [Option<&str>; 4],
        claims: &Claims<'_>,
    ) -> Result<Option<RevocationMark>, Self::Error>;

    /// Returns the newest `RequireReauthentication` of a subject.
    ///
    /// # Errors
    /// If the query fails.
    fn reauthentication(&self, subject: &str) -> Result<Option<RevocationMark>, Self::Error>;
}

/// Checks whether any revocation or suspension in `facts` applies to an access token with these
/// claims.
///
/// # Errors
/// The error of `facts` if a query fails.
pub fn check_claims<F: RevocationFacts>(
    facts: &F,
    claims: &Claims<'_>,
) -> Result<Access, F::Error> {
    if let (Some(jti), Some(client)) = (claims.jti, claims.client)
        && let Some(revocation) = facts.denial(jti, client)?
    {
        return Ok(revocation.into_denial(Basis::Jti));
    }

    if let Some(revocation) = facts.suspension(claims.subject, claims.client)? {
        return Ok(revocation.into_denial(Basis::Suspension));
    }

    if let Some(session) = claims.session
        && let Some(revocation) = facts.session(session)?
    {
        return Ok(revocation.into_denial(Basis::Session));
    }

    if let Some(family) = claims.family
        && let Some(revocation) = facts.family(family)?
    {
        return Ok(revocation.into_denial(Basis::Family));
    }

    if let Some(position) = claims.position
        && let Some(revocation) = first_cutoff(facts, claims, |cutoff| position < cutoff.position)?
    {
        return Ok(revocation.into_denial(Basis::Position));
    }

    match facts.lineage(claims)? {
        Lineage::Revoked(basis, revocation) => return Ok(revocation.into_denial(basis)),
        // The stored family or session shows that none of the token's roots is revoked. That result
        // is exact, so skip the approximate check by `iat`.
        Lineage::Active => return Ok(Access::Active),
        Lineage::Unknown => {}
    }

    // If the token has a position claim, it was already compared exactly with the cutoffs. Only a
    // token without that claim needs the approximate check by `iat`.
    if claims.position.is_some() {
        return Ok(Access::Active);
    }

    // The age of a token without `iat` is unknown, so treat the token as older than every cutoff.
    let issued_at = claims.issued_at.unwrap_or(UnixMs(0));
    let token_predates = |cutoff: &RevocationMark| issued_at <= cutoff.at.plus(limits::ACCESS_SKEW);
    let earliest_cutoff = first_cutoff(facts, claims, token_predates)?;
    match earliest_cutoff {
        Some(revocation) => Ok(revocation.into_denial(Basis::IssuedAt)),
        None => Ok(Access::Active),
    }
}

/// Returns the earliest cutoff that matches the claims, and for which `applies` is true. A
/// `RequireReauthentication` of the subject counts as a cutoff.
fn first_cutoff<F: RevocationFacts>(
    facts: &F,
    claims: &Claims<'_>,
    applies: impl Fn(&RevocationMark) -> bool,
) -> Result<Option<RevocationMark>, F::Error> {
    let masks_in_use = facts.cutoff_masks();
    let mut earliest_revocation: Option<RevocationMark> = None;
    if let Some(subject) = claims.subject {
        earliest_revocation = facts.reauthentication(subject)?.filter(&applies);
    }

    // Each mask stands for the fields that a cutoff matches on: some combination of subject,
    // client, device and session. For each mask in use, look up the cutoff that has the token's
    // values in those fields.
    for mask in (0..MASK_COUNT).filter(|mask| masks_in_use & (1 << mask) != 0) {
        let Some(names) = masked(claims.names(), mask) else { continue };
        let Some(revocation) = facts.cutoff(mask, names, claims)? else { continue };
        if applies(&revocation)
            && earliest_revocation.is_none_or(|first| revocation.position < first.position)
        {
            earliest_revocation = Some(revocation);
        }
    }

    Ok(earliest_revocation)
}
