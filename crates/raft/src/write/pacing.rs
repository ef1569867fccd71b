//! Paces costly work by tenant, so that no tenant keeps the nodes busy for long.
//!
//! Work is only known after it was done. So a tenant pays afterwards, with a [`WorkDebt`] that time
//! pays off, and its costly commands wait while it is in debt. Ordinary commands pass them.
//! A tenant that has the cluster for itself runs up no debt. Unlike a budget, a pace decides
//! nothing that replicas must agree on. So work that took longer than its price says counts as
//! more: see [`crate::time::work`].
//!
//! A command counts as costly if it is large, or if the last ones of the same caller and operation
//! were. A wrong guess costs little: the state machine ends an entry whose budget is spent, and the
//! leader knows better when it proposes the rest again.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use jeton_core::budget::Work;
use jeton_core::command::{Command, Operation};
use jeton_core::ids::TenantId;
use tokio::time::Instant;

use super::command_queue::{PendingCommand, is_urgent};
use crate::time::work::WORK_PER_SECOND;

/// A tenant that has done nothing may do the work of this much time at once.
const BURST: Duration = Duration::from_millis(50);
/// How long the cost of a caller's operation is remembered.
const REMEMBERED: Duration = Duration::from_secs(10);

/// How long a tenant waits for the real cost of commands that may never be applied.
const SETTLED_WITHIN: Duration = Duration::from_secs(1);

/// How long a tenant counts as a user of the cluster after its last request.
const SHARED_FOR: Duration = Duration::from_secs(600);

/// Work that was done ahead of the pace that a tenant may keep.
#[derive(Debug, Clone, Copy, Default)]
pub struct WorkDebt {
    paid_at: Option<Instant>,
}

fn time_for(work: Work) -> Duration {
    let nanos = u128::from(work.0) * 1_000_000_000 / u128::from(WORK_PER_SECOND.0);
    // The budgets of older levels are unlimited.
    Duration::from_nanos_u128(nanos).min(REMEMBERED)
}

impl WorkDebt {
    /// Adds work to the debt.
    pub fn add(&mut self, work: Work, now: Instant) {
        self.add_time(time_for(work), now);
    }

    /// Adds as much to the debt as this time pays off.
    pub fn add_time(&mut self, time: Duration, now: Instant) {
        let earliest = now.checked_sub(BURST).unwrap_or(now);
        self.paid_at = Some(self.paid_at.map_or(earliest, |at| at.max(earliest)) + time);
    }

    /// Takes back work that was added in advance.
    fn refund(&mut self, work: Work) {
        self.paid_at = self.paid_at.and_then(|at| at.checked_sub(time_for(work)));
    }

    /// When the debt will be paid; `None` if it is.
    #[must_use]
    pub fn paid_at(&self, now: Instant) -> Option<Instant> {
        self.paid_at.filter(|at| *at > now)
    }
}

/// Who has sent requests lately, as far as it shows whether a tenant is alone.
#[derive(Debug, Default)]
pub struct RecentTenants {
    last: Option<(TenantId, Instant)>,
    /// When the tenant before that one sent its last request.
    other_at: Option<Instant>,
}

impl RecentTenants {
    /// Notes a request.
    pub fn note(&mut self, tenant: &TenantId, now: Instant) {
        match &mut self.last {
            Some((last, at)) if last == tenant => *at = now.max(*at),
            last => self.other_at = last.replace((tenant.clone(), now)).map(|(_, at)| at),
        }
    }

    /// Whether there are at least two of them.
    fn are_several(&self, now: Instant) -> bool {
        self.other_at.is_some_and(|at| at + SHARED_FOR > now)
    }

    /// Whether one of them is another tenant than this.
    #[must_use]
    pub fn has_other_than(&self, tenant: &TenantId, now: Instant) -> bool {
        let is_other = |(last, at): &(TenantId, Instant)| last != tenant && *at + SHARED_FOR > now;
        self.are_several(now) || self.last.as_ref().is_some_and(is_other)
    }
}

/// A tenant, and whether these are its revocations: they don't wait for its other commands.
type Debtor = (TenantId, bool);
/// A tenant, one of its callers, and the name of an operation.
type Habit = (TenantId, u64, &'static str);

/// What is needed to account for a proposed command, even if its caller has stopped waiting.
pub(crate) struct WorkTicket {
    command: Arc<Command>,
    caller: u64,
    prepaid: Work,
}

impl WorkTicket {
    pub(crate) fn of(waiting: &PendingCommand) -> Self {
        let command = Arc::clone(&waiting.command);
        Self { command, caller: waiting.caller, prepaid: waiting.prepaid }
    }

    /// Whether the command was expected to be costly.
    pub(crate) fn is_prepaid(&self) -> bool {
        self.prepaid > Work::NONE
    }
}

/// A debtor with a recent [heavy](Work::HEAVY) command. An estimate can miss the next one,
/// so its costly commands are in one batch at a time: others never wait for two in a row.
struct HeavyDebtor {
    at: Instant,
    /// When its batch was taken, until that is applied.
    in_flight: Option<Instant>,
}

/// The debts of tenants, and what their callers' operations have cost lately. Commands without a
/// tenant are the cluster's own: they pace themselves.
#[derive(Default)]
pub(crate) struct Pacer {
    debts: BTreeMap<Debtor, WorkDebt>,
    heavy: BTreeMap<Debtor, HeavyDebtor>,
    costs: BTreeMap<Habit, (Work, Instant)>,
    tidied_at: Option<Instant>,
    pub(crate) tenants: RecentTenants,
}

/// The tenant that pays for a command.
fn tenant(command: &Command) -> Option<&TenantId> {
    match &command.operation {
        Operation::DeleteTenant(deletion) => Some(&deletion.tenant),
        Operation::EraseSubject(erasure) => Some(&erasure.tenant),
        Operation::SetStream(set) => Some(&set.tenant),
        Operation::AcknowledgeEvents(acknowledged) => Some(&acknowledged.tenant),
        _ => command.tenant.as_ref(),
    }
}

fn debtor(command: &Command) -> Option<Debtor> {
    Some((tenant(command)?.clone(), is_urgent(command)))
}

fn habit(command: &Command, caller: u64) -> Option<Habit> {
    Some((tenant(command)?.clone(), caller, command.operation.name()))
}

impl Pacer {
    /// Notes whose command has arrived.
    pub(crate) fn note_tenant(&mut self, waiting: &PendingCommand) {
        if let Some(tenant) = &waiting.command.tenant {
            self.tenants.note(tenant, waiting.since);
        }
    }

    /// Whether more than one tenant needs the cluster.
    pub(crate) fn is_shared(&self, now: Instant) -> bool {
        self.tenants.are_several(now)
    }

    /// The debt that a command adds to; `None` while no other tenant needs the cluster.
    fn debt_of(&mut self, command: &Command, now: Instant) -> Option<&mut WorkDebt> {
        let debtor = debtor(command).filter(|_| self.is_shared(now))?;
        Some(self.debts.entry(debtor).or_default())
    }

    /// The work that a command will probably do, if that makes it costly.
    pub(crate) fn estimate(&self, waiting: &PendingCommand) -> Option<Work> {
        let mut work = Work::written(waiting.bytes);
        if !self.costs.is_empty()
            && let Some((known, _)) = self.costs.get(&habit(&waiting.command, waiting.caller)?)
        {
            work = work.max(*known);
        }
        (work > Work::ORDINARY && tenant(&waiting.command).is_some()).then_some(work)
    }

    /// Whether a costly command must wait, because its tenant is in debt or may be.
    pub(crate) fn holds_back(&self, waiting: &PendingCommand, now: Instant) -> bool {
        let Some(debtor) = debtor(&waiting.command) else { return false };
        let in_flight = self.heavy.get(&debtor).and_then(|heavy| heavy.in_flight);
        in_flight.is_some_and(|taken| taken < now && now < taken + SETTLED_WITHIN)
            || self.debts.get(&debtor).is_some_and(|debt| debt.paid_at(now).is_some())
    }

    /// Adds the estimate of a command that is about to be proposed to its tenant's debt.
    pub(crate) fn prepay(&mut self, waiting: &mut PendingCommand, now: Instant) {
        waiting.prepaid = self.estimate(waiting).unwrap_or_default();
        if let Some(debt) = self.debt_of(&waiting.command, now) {
            debt.add(waiting.prepaid, now);
        }
        if let Some(heavy) = debtor(&waiting.command).and_then(|it| self.heavy.get_mut(&it)) {
            heavy.in_flight = Some(now);
        }
    }

    /// Replaces an estimate by the real work; `None` if the command was not applied.
    pub(crate) fn settle(&mut self, ticket: &WorkTicket, work: Option<Work>, now: Instant) {
        let WorkTicket { command, caller, prepaid } = ticket;
        if let Some(debt) = self.debt_of(command, now) {
            debt.refund(*prepaid);
            debt.add(work.unwrap_or_default(), now);
        }
        if let Some(debtor) = debtor(command) {
            if work > Some(Work::HEAVY) && self.is_shared(now) {
                self.heavy.insert(debtor, HeavyDebtor { at: now, in_flight: None });
            } else if let Some(heavy) = self.heavy.get_mut(&debtor) {
                heavy.in_flight = None;
            }
        }
        let (Some(work), Some(habit)) = (work, habit(command, *caller)) else { return };
        // The estimate rises at once, and falls by half with each cheaper command.
        let before = self.costs.remove(&habit).map_or(Work::NONE, |(before, _)| before);
        let cost = work.max(Work(before.0 / 2));
        if cost > Work::ORDINARY {
            self.costs.insert(habit, (cost, now));
        }
        if self.tidied_at.is_none_or(|at| at + REMEMBERED <= now) {
            self.tidied_at = Some(now);
            self.costs.retain(|_, (_, at)| *at + REMEMBERED > now);
            self.heavy.retain(|_, heavy| heavy.at + REMEMBERED > now);
            self.debts.retain(|_, debt| debt.paid_at(now).is_some());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::time::work::timed_work;

    #[test]
    fn a_tenant_is_alone_when_no_other_has_sent_anything_for_a_while() {
        let [one, other] = ["one", "other"].map(|name| TenantId::new(name).unwrap());
        let mut recent = RecentTenants::default();
        let begun = Instant::now();
        recent.note(&one, begun);
        assert!(!recent.has_other_than(&one, begun) && recent.has_other_than(&other, begun));
        recent.note(&other, begun + SHARED_FOR / 2);
        assert!(recent.are_several(begun + SHARED_FOR / 2));
        let later = begun + SHARED_FOR;
        assert!(!recent.has_other_than(&other, later) && recent.has_other_than(&one, later));
    }

    #[test]
    fn work_is_paid_for_by_its_price_or_by_its_time_whichever_is_more() {
        let took = Duration::from_millis(100);
        assert_eq!(timed_work(Work::COMMAND, Duration::ZERO), Work::COMMAND);
        let paid_after = time_for(timed_work(Work::ORDINARY, took));
        assert!(paid_after.abs_diff(6 * took) < Duration::from_micros(1), "{paid_after:?}");
        let paid_after = time_for(timed_work(Work::COMMAND, took));
        assert!(paid_after.abs_diff(16 * took) < Duration::from_micros(1), "{paid_after:?}");
    }
}
