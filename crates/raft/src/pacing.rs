//! Paces costly work by tenant, so that no tenant keeps the nodes busy for long.
//!
//! Work is only known after it was done. So a tenant pays afterwards, with a [`WorkDebt`] that time
//! pays off, and its costly commands wait while it is in debt. Ordinary commands pass them.
//! A tenant that has the cluster for itself runs up no debt.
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

use crate::command_queue::{Waiting, is_urgent};

/// The costly work that a tenant may do in a second: four commands with their whole budget.
const WORK_PER_SECOND: Work = Work(4 * Work::COMMAND.0);
/// A tenant that has done nothing may do the work of this much time at once.
const BURST: Duration = Duration::from_millis(50);
/// How long the cost of a caller's operation is remembered.
const REMEMBERED: Duration = Duration::from_secs(10);

/// How long the cluster counts as shared after commands of two tenants have arrived.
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
        let earliest = now.checked_sub(BURST).unwrap_or(now);
        self.paid_at = Some(self.paid_at.map_or(earliest, |at| at.max(earliest)) + time_for(work));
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
    pub(crate) fn of(waiting: &Waiting) -> Self {
        let command = Arc::clone(&waiting.command);
        Self { command, caller: waiting.caller, prepaid: waiting.prepaid }
    }

    /// Whether the command was expected to be costly.
    pub(crate) fn is_prepaid(&self) -> bool {
        self.prepaid > Work::NONE
    }
}

/// The debts of tenants, and what their callers' operations have cost lately. Commands without a
/// tenant are the cluster's own: they pace themselves.
#[derive(Default)]
pub(crate) struct Pacer {
    debts: BTreeMap<Debtor, WorkDebt>,
    costs: BTreeMap<Habit, (Work, Instant)>,
    tidied_at: Option<Instant>,
    last_tenant: Option<TenantId>,
    /// When a command last followed one of another tenant.
    shared_at: Option<Instant>,
}

/// The tenant that pays for a command.
fn tenant(command: &Command) -> Option<&TenantId> {
    match &command.operation {
        Operation::EraseSubject(erasure) => Some(&erasure.tenant),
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
    pub(crate) fn note_tenant(&mut self, waiting: &Waiting) {
        let tenant = &waiting.command.tenant;
        if tenant.is_some() && *tenant != self.last_tenant {
            self.shared_at = self.last_tenant.is_some().then_some(waiting.since);
            self.last_tenant.clone_from(tenant);
        }
    }

    /// The debt that a command adds to; `None` while no other tenant needs the cluster.
    fn debt_of(&mut self, command: &Command, now: Instant) -> Option<&mut WorkDebt> {
        self.shared_at.filter(|at| *at + SHARED_FOR > now)?;
        Some(self.debts.entry(debtor(command)?).or_default())
    }

    /// The work that a command will probably do, if that makes it costly.
    pub(crate) fn estimate(&self, waiting: &Waiting) -> Option<Work> {
        let mut work = Work::written(waiting.bytes);
        if !self.costs.is_empty()
            && let Some((known, _)) = self.costs.get(&habit(&waiting.command, waiting.caller)?)
        {
            work = work.max(*known);
        }
        (work > Work::ORDINARY && tenant(&waiting.command).is_some()).then_some(work)
    }

    /// Whether a costly command must wait, because its tenant is in debt.
    pub(crate) fn holds_back(&self, waiting: &Waiting, now: Instant) -> bool {
        let debt = debtor(&waiting.command).and_then(|debtor| self.debts.get(&debtor));
        debt.is_some_and(|debt| debt.paid_at(now).is_some())
    }

    /// Adds the estimate of a command that is about to be proposed to its tenant's debt.
    pub(crate) fn prepay(&mut self, waiting: &mut Waiting, now: Instant) {
        waiting.prepaid = self.estimate(waiting).unwrap_or_default();
        if let Some(debt) = self.debt_of(&waiting.command, now) {
            debt.add(waiting.prepaid, now);
        }
    }

    /// Replaces an estimate by the real work; `None` if the command was not applied.
    pub(crate) fn settle(&mut self, ticket: &WorkTicket, work: Option<Work>, now: Instant) {
        let WorkTicket { command, caller, prepaid } = ticket;
        if let Some(debt) = self.debt_of(command, now) {
            debt.refund(*prepaid);
            debt.add(work.unwrap_or_default(), now);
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
            self.debts.retain(|_, debt| debt.paid_at(now).is_some());
        }
    }
}
