//! `Rotate`: exchanges a refresh token for its successor. It implements the table in
//! docs/reference/tokens.md, in the same order.
//!
//! [`apply_table`] only decides and writes nothing, so both commands and reads use it. It evaluates
//! grace, expiry and the comparison with the head (the family's newest token) at the time when the
//! token was first presented: the clock minus the request's age. A request that waited in a queue
//! is therefore not mistaken for theft. Retention and the rate limit use the current clock.
//!
//! Within the grace, a thief can't be distinguished from a *sibling*: another process of the same
//! client. RFC 9700 §4.14.2 allows this for clients that lose replies. After the grace, presenting
//! a spent token revokes the family, whether the client or the thief has the head. Only the head's
//! direct predecessor can have a longer grace: until its successor is used, if the family is
//! configured that way, or because of outages and suspensions ([`grace`]).
//!
//! Native and opaque tokens follow the same table, with three differences. Opaque tokens are looked
//! up by digest (`opaque`). An opaque successor must be new to the store. And if two requests
//! rotate the same opaque token, the second request's successor may be adopted as an alias of the
//! first.

use bytes::Bytes;

use super::opaque::{self, Ancestor};
use super::row::{ChainLocation, Spent};
use super::{LoadedFamily, grace, trail};
use crate::command::{Binding, Losers, PresentedToken, RequestName, Rotate};
use crate::context::level::Level;
use crate::context::{Context, clock};
use crate::ids::{DurationMs, Generation, Position, TenantId, UnixMs};
use crate::limits;
use crate::planted::Fault;
use crate::reply::{
    Adopted, Done, EventKind, LoginEvent, LoginEventKind, OriginMatch, Refusal, Replayed, Reply,
    Reuse, ReuseClass, RevocationCause,
};
use crate::request::REPLY_RETENTION;
use crate::tables::RowsResult;
use crate::tenant::{Tenant, TenantRows};

/// A presented token and its request.
pub(crate) struct Presentation<'a> {
    pub(crate) command: &'a Rotate,
    pub(crate) request: RequestName,
    /// The state machine's current time.
    pub(crate) now: UnixMs,
}

impl Presentation<'_> {
    /// Returns when the token was first presented.
    fn presented_at(&self) -> UnixMs {
        self.now.minus(self.request.age)
    }
}

/// The stored data that is needed to evaluate a presented token.
pub(crate) struct RotationCase {
    pub(crate) loaded: LoadedFamily,
    /// The presented token, resolved to its family and generation.
    pub(crate) token: PresentedToken,
    /// The existing token with the successor's digest, if any. Only looked up for opaque tokens.
    existing_successor: Option<Ancestor>,
    /// Whether this request has already rotated the token, so long ago that the token has left the
    /// ring of recently spent tokens.
    is_late_retry: bool,
    /// The start of the token's grace, if the token is the head's direct predecessor.
    grace_start: UnixMs,
}

impl RotationCase {
    /// Compares the request's device and IP address with those stored in the family.
    fn origin_match(&self, presentation: &Presentation<'_>) -> OriginMatch {
        let row = &self.loaded.row;
        let origin = &presentation.command.origin;
        let device = row.device.as_ref().zip(origin.device.as_ref());
        let ip = row.ip.as_ref().zip(origin.ip.as_ref());
        OriginMatch {
            same_device: device.map(|(stored, presented)| stored == presented),
            same_ip: ip.map(|(stored, presented)| stored == presented),
        }
    }

    /// Returns whether the presented token is exactly the token that `spent` records. An alias of
    /// that token has the same generation, but can't open the sealed successor.
    fn matches_spent(&self, spent: &Spent) -> bool {
        spent.digest == self.token.digest
    }
}

/// The outcome of evaluating a presented token. Row numbers refer to the rotation table.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum RotationDecision {
    /// Rows 1 to 3: the family is unknown, revoked or expired. Also used for invalid requests.
    Refused(Refusal),
    /// Row 4: the token belongs to another client.
    ClientMismatch,
    /// Row 4: the caller didn't prove possession of the key that the family is bound to.
    BindingMismatch,
    /// Row 5: the token is authentic, but not part of the stored chain.
    Integrity,
    /// Row 6: the token is the head, but the family has exceeded its rate limit.
    RateLimited { retry_after: DurationMs },
    /// Row 6: the token is the head, and is rotated.
    Rotate,
    /// Rows 7 and 8: repeat the reply of the original rotation, with this seal.
    Replay(Bytes, OriginMatch),
    /// Row 8: another request rotated the token first. This request's successor becomes an alias of
    /// that rotation's successor.
    Adopt(OriginMatch),
    /// Row 8, retried: the successor already became an alias at the position `since`.
    Adopted { since: Position, at: UnixMs, origin_match: OriginMatch },
    /// Rows 7 and 9: the token is spent and gets no successor, but doesn't count as stolen.
    Superseded { older_than_ring: bool },
    /// Row 10: a spent token was presented after its grace.
    Reuse(Reuse),
}

/// Evaluates the rotation table. The numbered comments refer to its rows.
pub(crate) fn apply_table(
    case: &RotationCase,
    tenant: &Tenant,
    presentation: &Presentation<'_>,
) -> RotationDecision {
    let row = &case.loaded.row;
    let command = presentation.command;
    let presented_at = presentation.presented_at();

    // Rows 1 to 3: the family is no longer retained, is revoked, or has expired.
    if let Some(refusal) = case.loaded.liveness(presentation.now, presented_at).refusal() {
        return RotationDecision::Refused(refusal);
    }

    // Row 4: the client or the key binding differs. This must not revoke the family, because anyone
    // who has seen a token could then log its user out.
    if command.client != row.client {
        return RotationDecision::ClientMismatch;
    }
    if !satisfies_binding(&row.binding, &command.binding) {
        return RotationDecision::BindingMismatch;
    }

    // Row 5: the token is authentic, but not in the stored chain. The store was rolled back or
    // forked, so revoking the family would not help.
    let location = row.locate(&case.token);
    if location == ChainLocation::Foreign {
        return RotationDecision::Integrity;
    }

    if reuses_request_id(case, location, presentation) {
        return RotationDecision::Refused(Refusal::NameReused);
    }

    let ring_entry = match location {
        ChainLocation::Ring(index) => Some((index, &row.ring[index])),
        // Row 6: the token is the head. A request that exceeds the rate limit changes nothing.
        ChainLocation::Head => {
            return match check_rate_limit(row.arrival, tenant, presentation.now) {
                Ok(_) if case.existing_successor.is_some() => {
                    RotationDecision::Refused(Refusal::DigestInUse)
                }
                Ok(_) => RotationDecision::Rotate,
                Err(retry_after) => RotationDecision::RateLimited { retry_after },
            };
        }
        ChainLocation::Older | ChainLocation::Foreign => None,
    };

    if let Some((index, spent)) = ring_entry {
        // Only the head is sealed, so only its direct predecessor (index 0) can be replayed.
        let seal = row.replayable_seal(case.grace_start, presentation.now).filter(|_| index == 0);

        // Row 7: a retry of the request that spent the token. It is allowed even after the grace.
        if is_retry(spent, presentation) {
            return match seal {
                Some(seal) => {
                    RotationDecision::Replay(seal.clone(), case.origin_match(presentation))
                }
                None => RotationDecision::Superseded { older_than_ring: false },
            };
        }

        // Shortly after the successor's first use, replays stop and an extended grace ends.
        let is_successor_settled = row
            .head
            .confirmed_at
            .is_some_and(|used_at| used_at.passed(limits::SUCCESSOR_SETTLE_TIME, presented_at));
        let has_extended_grace = index == 0
            && !is_successor_settled
            && (row.grace.is_until_used()
                || !case.grace_start.passed(row.grace.time(), presented_at));
        let grace_began =
            if Fault::SlidingGrace.is_planted() { row.head.made_at } else { spent.rotated_at };
        let within_grace =
            has_extended_grace || !grace_began.passed(row.grace.time(), presented_at);
        if Fault::SecondSuccessor.is_planted() && within_grace && index == 0 {
            return RotationDecision::Rotate;
        }

        // Row 8: another process of the client presented the token. It gets the same successor.
        if let Some(seal) = seal
            && within_grace
            && !is_successor_settled
            && let Some(decision) = decide_for_sibling(case, presentation, spent, seal)
        {
            return decision;
        }

        // Row 9: the token is within its grace, but its successor can't be returned any more.
        if within_grace {
            return RotationDecision::Superseded { older_than_ring: false };
        }
    } else if case.is_late_retry {
        // Row 7: a retry whose token has already left the ring of recently spent tokens.
        return RotationDecision::Superseded { older_than_ring: false };
    } else if row
        .ring
        .last()
        .is_some_and(|oldest| !oldest.rotated_at.passed(row.grace.time(), presented_at))
    {
        // Row 9: the family rotates so fast that even the oldest token in the ring is within its
        // grace. The presented token is older, but may be within its grace, too.
        return RotationDecision::Superseded { older_than_ring: true };
    }

    // Row 10: any other authentic spent token is a reuse.
    RotationDecision::Reuse(classify_reuse(case, tenant, presentation, ring_entry))
}

/// Decides row 8, where a second request presents a spent token within its grace: either replays
/// the successor or adopts an alias. Returns `None` if the successor was not sealed for the
/// presented token.
fn decide_for_sibling(
    case: &RotationCase,
    presentation: &Presentation<'_>,
    spent: &Spent,
    seal: &Bytes,
) -> Option<RotationDecision> {
    let row = &case.loaded.row;
    let origin_match = case.origin_match(presentation);

    if let (Losers::Adopt, Some(chain)) = (presentation.command.losers, &row.opaque) {
        match &case.existing_successor {
            Some(alias) if alias.is_head_of(case.token.family, row) => {
                return Some(RotationDecision::Adopted {
                    since: alias.position,
                    at: alias.at,
                    origin_match,
                });
            }
            Some(_) => return Some(RotationDecision::Refused(Refusal::DigestInUse)),
            None if chain.aliases < limits::ALIASES_MAX => {
                return Some(RotationDecision::Adopt(origin_match));
            }
            None => {}
        }
    }

    (case.matches_spent(spent) && !seal.is_empty())
        .then(|| RotationDecision::Replay(seal.clone(), origin_match))
}

/// Returns whether the caller proved possession of every key (DPoP or mTLS) that the family is
/// bound to. Additional keys in `proved` are ignored.
pub(crate) fn satisfies_binding(bound: &Binding, proved: &Binding) -> bool {
    let jkt_matches = bound.jkt.is_none() || bound.jkt == proved.jkt;
    jkt_matches && (bound.x5t_s256.is_none() || bound.x5t_s256 == proved.x5t_s256)
}

/// Returns whether the request is a retry of the rotation that spent this token. The request id is
/// honoured only for [`REPLY_RETENTION`], so that an attacker can't resend a captured request
/// later.
fn is_retry(spent: &Spent, presentation: &Presentation<'_>) -> bool {
    spent.request == presentation.request.id
        && !spent.rotated_at.passed(REPLY_RETENTION, presentation.now)
}

/// Whether this request's id was already used to rotate another token of the family.
fn reuses_request_id(
    case: &RotationCase,
    location: ChainLocation,
    presentation: &Presentation<'_>,
) -> bool {
    let ring = case.loaded.row.ring.iter().enumerate();
    let mut same_request = ring.filter(|(_, spent)| is_retry(spent, presentation));
    same_request
        .any(|(index, spent)| location != ChainLocation::Ring(index) || !case.matches_spent(spent))
}

fn classify_reuse(
    case: &RotationCase,
    tenant: &Tenant,
    presentation: &Presentation<'_>,
    ring_entry: Option<(usize, &Spent)>,
) -> Reuse {
    // Reuse revokes nothing in shadow mode, or if the token could be forged with a leaked key.
    let is_exempt = tenant.settings.shadow || tenant.is_compromised(case.token.kid);
    let head = case.loaded.row.head.generation;
    let OriginMatch { same_device, same_ip } = case.origin_match(presentation);

    Reuse {
        class: match ring_entry {
            Some((0, _)) => ReuseClass::Predecessor,
            Some(_) => ReuseClass::Recent,
            None => ReuseClass::Ancestor,
        },
        age: ring_entry.map(|(_, spent)| presentation.presented_at().since(spent.rotated_at)),
        generation_gap: head.0 - case.token.generation.0,
        same_device,
        same_ip,
        revoked: !is_exempt,
    }
}

/// Applies the rate limit, using the generic cell rate algorithm (ITU-T I.371) in whole
/// milliseconds. Returns the next arrival time if a rotation is allowed now, or else the retry
/// delay.
fn check_rate_limit(arrival: UnixMs, tenant: &Tenant, now: UnixMs) -> Result<UnixMs, DurationMs> {
    let settings = &tenant.settings;
    // A rate of 0 disables the limit.
    let Some(interval) = 1_000_u64.checked_div(u64::from(settings.rotations_per_s)) else {
        return Ok(arrival);
    };

    let burst_tolerance =
        DurationMs(interval * u64::from(settings.rotation_burst.saturating_sub(1)));
    let delay = arrival.since(now.plus(burst_tolerance));
    match delay {
        DurationMs(0) => Ok(arrival.max(now).plus(DurationMs(interval))),
        delay => Err(delay),
    }
}

/// Loads the token's family and decides the rotation, without writing. The returned case is `None`
/// if the request is invalid or the family doesn't exist.
pub(crate) fn decide(
    rows: TenantRows<'_>,
    presentation: &Presentation<'_>,
) -> RowsResult<(Option<RotationCase>, RotationDecision)> {
    if let Err(violation) = presentation.command.check() {
        return Ok((None, RotationDecision::Refused(violation.into())));
    }

    let evaluation = decide_at(rows, presentation)?;

    // If the family has expired only because of a clock jump, undoing the jump would reactivate it.
    // So also check for reuse at the time without the jump.
    let has_expired = match &evaluation.1 {
        RotationDecision::Refused(Refusal::Expired { .. } | Refusal::NotFound) => true,
        RotationDecision::Refused(Refusal::Revoked(by)) => by.is_expiry(),
        _ => false,
    };
    if has_expired
        && let Some(now) = clock::without_recent_jump(rows.tables, rows.now)?
        && let theft @ (_, RotationDecision::Reuse(_)) =
            decide_at(rows.tenant.rows(rows.tables, now), &Presentation { now, ..*presentation })?
    {
        return Ok(theft);
    }
    Ok(evaluation)
}

fn decide_at(
    rows: TenantRows<'_>,
    presentation: &Presentation<'_>,
) -> RowsResult<(Option<RotationCase>, RotationDecision)> {
    let found = opaque::resolve(rows, &presentation.command.token)?;
    let Some((token, loaded)) = found else {
        return Ok((None, RotationDecision::Refused(Refusal::NotFound)));
    };

    let existing_successor = match loaded.row.opaque {
        Some(_) => opaque::find(rows, presentation.command.successor)?,
        None => None,
    };
    let existing_successor = existing_successor.map(|(ancestor, _)| ancestor);

    let is_late_retry = trail::contains(
        rows,
        token.family,
        &loaded.row,
        token.generation,
        presentation.request.id,
    )?;

    let head = &loaded.row.head;
    let grace_start = if head.generation.0.checked_sub(1) == Some(token.generation.0) {
        grace::effective_start(rows, token.family, &loaded.row)?
    } else {
        head.made_at
    };

    let case = RotationCase { loaded, token, existing_successor, is_late_retry, grace_start };
    let decision = apply_table(&case, rows.tenant, presentation);
    Ok((Some(case), decision))
}

/// Builds the reply for a decision. `new_reply` creates a reply at the current position.
pub(crate) fn build_reply(
    case: Option<&RotationCase>,
    decision: RotationDecision,
    new_reply: impl FnOnce(Result<Done, Refusal>) -> Reply,
) -> Reply {
    let row = case.map(|case| &case.loaded.row);
    let head = row.map_or(Generation(0), |row| row.head.generation);

    let outcome = match decision {
        RotationDecision::Refused(refusal) => Err(refusal),
        RotationDecision::ClientMismatch => Err(Refusal::ClientMismatch),
        RotationDecision::BindingMismatch => Err(Refusal::BindingMismatch),
        RotationDecision::Integrity => Err(Refusal::Integrity { head }),
        RotationDecision::RateLimited { retry_after } => Err(Refusal::RateLimited { retry_after }),
        RotationDecision::Superseded { .. } => Ok(Done::Superseded { head }),
        RotationDecision::Reuse(reuse) => Err(Refusal::Reused(reuse)),
        RotationDecision::Rotate
        | RotationDecision::Replay(..)
        | RotationDecision::Adopt(_)
        | RotationDecision::Adopted { .. } => {
            let case = case.expect("these decisions require a loaded family");
            let row = &case.loaded.row;
            let head = &row.head;
            let rotated = row.head_reply(case.token.family);

            // A repeated reply carries the position and time of the original command.
            let (position, at, done) = match decision {
                RotationDecision::Replay(seal, origin_match) => {
                    let successor = head.digest;
                    let replayed = Replayed { rotated, successor, seal, origin_match };
                    (head.position, head.made_at, Done::Replayed(replayed))
                }
                RotationDecision::Adopt(origin_match) => {
                    return new_reply(Ok(Done::Adopted(Adopted { rotated, origin_match })));
                }
                RotationDecision::Adopted { since, at, origin_match } => {
                    (since, at, Done::Adopted(Adopted { rotated, origin_match }))
                }
                _ => (head.position, head.made_at, Done::Rotated(rotated)),
            };
            return Reply { position, at, outcome: Ok(done) };
        }
    };
    new_reply(outcome)
}

/// Applies a `Rotate` command: decides it, writes the changes, and returns the reply.
pub(crate) fn rotate(
    ctx: &mut Context<'_>,
    tenant: &Tenant,
    request: RequestName,
    command: &Rotate,
) -> RowsResult<Reply> {
    let presentation = Presentation { command, request, now: ctx.now };
    let (mut case, decision) = decide(ctx.tenant_rows(tenant), &presentation)?;
    if let Some(case) = &mut case {
        apply_decision(ctx, tenant, &presentation, case, &decision)?;
    }
    Ok(build_reply(case.as_ref(), decision, |outcome| ctx.reply(outcome)))
}

/// Writes the changes of a decision and emits its events.
fn apply_decision(
    ctx: &mut Context<'_>,
    tenant: &Tenant,
    presentation: &Presentation<'_>,
    case: &mut RotationCase,
    decision: &RotationDecision,
) -> RowsResult<()> {
    let id = &tenant.id;
    let family = Some(case.token.family);
    let presented = case.token.generation;

    match decision {
        RotationDecision::Rotate => advance_head(ctx, tenant, presentation, case)?,
        RotationDecision::Adopt(_) => adopt(ctx, id, presentation, case)?,
        RotationDecision::ClientMismatch => {
            let presented = presentation.command.client.clone();
            ctx.event(id, family, EventKind::ClientMismatch { presented });
        }
        RotationDecision::BindingMismatch => ctx.event(id, family, EventKind::BindingMismatch),
        RotationDecision::Integrity => {
            let head = case.loaded.row.head.generation;
            ctx.event(id, family, EventKind::Integrity { presented, head });
        }
        RotationDecision::Superseded { older_than_ring: true } => {
            ctx.event(id, family, EventKind::OldTokenInGrace);
        }
        RotationDecision::Reuse(reuse) => {
            ctx.event(id, family, EventKind::Reuse(reuse.clone()));

            let row = &case.loaded.row;
            let origin = &presentation.command.origin;
            let release = row.attributes.iter().find(|(name, _)| **name == *"release");
            let event = LoginEvent {
                client: presentation.command.client.clone(),
                device: origin.device.clone(),
                ip: origin.ip.clone(),
                release: release.map(|(_, value)| value.clone()),
                ..row.login_event(ctx, case.token.family, LoginEventKind::Reused(reuse.clone()))
            };
            ctx.replies.login(id, &row.subject, event);

            if reuse.revoked {
                let revocation = ctx.revocation(RevocationCause::Reuse, None);
                super::revoke::mark_revoked(
                    ctx,
                    id,
                    case.token.family,
                    &mut case.loaded,
                    revocation,
                );
            }
        }
        RotationDecision::Refused(_)
        | RotationDecision::RateLimited { .. }
        | RotationDecision::Replay(..)
        | RotationDecision::Adopted { .. }
        | RotationDecision::Superseded { older_than_ring: false } => {}
    }
    Ok(())
}

/// Rotates the head (row 6 of the rotation table): moves the presented token into the ring of spent
/// tokens, and makes its successor the new head.
fn advance_head(
    ctx: &mut Context<'_>,
    tenant: &Tenant,
    presentation: &Presentation<'_>,
    case: &mut RotationCase,
) -> RowsResult<()> {
    let RotationCase { loaded, token, .. } = case;
    let row = &mut loaded.row;
    let now = ctx.now;
    assert_eq!(loaded.revoked, None, "a revoked family can't rotate");
    let old_generation = row.head.generation;
    let idle_time = now.since(row.head.made_at);

    if let Ok(arrival) = check_rate_limit(row.arrival, tenant, now) {
        row.arrival = arrival;
    }

    let request = presentation.request.id;
    let evicted = if row.ring.len() == limits::RING_LEN { row.ring.pop() } else { None };
    row.ring.insert(0, Spent { digest: token.digest, request, rotated_at: now });
    row.head = super::row::Head {
        generation: old_generation.next(),
        digest: presentation.command.successor,
        kid: if row.opaque.is_some() { opaque::NO_KEY } else { tenant.kid },
        position: ctx.position,
        made_at: now,
        confirmed_at: None,
        seal: Some(presentation.command.seal.clone()),
    };
    row.is_brief = ctx.level >= Level::OF_BRIEF_FAMILIES;
    row.idle_expires_at = now.plus(row.idle).min(row.expires_at);
    if presentation.command.origin.ip.is_some() {
        row.ip = presentation.command.origin.ip.clone();
    }
    assert!(row.head.generation > old_generation, "the generation must increase");

    if let Some(evicted) = evicted {
        trail::extend(ctx, &tenant.id, token.family, row, &evicted)?;
    }
    if row.opaque.is_some() {
        opaque::record_rotation(ctx, &tenant.id, token.family, row)?;
    }
    row.assert_invariants();

    if idle_time >= limits::LOGIN_IDLE_THRESHOLD {
        row.emit_login_event(ctx, &tenant.id, token.family, LoginEventKind::Refreshed(idle_time));
    }

    let key = std::mem::take(&mut loaded.key);
    ctx.put(key, Some(&loaded.bytes), row.encode());
    Ok(())
}

/// Stores the request's successor as an alias of the head, because another request has rotated the
/// token first (row 8 of the rotation table). The alias is spent when the head is rotated.
fn adopt(
    ctx: &mut Context<'_>,
    id: &TenantId,
    presentation: &Presentation<'_>,
    case: &mut RotationCase,
) -> RowsResult<()> {
    let RotationCase { loaded, token, .. } = case;
    assert_eq!(loaded.revoked, None, "a revoked family can't adopt a token");

    let family = token.family;
    let head = loaded.row.head.generation;
    opaque::insert_digest(
        ctx,
        id,
        family,
        loaded.row.created,
        head,
        presentation.command.successor,
    )?;

    let chain = loaded.row.opaque.as_mut().expect("native tokens are never adopted");
    chain.aliases += 1;
    loaded.row.assert_invariants();

    let key = std::mem::take(&mut loaded.key);
    ctx.put(key, Some(&loaded.bytes), loaded.row.encode());
    Ok(())
}

/// Whether a decision needs a log entry, because it changes rows or emits an event.
pub(crate) fn needs_entry(decision: &RotationDecision) -> bool {
    match decision {
        RotationDecision::ClientMismatch
        | RotationDecision::BindingMismatch
        | RotationDecision::Integrity
        | RotationDecision::Rotate
        | RotationDecision::Adopt(_)
        | RotationDecision::Superseded { older_than_ring: true }
        | RotationDecision::Reuse(_) => true,
        RotationDecision::Refused(_)
        | RotationDecision::RateLimited { .. }
        | RotationDecision::Replay(..)
        | RotationDecision::Adopted { .. }
        | RotationDecision::Superseded { older_than_ring: false } => false,
    }
}
