//! Caps: how many families of a subject may be active at once. The limit is never exceeded, not
//! even briefly, because the creating command itself checks the cap and evicts families.
//!
//! A cap applies to a key: a subject, or a subject and a client. Each capped key has a **roster**,
//! which lists the families that may still be active, oldest first. The first creation with a cap
//! builds the roster from the index. Every later family with that key is added, even if it is
//! created without a cap, so the roster stays complete. Ended families are removed lazily, once the
//! roster has reached the cap. A revocation does not update rosters, so revoking all families of a
//! subject still writes a single row.
//!
//! An expired family may still be rotated by a request that was sent before the expiry and waited
//! in a queue. Such a family does not count towards the cap, and is revoked if a new one takes its
//! place.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::LoadedFamily;
use super::index::{IndexedFamily, scan};
use crate::budget::Work;
use crate::codec::{decode_row, encode};
use crate::command::{CapPolicy, CapScope, CreateFamily, FamilyCap};
use crate::context::expiry::{self, SweepAction};
use crate::context::{Context, clock};
use crate::error::Error;
use crate::ids::{FamilyId, Position, TenantId, UnixMs};
use crate::limits;
use crate::reply::{Refusal, RevocationCause};
use crate::revocation::liveness::Liveness;
use crate::rows::keys::{self, index};
use crate::tables::RowsResult;
use crate::tenant::TenantRows;

/// The number of index entries per scan when a roster is built.
const INDEX_PAGE_ROWS: usize = 1_000;

/// The families that may count towards a cap, oldest first. Some of them may have ended.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Roster {
    /// The log position at which each family was created, and its id.
    members: Vec<(Position, FamilyId)>,
    /// Whether `members` grew too long and was cleared. The next time that a family is created with
    /// a cap, the list is rebuilt from the family index.
    #[serde(rename = "given_up")]
    has_overflowed: bool,
}

/// Whether a family in a roster is still active.
enum CappedFamilyState {
    Active(LoadedFamily),
    /// The family has expired, but so recently that a delayed request, which was sent before the
    /// expiry, could still rotate it.
    RecentlyExpired(LoadedFamily),
    /// The family has expired only because the clock jumped. It stays in the roster,
    /// because it becomes active again if the clock is set back.
    ExpiredByJump,
    Ended,
}

/// A roster, with the row key and the old value that are needed to write it back.
struct LoadedRoster {
    key: Vec<u8>,
    old_row_bytes: Option<Bytes>,
    roster: Roster,
}

/// The planned effects of a new family on its cap: the families to evict, and the updated
/// rosters. Nothing has been written yet.
#[derive(Default)]
pub(crate) struct EvictionPlan {
    rosters: Vec<LoadedRoster>,
    evicted_families: Vec<(FamilyId, LoadedFamily)>,
    /// Also revoked, so that a delayed rotation can't revive them, but not reported as evicted.
    recently_expired: Vec<(FamilyId, LoadedFamily)>,
}

/// The parts from which the row keys of a cap are built.
struct CapKeyParts<'a> {
    /// The number of the index that holds the cap's roster.
    roster_index: u8,
    /// The number of the family index from which the roster is built.
    family_index: u8,
    /// The subject, followed by the client if the cap is per client.
    names: Vec<&'a str>,
}

fn index_key_parts(command: &CreateFamily, scope: CapScope) -> CapKeyParts<'_> {
    let subject = command.subject.as_str();
    let client = command.client.as_str();
    match scope {
        CapScope::Subject => CapKeyParts {
            roster_index: index::ROSTER,
            family_index: index::SUBJECT,
            names: vec![subject],
        },
        CapScope::SubjectClient => CapKeyParts {
            roster_index: index::ROSTER_CLIENT,
            family_index: index::SUBJECT_CLIENT,
            names: vec![subject, client],
        },
    }
}

/// Checks a new family against its cap, and selects the families to evict. Writes nothing.
pub(crate) fn plan_evictions(
    rows: TenantRows<'_>,
    command: &CreateFamily,
) -> Result<EvictionPlan, Error> {
    let mut plan = EvictionPlan::default();
    // Caps keep one roster per subject, and one per subject and client. Each roster that
    // exists must include the new family, whichever scope its own cap has.
    for scope in [CapScope::Subject, CapScope::SubjectClient] {
        let cap = command.cap.filter(|cap| cap.scope == scope);
        let CapKeyParts { roster_index, family_index, names } = index_key_parts(command, scope);
        let key = keys::family_index(rows.id(), roster_index, &names);
        let old_row_bytes = rows.tables.get(&key)?;
        let stored_roster: Option<Roster> =
            old_row_bytes.as_ref().map(|row| decode_row(row)).transpose()?;

        // Use the stored roster if there is a valid one. Otherwise build a roster, but only if the
        // new family has a cap of this scope.
        let roster = if let Some(roster) = stored_roster
            && !roster.has_overflowed
        {
            roster
        } else if cap.is_some() {
            build_roster(rows, &keys::family_index(rows.id(), family_index, &names))?
        } else {
            continue;
        };

        let mut loaded_roster = LoadedRoster { key, old_row_bytes, roster };
        match cap {
            Some(cap) => enforce_cap(rows, cap, &mut loaded_roster, &mut plan)?,
            None if loaded_roster.roster.members.len() >= limits::ROSTER_MEMBERS_MAX => {
                prune_roster(rows, &mut loaded_roster.roster)?;
            }
            None => {}
        }
        plan.rosters.push(loaded_roster);
    }
    Ok(plan)
}

/// Builds a roster from the families in `index` that have not ended. This is needed when a cap is
/// first used, and after its roster has grown too long and was cleared.
fn build_roster(rows: TenantRows<'_>, index: &[u8]) -> Result<Roster, Error> {
    let mut roster = Roster::default();
    let mut scanned_count = 0;
    let mut scan_cursor = None;
    loop {
        let page = scan(rows.tables, index, scan_cursor, INDEX_PAGE_ROWS)?;
        let Some(last) = page.last().copied() else { return Ok(roster) };
        scanned_count += page.len();
        if scanned_count > limits::ROSTER_SEARCH_MAX {
            return Err(Refusal::limit("ROSTER_SEARCH_MAX", limits::ROSTER_SEARCH_MAX).into());
        }

        for IndexedFamily { created, family } in page {
            if !matches!(member_state(rows, created, family)?, CappedFamilyState::Ended) {
                roster.members.push((created, family));
            }
            // No writes are planned yet, but the reads alone may exhaust the budget.
            check_budget(rows, Work::NONE)?;
        }

        if roster.members.len() > limits::ROSTER_MEMBERS_MAX {
            return Err(Refusal::limit("ROSTER_MEMBERS_MAX", limits::ROSTER_MEMBERS_MAX).into());
        }
        scan_cursor = Some(last);
    }
}

/// Classifies a family in a roster, allowing for a recent clock jump that may still be undone.
fn member_state(
    rows: TenantRows<'_>,
    creation_position: Position,
    family: FamilyId,
) -> RowsResult<CappedFamilyState> {
    let state = member_state_by_clock(rows, creation_position, family)?;
    if !matches!(state, CappedFamilyState::Ended) {
        return Ok(state);
    }

    // A family that seems to have ended may only have expired because of a recent clock jump. Check
    // it again at the time that the clock would show without the jump.
    let Some(time_without_jump) = clock::without_doubted_jump(rows.tables, rows.now)? else {
        return Ok(state);
    };
    let rows_without_jump = rows.tenant.rows(rows.tables, time_without_jump);
    match member_state_by_clock(rows_without_jump, creation_position, family)? {
        CappedFamilyState::Active(_) => Ok(CappedFamilyState::ExpiredByJump),
        _ => Ok(state),
    }
}

/// Classifies a family in a roster as of `rows.now`. Never returns `ExpiredByJump`.
fn member_state_by_clock(
    rows: TenantRows<'_>,
    creation_position: Position,
    family: FamilyId,
) -> RowsResult<CappedFamilyState> {
    let loaded = super::load(rows, family)?;
    // A different creation position means that a newer family has reused the id.
    let Some(loaded) = loaded.filter(|loaded| loaded.row.created == creation_position) else {
        return Ok(CappedFamilyState::Ended);
    };

    // A suspended family counts towards the cap, because it may be resumed.
    let loaded = loaded.without_suspension();
    Ok(match loaded.liveness(rows.now) {
        Liveness::Gone | Liveness::Revoked(_) => CappedFamilyState::Ended,
        Liveness::Expired { idle: expired_at, .. }
            if expired_at.passed(limits::REQUEST_TTL, rows.now) =>
        {
            CappedFamilyState::Ended
        }
        Liveness::Expired { .. } => CappedFamilyState::RecentlyExpired(loaded),
        Liveness::Active | Liveness::Suspended(_) => CappedFamilyState::Active(loaded),
    })
}

/// Makes space for one new family under `cap`, by adding the oldest families to the evictions in
/// `plan`. If the cap is reached and its policy is `Deny`, refuses the new family instead.
fn enforce_cap(
    rows: TenantRows<'_>,
    cap: FamilyCap,
    loaded_roster: &mut LoadedRoster,
    plan: &mut EvictionPlan,
) -> Result<(), Error> {
    let max = cap.max as usize;
    if loaded_roster.roster.members.len() < max {
        return Ok(());
    }

    // Go from the newest family to the oldest. To limit memory use, keep decoded rows only for the
    // families that will be revoked.
    let mut surviving_families = Vec::new();
    let mut evicted_families = Vec::new();
    let mut recently_expired = Vec::new();
    let mut active_count = 0;
    let already_planned = plan.evicted_families.iter().chain(&plan.recently_expired);
    let mut write_cost = Work::written(already_planned.map(|(_, loaded)| loaded.bytes.len()).sum());

    for entry in std::mem::take(&mut loaded_roster.roster.members).into_iter().rev() {
        let (created, family) = entry;
        match member_state(rows, created, family)? {
            // Keep at most `max - 1` existing families, because the new family counts towards the
            // cap, too.
            CappedFamilyState::Active(_) if active_count + 1 < max => {
                active_count += 1;
                surviving_families.push(entry);
            }
            CappedFamilyState::ExpiredByJump => surviving_families.push(entry),
            CappedFamilyState::Active(_) if cap.policy == CapPolicy::Deny => {
                return Err(Refusal::CapReached { max: cap.max }.into());
            }
            CappedFamilyState::Active(loaded) => {
                write_cost += Work::written(loaded.bytes.len());
                evicted_families.push((family, loaded));
            }
            CappedFamilyState::RecentlyExpired(loaded) => {
                write_cost += Work::written(loaded.bytes.len());
                recently_expired.push((family, loaded));
            }
            CappedFamilyState::Ended => {}
        }
        check_budget(rows, write_cost)?;
    }

    plan.evicted_families.extend(evicted_families.into_iter().rev());
    plan.recently_expired.extend(recently_expired.into_iter().rev());
    surviving_families.reverse();
    loaded_roster.roster.members = surviving_families;
    Ok(())
}

/// Refuses the creation if its remaining work budget doesn't cover `work`.
fn check_budget(rows: TenantRows<'_>, work: Work) -> Result<(), Error> {
    match rows.tables.budget() {
        Some(budget) if budget.is_spent() || work > budget.remaining() => {
            Err(Refusal::too_costly().into())
        }
        _ => Ok(()),
    }
}

/// Removes ended families from a roster, until the command's work budget is exhausted. Stopping
/// early is harmless, because each listed family is checked before it counts towards the cap.
fn prune_roster(rows: TenantRows<'_>, roster: &mut Roster) -> RowsResult<()> {
    let mut surviving_families = Vec::new();
    for &(created, family) in &roster.members {
        if rows.tables.is_spent()
            || !matches!(member_state(rows, created, family)?, CappedFamilyState::Ended)
        {
            surviving_families.push((created, family));
        }
    }
    roster.members = surviving_families;
    Ok(())
}

impl EvictionPlan {
    /// Revokes the evicted families, and adds the new family to the rosters. Returns the ids of the
    /// evicted families, oldest first.
    pub(crate) fn apply(
        self,
        ctx: &mut Context<'_>,
        tenant_id: &TenantId,
        family: FamilyId,
    ) -> RowsResult<Vec<FamilyId>> {
        let reason = None;
        let revocation = ctx.revocation(RevocationCause::Evicted, reason);
        let evicted_ids = self.evicted_families.iter().map(|(family, _)| *family).collect();
        for (family, mut loaded) in self.evicted_families.into_iter().chain(self.recently_expired) {
            super::revoke::mark_revoked(ctx, tenant_id, family, &mut loaded, revocation.clone());
        }

        for LoadedRoster { key, old_row_bytes, mut roster } in self.rosters {
            roster.members.push((ctx.position, family));
            if roster.members.len() > limits::ROSTER_MEMBERS_MAX {
                roster = Roster { members: Vec::new(), has_overflowed: true };
            }
            // For a new roster, this also schedules the sweep, which calls `visit`.
            expiry::put(ctx, key, old_row_bytes.as_ref(), &roster, next_visit(ctx.now))?;
        }
        Ok(evicted_ids)
    }
}

fn next_visit(now: UnixMs) -> UnixMs {
    now.plus(limits::ROSTER_SWEEP_INTERVAL)
}

/// Removes ended families from a roster: the list of the families that count towards a cap. Called
/// by the sweep, which removes the whole roster if no family remains.
pub(crate) fn visit(ctx: &mut Context<'_>, key: &[u8], row: &Bytes) -> RowsResult<SweepAction> {
    let mut roster: Roster = decode_row(row)?;
    let Some((tenant_id, _)) = keys::split_tenant(key) else { return Ok(SweepAction::Remove) };
    let Some(tenant) = ctx.tenant(&tenant_id)? else { return Ok(SweepAction::Remove) };

    let old_len = roster.members.len();
    prune_roster(ctx.tenant_rows(&tenant), &mut roster)?;
    if roster.members.is_empty() {
        return Ok(SweepAction::Remove);
    }

    let new_value = (roster.members.len() < old_len).then(|| encode(&roster));
    Ok(SweepAction::Reschedule(next_visit(ctx.now), new_value))
}
