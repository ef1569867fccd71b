//! Caps: how many families of a subject may be active at once. The limit is never exceeded, not
//! even briefly, because the creating command itself checks the cap and evicts families.
//!
//! A capped key (a subject, or a subject and a client) has a **roster**: the families that may be
//! active, oldest first. The first cap on a key builds the roster from the index. Every later
//! creation under the key adds to it, with or without a cap of its own, so it is always complete.
//! Its members are only checked, and inactive ones removed, when it contains as many as the cap
//! allows. A revocation does not update rosters, so a cutoff still writes a single row.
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
use crate::context::expiry::{self, VisitResult};
use crate::context::{Context, clock};
use crate::error::Error;
use crate::ids::{FamilyId, Position, TenantId, UnixMs};
use crate::limits;
use crate::reply::{Refusal, RevocationCause};
use crate::revocation::liveness::Liveness;
use crate::rows::keys::{self, index};
use crate::tables::RowsResult;
use crate::tenant::TenantRows;

/// The families that may be active, oldest first.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Roster {
    members: Vec<(Position, FamilyId)>,
    /// Whether the roster overflowed. The next cap on this key rebuilds it.
    given_up: bool,
}

/// The state of a family in a roster.
enum Member {
    Lives(LoadedFamily),
    /// Expired, but so recently that a waiting request could still rotate it.
    Lingers(LoadedFamily),
    /// Expired only because of a clock jump. The family counts again if the jump is undone.
    Doubted,
    Dead,
}

/// A roster with the key and old value needed to write it back.
struct LoadedRoster {
    key: Vec<u8>,
    old: Option<Bytes>,
    roster: Roster,
}

/// The evictions and roster updates that a new family requires, before they are written.
#[derive(Default)]
pub(crate) struct Room {
    rosters: Vec<LoadedRoster>,
    evicted: Vec<(FamilyId, LoadedFamily)>,
    ended: Vec<(FamilyId, LoadedFamily)>,
}

fn names(command: &CreateFamily, scope: CapScope) -> (u8, u8, Vec<&str>) {
    let subject = command.subject.as_str();
    let client = command.client.as_str();
    match scope {
        CapScope::Subject => (index::ROSTER, index::SUBJECT, vec![subject]),
        CapScope::SubjectClient => {
            (index::ROSTER_CLIENT, index::SUBJECT_CLIENT, vec![subject, client])
        }
    }
}

/// Checks a new family against its cap, and selects the families to evict. Writes nothing.
pub(crate) fn plan_room(rows: TenantRows<'_>, command: &CreateFamily) -> Result<Room, Error> {
    let mut room = Room::default();
    for scope in [CapScope::Subject, CapScope::SubjectClient] {
        let cap = command.cap.filter(|cap| cap.scope == scope);
        let (what, index, names) = names(command, scope);
        let key = keys::family_index(rows.id(), what, &names);
        let old = rows.tables.get(&key)?;
        let known: Option<Roster> = old.as_ref().map(|row| decode_row(row)).transpose()?;
        let roster = match (known.filter(|roster| !roster.given_up), cap) {
            (Some(roster), _) => roster,
            (None, None) => continue,
            (None, Some(_)) => first_roster(rows, &keys::family_index(rows.id(), index, &names))?,
        };
        let mut read = LoadedRoster { key, old, roster };
        match cap {
            Some(cap) => make_room(rows, cap, &mut read, &mut room)?,
            None if read.roster.members.len() >= limits::ROSTER_MEMBERS_MAX => {
                strike_dead(rows, &mut read.roster)?;
            }
            None => {}
        }
        room.rosters.push(read);
    }
    Ok(room)
}

/// Builds the roster of a key that is capped for the first time, or whose roster grew too long.
fn first_roster(rows: TenantRows<'_>, index: &[u8]) -> Result<Roster, Error> {
    let mut roster = Roster::default();
    let mut seen = 0;
    let mut after = None;
    loop {
        let found = scan(rows.tables, index, after, 1_000)?;
        let Some(last) = found.last().copied() else { return Ok(roster) };
        seen += found.len();
        if seen > limits::ROSTER_SEARCH_MAX {
            return Err(Refusal::limit("ROSTER_SEARCH_MAX", limits::ROSTER_SEARCH_MAX).into());
        }
        for IndexedFamily { created, family } in found {
            if !matches!(member(rows, created, family)?, Member::Dead) {
                roster.members.push((created, family));
            }
            afford(rows, Work::NONE)?;
        }
        if roster.members.len() > limits::ROSTER_MEMBERS_MAX {
            return Err(Refusal::limit("ROSTER_MEMBERS_MAX", limits::ROSTER_MEMBERS_MAX).into());
        }
        after = Some(last);
    }
}

fn member(rows: TenantRows<'_>, created: Position, family: FamilyId) -> RowsResult<Member> {
    let member = member_at(rows, created, family)?;
    if let Member::Dead = member
        && let Some(then) = clock::without_doubted_jump(rows.tables, rows.now)?
        && let Member::Lives(_) = member_at(rows.tenant.rows(rows.tables, then), created, family)?
    {
        return Ok(Member::Doubted);
    }
    Ok(member)
}

fn member_at(rows: TenantRows<'_>, created: Position, family: FamilyId) -> RowsResult<Member> {
    let loaded = super::load(rows, family)?;
    // Another family may have been created with this id since.
    let Some(loaded) = loaded.filter(|loaded| loaded.row.created == created) else {
        return Ok(Member::Dead);
    };
    // A suspended family counts, because it may be resumed.
    let loaded = loaded.without_suspension();
    Ok(match loaded.liveness(rows.now, rows.now) {
        Liveness::Gone | Liveness::Revoked(_) => Member::Dead,
        Liveness::Expired { idle, .. } if idle.passed(limits::REQUEST_TTL, rows.now) => {
            Member::Dead
        }
        Liveness::Expired { .. } => Member::Lingers(loaded),
        Liveness::Alive | Liveness::Suspended(_) => Member::Lives(loaded),
    })
}

/// Enforces one cap. Keeps the surviving families in the roster, and adds the others to `plan`.
fn make_room(
    rows: TenantRows<'_>,
    cap: FamilyCap,
    read: &mut LoadedRoster,
    room: &mut Room,
) -> Result<(), Error> {
    let max = cap.max as usize;
    if read.roster.members.len() < max {
        return Ok(());
    }
    // Keep the newest families, but drop their decoded rows at once to limit memory use.
    let mut staying = Vec::new();
    let mut evicted = Vec::new();
    let mut ended = Vec::new();
    let mut counted = 0;
    let earlier = room.evicted.iter().chain(&room.ended);
    let mut writing = Work::written(earlier.map(|(_, loaded)| loaded.bytes.len()).sum());
    for named in std::mem::take(&mut read.roster.members).into_iter().rev() {
        match member(rows, named.0, named.1)? {
            Member::Lives(_) if counted + 1 < max => {
                counted += 1;
                staying.push(named);
            }
            Member::Doubted => staying.push(named),
            Member::Lives(_) if cap.policy == CapPolicy::Deny => {
                return Err(Refusal::CapReached { max: cap.max }.into());
            }
            Member::Lives(loaded) => {
                writing += Work::written(loaded.bytes.len());
                evicted.push((named.1, loaded));
            }
            Member::Lingers(loaded) => {
                writing += Work::written(loaded.bytes.len());
                ended.push((named.1, loaded));
            }
            Member::Dead => {}
        }
        afford(rows, writing)?;
    }
    room.evicted.extend(evicted.into_iter().rev());
    room.ended.extend(ended.into_iter().rev());
    staying.reverse();
    read.roster.members = staying;
    Ok(())
}

/// Refuses the creation if its remaining budget doesn't cover `work`.
fn afford(rows: TenantRows<'_>, work: Work) -> Result<(), Error> {
    match rows.tables.budget() {
        Some(budget) if budget.is_spent() || work > budget.left() => {
            Err(Refusal::too_costly().into())
        }
        _ => Ok(()),
    }
}

/// Removes inactive members until the budget is spent. Leaving some in the roster is harmless.
fn strike_dead(rows: TenantRows<'_>, roster: &mut Roster) -> RowsResult<()> {
    let mut staying = Vec::new();
    for named in &roster.members {
        if rows.tables.is_spent() || !matches!(member(rows, named.0, named.1)?, Member::Dead) {
            staying.push(*named);
        }
    }
    roster.members = staying;
    Ok(())
}

impl Room {
    /// Evicts families and adds the new one to the rosters. Returns the evicted families, oldest
    /// first.
    pub(crate) fn take(
        self,
        ctx: &mut Context<'_>,
        id: &TenantId,
        family: FamilyId,
    ) -> RowsResult<Vec<FamilyId>> {
        let by = ctx.kills(RevocationCause::Evicted, None);
        let evicted = self.evicted.iter().map(|(family, _)| *family).collect();
        for (family, mut loaded) in self.evicted.into_iter().chain(self.ended) {
            super::revoke::kill(ctx, id, family, &mut loaded, by.clone());
        }
        for LoadedRoster { key, old, mut roster } in self.rosters {
            roster.members.push((ctx.position, family));
            if roster.members.len() > limits::ROSTER_MEMBERS_MAX {
                roster = Roster { members: Vec::new(), given_up: true };
            }
            expiry::put(ctx, key, old.as_ref(), &roster, next_visit(ctx.now))?;
        }
        Ok(evicted)
    }
}

fn next_visit(now: UnixMs) -> UnixMs {
    now.plus(limits::ROSTER_VISIT_EVERY)
}

/// Called by the sweep for a roster. Removes the row if no member is active any more.
pub(crate) fn visit(ctx: &mut Context<'_>, key: &[u8], row: &Bytes) -> RowsResult<VisitResult> {
    let mut roster: Roster = decode_row(row)?;
    let Some((id, _)) = keys::split_tenant(key) else { return Ok(VisitResult::Remove) };
    let Some(tenant) = ctx.tenant(&id)? else { return Ok(VisitResult::Remove) };
    let before = roster.members.len();
    strike_dead(ctx.rows_of(&tenant), &mut roster)?;
    if roster.members.is_empty() {
        return Ok(VisitResult::Remove);
    }
    let changed = (roster.members.len() < before).then(|| encode(&roster));
    Ok(VisitResult::Later(next_visit(ctx.now), changed))
}
