//! Decodes and validates the fields that many requests share: tenant, request id, presented token
//! and consistency. Each operation decodes its other fields in its own module.
//!
//! A *presented* token is a refresh token that the caller sends. A *native* token has Jeton's
//! format and carries a MAC, which this module decodes and the server must verify. An *opaque*
//! token is identified by its digest alone. A *part* is one operation of a transaction.
//!
//! A [`Violation`] names the first invalid field. No input can cause a panic here.

use std::time::Duration;

use jeton_types::command::{
    Command, Operation, Part, PresentedNativeToken, PresentedRefreshToken, RequestName,
};
use jeton_types::ids::{DurationMs, Generation, Kid, Mac, Position, SecretDigest, TenantId};
use jeton_types::limits;
use jeton_types::token::{NativeToken, opaque_digest};

use crate::check::{self, Violation};
use crate::field::decode_field;
use crate::pb::v1;
use crate::query::Query;

/// A decoded and validated request.
#[derive(Debug, Clone, PartialEq)]
pub enum CheckedRequest {
    /// The request changes something, so it goes through the log.
    Write(WriteRequest),
    /// A read, which this node serves from its local state.
    Read(ReadRequest),
}

/// A validated write request: the command, and the MACs of the native tokens that it presents.
#[derive(Debug, Clone, PartialEq)]
pub struct WriteRequest {
    /// The command to propose.
    pub command: Command,
    /// The MAC of the presented token. It must be verified before the command is proposed.
    pub mac: Option<Mac>,
    /// For a transaction, one entry per operation, in the order of
    /// [`jeton_types::command::Transact::parts`]. An entry holds the MAC of the native token that
    /// the operation presents, if any. The list is empty if the command is not a transaction.
    pub part_macs: Vec<Option<Mac>>,
}

impl WriteRequest {
    /// Creates a write without a tenant and a request id, which [`Self::with_header`] adds.
    pub(crate) fn new(operation: impl Into<Operation>) -> Self {
        let command =
            Command { tenant: None, request: None, operation: operation.into(), caller: None };
        Self { command, mac: None, part_macs: Vec::new() }
    }

    pub(crate) fn with_mac(mut self, mac: Option<Mac>) -> Self {
        self.mac = mac;
        self
    }

    pub(crate) fn with_header(mut self, tenant: TenantId, id_and_age: RequestName) -> Self {
        self.command.tenant = Some(tenant);
        self.command.request = Some(id_and_age);
        self
    }

    /// Returns the refresh tokens that the command presents. Each native token comes with its MAC.
    /// The opaque tokens of a transaction are omitted, because they may not exist yet: an earlier
    /// operation of the same transaction may create them.
    pub fn presented_tokens(&self) -> impl Iterator<Item = (&PresentedRefreshToken, Option<&Mac>)> {
        let operation = &self.command.operation;
        let standalone_token = match operation {
            Operation::Rotate(rotate) => Some((&rotate.token, self.mac.as_ref())),
            Operation::Touch(touch) => Some((&touch.token, self.mac.as_ref())),
            Operation::RevokeToken(revoke) => Some((&revoke.token, self.mac.as_ref())),
            _ => None,
        };

        // Only a transaction has parts. For any other command, `parts` is empty.
        let transaction = match operation {
            Operation::Transact(transaction) => Some(transaction),
            _ => None,
        };
        let parts = transaction.into_iter().flat_map(|transaction| transaction.parts());
        let part_tokens = parts.zip(&self.part_macs).filter_map(|(part, mac)| {
            let token = match part {
                Part::Rotate(rotate) => &rotate.token,
                Part::Touch(touch) => &touch.token,
                _ => return None,
            };
            match token {
                PresentedRefreshToken::Native(_) => Some((token, mac.as_ref())),
                PresentedRefreshToken::Opaque(_) => None,
            }
        });

        standalone_token.into_iter().chain(part_tokens)
    }
}

/// A query with its consistency level.
#[derive(Debug, Clone, PartialEq)]
pub struct ReadRequest {
    /// The tenant of the read.
    pub tenant: TenantId,
    /// The query to run.
    pub query: Query,
    /// The required consistency level.
    pub consistency: Consistency,
}

/// The consistency level of a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Consistency {
    /// The response reflects every write that any node acknowledged before the call.
    ///
    /// If the cluster has local checks enabled, nodes check tokens from their own state. A token
    /// may then still be reported as active while the call that revokes it is in progress. To rule
    /// that out, use [`Self::Bounded`] with a zero duration.
    #[default]
    Linearizable,
    /// The response reflects all writes up to and including this position, and possibly later
    /// writes.
    AtLeast(Position),
    /// The response may lag behind the cluster's latest write by at most this duration, measured by
    /// monotonic clocks.
    Bounded(Duration),
}

/// Decodes a write's request id (its idempotency key) and the time since the
/// client's first attempt.
pub(crate) fn name(name: Option<v1::RequestName>) -> Result<RequestName, Violation> {
    let name = check::required("request", name)?;
    Ok(RequestName { id: decode_field("request.id", name.id)?, age: DurationMs(name.age_ms) })
}

/// Decodes a token that was sent as text, as an opaque digest, or as the fields of a native token.
/// Also returns the MAC if the token is native.
///
/// # Errors
/// Returns a [`Violation`] if `token` is missing, or one of its fields is invalid.
pub fn presented(
    token: Option<v1::PresentedToken>,
) -> Result<(PresentedRefreshToken, Option<Mac>), Violation> {
    let token = check::required("token", token)?;
    if !token.text.is_empty() {
        return decode_token_text(&token);
    }

    if !token.opaque_digest.is_empty() {
        let has_native_fields = token.kid != 0
            || token.generation != 0
            || [&token.family_id, &token.secret_digest, &token.mac].iter().any(|b| !b.is_empty());
        if has_native_fields {
            let problem = "is set together with fields of a native token: send only one kind";
            return Err(Violation::new("token.opaque_digest", problem));
        }
        let digest = decode_field("token.opaque_digest", token.opaque_digest)?;
        return Ok((PresentedRefreshToken::Opaque(digest), None));
    }

    let kid = u16::try_from(token.kid).map_err(|_| {
        Violation::new("token.kid", format!("is {}: keys have numbers up to 65535", token.kid))
    })?;
    let presented = PresentedNativeToken {
        kid: Kid(kid),
        family: decode_field("token.family_id", token.family_id)?,
        generation: Generation(token.generation),
        digest: decode_field("token.secret_digest", token.secret_digest)?,
    };
    Ok((presented.into(), Some(decode_field("token.mac", token.mac)?)))
}

/// Decodes a refresh token that was sent as text. Malformed text is treated as an unknown opaque
/// token, and so leads to a refusal instead of a validation error. The caller has only forwarded
/// the text from an OAuth client, so its request is not at fault.
fn decode_token_text(
    token: &v1::PresentedToken,
) -> Result<(PresentedRefreshToken, Option<Mac>), Violation> {
    let text = &*token.text;
    let text_only = v1::PresentedToken { text: text.to_owned(), ..v1::PresentedToken::default() };
    if *token != text_only {
        let problem = "is set together with other fields: send the text alone";
        return Err(Violation::new("token.text", problem));
    }

    if check::has_paste_artifacts(text) {
        let problem =
            "has quotes, spaces, a line end or \"Bearer\" around it: send the token alone";
        return Err(Violation::new("token.text", problem));
    }

    Ok(match NativeToken::parse(text) {
        Ok(native) => {
            let (token, mac) = native.presented();
            (token.into(), Some(mac))
        }
        // The text is not a native token, so treat it as an opaque token. If it is too short or too
        // long for that, use the all-zero digest, which matches no issued token.
        Err(_) => (
            PresentedRefreshToken::Opaque(opaque_digest(text).unwrap_or(SecretDigest([0; 16]))),
            None,
        ),
    })
}

/// Decodes a consistency level. Unset means linearizable.
///
/// # Errors
/// Returns a [`Violation`] if `linearizable` is `false`, or if `bounded_max_age_ms` exceeds
/// [`limits::BOUNDED_AGE_MAX`].
pub fn consistency(consistency: Option<v1::Consistency>) -> Result<Consistency, Violation> {
    use v1::consistency::Level;
    match consistency.and_then(|c| c.level) {
        None | Some(Level::Linearizable(true)) => Ok(Consistency::Linearizable),
        Some(Level::Linearizable(false)) => Err(Violation::new(
            "consistency.linearizable",
            "is false: set it to true, or choose at_least_position or bounded_max_age_ms",
        )),
        Some(Level::AtLeastPosition(position)) => Ok(Consistency::AtLeast(Position(position))),
        Some(Level::BoundedMaxAgeMs(ms)) if ms > limits::BOUNDED_AGE_MAX.0 => {
            let max = limits::BOUNDED_AGE_MAX.0;
            let problem = format!("is {ms}: the limit is {max}");
            Err(Violation::new("consistency.bounded_max_age_ms", problem))
        }
        Some(Level::BoundedMaxAgeMs(ms)) => Ok(Consistency::Bounded(Duration::from_millis(ms))),
    }
}

/// Rows per page, if the request doesn't set a size.
pub const PAGE_SIZE_DEFAULT: u32 = 100;

/// Validates a requested page size, and replaces 0 with [`PAGE_SIZE_DEFAULT`].
///
/// # Errors
/// Returns a [`Violation`] if the size exceeds [`limits::PAGE_ROWS_MAX`].
pub fn page_size(requested: u32) -> Result<u32, Violation> {
    match requested {
        0 => Ok(PAGE_SIZE_DEFAULT),
        size if size > limits::PAGE_ROWS_MAX => {
            let max = limits::PAGE_ROWS_MAX;
            Err(Violation::new("page_size", format!("is {size}: the limit is {max}")))
        }
        size => Ok(size),
    }
}

/// Decodes the time that is left for an operation, and caps it at [`DEADLINE_MS_MAX`].
///
/// # Errors
/// Returns a [`Violation`] if `ms` is 0.
pub fn deadline(ms: u64) -> Result<Duration, Violation> {
    if ms == 0 {
        let problem = "is 0: send the time that is left for the operation, in milliseconds";
        return Err(Violation::new("deadline_ms", problem));
    }
    Ok(Duration::from_millis(ms.min(DEADLINE_MS_MAX)))
}

/// The maximum timeout of an operation. A longer `deadline_ms` is silently reduced to this value.
pub const DEADLINE_MS_MAX: u64 = 10 * 60 * 1_000;
