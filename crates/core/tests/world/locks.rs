//! The model of locks and its invariants: fences increase, leases never overlap, and waiters are
//! served in order.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use jeton_core::command::*;
use jeton_core::ids::*;
use jeton_core::limits;
use jeton_core::machine::StateMeta;
use jeton_core::reply::*;

use super::{Action, Step, World, name_from_bit};

const LOCK_COUNT: u8 = 2;
/// The expiry of an unclaimed lease, until its roll call begins.
const AFTER_ROLL_CALL: LeaseMs = LeaseMs(u64::MAX);

/// Identifies a lock by tenant and name.
type LockKey = (TenantId, LockName);

/// The state of a lock, derived only from replies and notices.
#[derive(Default)]
struct ModelLock {
    /// The fence that the lock's most recent holder received.
    last_fence: Fence,
    /// The fence of the last grant that caused a roll call.
    roll_call_fence: Fence,
    /// The lock's current lease, with its expiry time and TTL. `None` if the lock was never
    /// acquired, or the state machine has reported the end of the lease.
    lease: Option<(LeaseName, LeaseMs, DurationMs)>,
    /// The deadline of each waiter, by queue position.
    waiter_deadlines: BTreeMap<Position, LeaseMs>,
}

#[derive(Default)]
pub struct LockModel {
    pub has_roll_calls: bool,
    locks: BTreeMap<LockKey, ModelLock>,
    /// The lock and holder of each waiter, by queue position.
    waiters: BTreeMap<Position, (LockKey, HolderId)>,
    /// Past acquire requests, which a step may retry or withdraw.
    requests: Vec<(LockName, RequestId)>,
}

/// Returns whether a retry of this lock operation may change the state. Such a retry is evaluated
/// again at a later time, when leases or waits may have expired.
pub fn retry_may_write(operation: &Operation) -> bool {
    matches!(
        operation,
        Operation::Acquire(_)
            | Operation::Renew(_)
            | Operation::Withdraw(_)
            | Operation::ExpireLeases(_)
    )
}

impl LockModel {
    /// Checks a newly granted lease against the lock's previous lease, and stores it in the model.
    fn record_grant(&mut self, lock_key: &LockKey, holder: HolderId, reply: &Reply, now: LeaseMs) {
        let Ok(Success::Granted(granted)) = &reply.outcome else { panic!("no grant: {reply:?}") };
        let model = self.locks.entry(lock_key.clone()).or_default();

        assert!(granted.fence > model.last_fence, "the fence did not increase");
        assert_eq!(granted.fence.0, reply.position.0, "a fence is the grant's position");
        if let Some((lease, deadline, _)) = &model.lease {
            assert!(*deadline <= now, "{lease:?} is held until {deadline:?}, but now is {now:?}");
        }

        model.last_fence = granted.fence;
        let lease = LeaseName { lock: lock_key.1.clone(), holder, fence: granted.fence };
        let is_unclaimed = self.has_roll_calls && granted.waited;
        let deadline = if is_unclaimed { AFTER_ROLL_CALL } else { now.plus(granted.ttl) };
        model.lease = Some((lease, deadline, granted.ttl));
    }

    /// Checks an entry's replies and lease notices against the model, and updates the model.
    /// Ignores entries that don't have exactly one command.
    pub fn check_entry(
        &mut self,
        entry: &Entry,
        output: (&[Reply], &[LeaseNotice]),
        meta: &StateMeta,
    ) {
        let now = meta.lease_clock;
        let [command] = &entry.commands[..] else { return };
        let reply = &output.0[0];
        let mut is_new = reply.position == meta.position;
        let tenant = command.tenant.clone();

        // Process the command's reply before the lease notices. The reply may end a lease, and a
        // notice from the same log entry may then give the lock to the next waiter.
        match (&command.operation, &reply.outcome) {
            (Operation::Renew(operation), Ok(Success::Renewed { lost })) => {
                for (index, lease) in (0..).zip(&operation.leases) {
                    let key = (tenant.clone().unwrap(), lease.lock.clone());
                    let held_lease =
                        self.locks.get_mut(&key).and_then(|model| model.lease.as_mut());
                    match held_lease {
                        Some((model, deadline, ttl)) if model == lease && *deadline > now => {
                            assert!(!lost.contains(&index), "{lease:?} was wrongly reported lost");
                            *deadline = now.plus(*ttl);
                        }
                        _ => assert!(lost.contains(&index), "{lease:?} has ended, but was renewed"),
                    }
                }
            }
            (Operation::Release(Release { lease }), Ok(_)) if is_new => {
                self.record_release(&tenant, lease)
            }
            (Operation::Publish(operation), Ok(_)) if is_new && operation.release => {
                self.record_release(&tenant, &operation.lease);
            }
            (Operation::Withdraw(operation), Ok(_)) => {
                if let Some(model) =
                    self.locks.get_mut(&(tenant.clone().unwrap(), operation.lock.clone()))
                {
                    // The withdrawn `Acquire` request may already have obtained the lock. If the
                    // lock has changed, the withdrawal has ended the current lease.
                    let is_change = |notice| matches!(notice, &LeaseNotice::Changed { .. });
                    model.lease.take_if(|_| output.1.iter().any(is_change));
                }
            }
            _ => {}
        }

        for notice in output.1 {
            self.check_notice(notice, now);
        }

        // A repeated request renews its lease, or returns to its place in the queue.
        if self.has_roll_calls
            && let Operation::Acquire(operation) = &command.operation
        {
            let model = self.locks.get_mut(&(tenant.clone().unwrap(), operation.lock.clone()));
            match (&reply.outcome, model.and_then(|model| model.lease.as_mut())) {
                (Ok(Success::Granted(granted)), Some((lease, deadline, ttl)))
                    if lease.fence == granted.fence =>
                {
                    *deadline = now.plus(*ttl)
                }
                (Ok(Success::Queued { .. }), _) => {
                    is_new = !self.waiters.contains_key(&reply.position)
                }
                _ => {}
            }
        }

        if let (Operation::Acquire(operation), true) = (&command.operation, is_new) {
            let lock_key = (tenant.unwrap(), operation.lock.clone());
            match &reply.outcome {
                // Record the new lease, unless the model already has it. That happens if a waiter
                // retries its request in the same log entry that gives it the lock, because a lease
                // notice has then reported the lease first.
                Ok(Success::Granted(granted))
                    if self
                        .locks
                        .get(&lock_key)
                        .is_none_or(|model| model.last_fence < granted.fence) =>
                {
                    self.record_grant(&lock_key, operation.holder.clone(), reply, now);
                }
                Ok(Success::Queued { .. }) => {
                    let age = command.request.unwrap().age.0;
                    let deadline = now.plus(DurationMs(operation.wait.0 - age));
                    let model = self.locks.entry(lock_key.clone()).or_default();
                    model.waiter_deadlines.insert(reply.position, deadline);
                    self.waiters.insert(reply.position, (lock_key, operation.holder.clone()));
                }
                _ => {}
            }
            self.requests.push((operation.lock.clone(), command.request.unwrap().id));
        }
    }

    fn check_notice(&mut self, notice: &LeaseNotice, now: LeaseMs) {
        match notice {
            LeaseNotice::Settled { place, reply } => {
                let (lock_key, holder) = self.remove_waiter(*place);
                if reply.outcome.is_ok() {
                    let mut earlier = self.locks[&lock_key].waiter_deadlines.range(..place);
                    let skipped = earlier.find(|(_, deadline)| **deadline > now);
                    assert_eq!(skipped, None, "an earlier waiter was skipped");
                    self.record_grant(&lock_key, holder, reply, now);
                }
            }
            LeaseNotice::PassedOver { place, .. } => {
                let (lock_key, _) = self.remove_waiter(*place);
                assert!(
                    place.0 < self.locks[&lock_key].roll_call_fence.0,
                    "it missed no roll call"
                );
            }
            LeaseNotice::RollCall { tenant, lock } => {
                let model = self.locks.get_mut(&(tenant.clone(), lock.clone())).unwrap();
                if let Some((lease, deadline, _)) = &mut model.lease
                    && *deadline == AFTER_ROLL_CALL
                {
                    *deadline = now.plus(limits::ROLL_CALL_DURATION);
                    model.roll_call_fence = lease.fence;
                }
            }
            LeaseNotice::Changed { .. } => {}
        }
    }

    fn remove_waiter(&mut self, place: Position) -> (LockKey, HolderId) {
        let (lock_key, holder) = self.waiters.remove(&place).expect("unknown waiter");
        self.locks.get_mut(&lock_key).unwrap().waiter_deadlines.remove(&place);
        (lock_key, holder)
    }

    fn record_release(&mut self, tenant: &Option<TenantId>, lease: &LeaseName) {
        let lock_key = (tenant.clone().unwrap(), lease.lock.clone());
        let held_lease = self.locks.get_mut(&lock_key).and_then(|model| model.lease.take());
        assert_eq!(
            held_lease.map(|(held, ..)| held).as_ref(),
            Some(lease),
            "released by a non-holder"
        );
    }
}

impl World {
    pub(super) fn lock_operation(&mut self, step: &Step, action: Action) -> Operation {
        let tenant = super::tenant_id(step.tenant);
        let lock = LockName::new(&format!("lock{}", step.family % LOCK_COUNT)).unwrap();
        let holder = HolderId::new(&name_from_bit("holder", step.name_bits, 0)).unwrap();
        let model = self.locks.locks.get(&(tenant, lock.clone()));
        let held_lease =
            model.and_then(|model| model.lease.as_ref()).map(|(lease, ..)| lease.clone());

        // Choose the lease that the operation refers to: usually the lock's current lease, and
        // otherwise a made-up lease with an invalid fence.
        let lease = match held_lease {
            Some(held) if step.name_bits & 2 == 0 => held,
            _ => LeaseName { lock: lock.clone(), holder: holder.clone(), fence: Fence(9) },
        };

        match action {
            Action::Acquire => Operation::Acquire(Acquire {
                lock,
                holder,
                ttl: DurationMs(2_000 + 30_000 * u64::from(step.selector))
                    .min(limits::LEASE_TTL_MAX),
                wait: match step.name_bits & 4 {
                    0 => DurationMs(20_000 * u64::from(step.selector)).min(limits::LOCK_WAIT_MAX),
                    _ => DurationMs(0),
                },
            }),
            Action::Renew => Operation::Renew(Renew { leases: vec![lease.clone(), lease] }),
            Action::Release => Operation::Release(Release { lease }),
            Action::Publish => Operation::Publish(Publish {
                lease,
                sealed: Bytes::from_static(b"result"),
                ttl: DurationMs(1 + 9_000 * u64::from(step.selector)),
                release: step.selector & 1 == 0,
            }),
            Action::Withdraw => {
                let index = usize::from(step.selector) % self.locks.requests.len().max(1);
                let past_request = self.locks.requests.get(index).cloned();
                let (lock, acquire) = past_request.unwrap_or((lock, RequestId([7; 16])));
                Operation::Withdraw(Withdraw { lock, acquire, asked: None })
            }
            _ => Operation::ExpireLeases(Sweep { rows_max: u32::from(step.selector) }),
        }
    }

    /// Acquires a lock and queues `others` waiters for it.
    pub fn enqueue_waiters(&mut self, others: usize) {
        let step = Step { action: Action::Acquire, ..Step::baseline() };
        for nth in 0..=others {
            let acquire = Acquire {
                lock: LockName::new("long").unwrap(),
                holder: HolderId::new(&format!("holder {nth}")).unwrap(),
                ttl: DurationMs::from_secs(10),
                wait: DurationMs(if nth == 0 { 0 } else { 600_000 }),
            };
            let command = self.command(&step, Operation::Acquire(acquire));
            self.apply_unchecked(command);
        }
    }

    /// Releases the lock `times` times, and asserts that the waiters get it in arrival order.
    pub fn drain_waiters(&mut self, times: usize) {
        let step = Step { action: Action::Release, ..Step::baseline() };
        let lock = LockName::new("long").unwrap();
        let mut fence = self.output.replies.iter().find_map(|reply| match &reply.outcome {
            Ok(Success::Granted(granted)) => Some(granted.fence),
            _ => None,
        });

        for nth in 0..times {
            let holder = HolderId::new(&format!("holder {nth}")).unwrap();
            let lease = LeaseName { lock: lock.clone(), holder, fence: fence.unwrap() };
            self.output.notices.clear();
            let command = self.command(&step, Operation::Release(Release { lease }));
            self.apply_unchecked(command);
            assert_eq!(self.output.replies.last().unwrap().outcome, Ok(Success::Released));

            fence = self.output.notices.iter().find_map(|notice| match notice {
                LeaseNotice::Settled { reply, .. } => Some(Fence(reply.position.0)),
                _ => None,
            });
            assert_eq!(fence.is_some(), nth + 1 < times, "the next waiter should get the lock");
        }
    }

    /// Applies a command without the full-table checks, which are too slow for long queues.
    fn apply_unchecked(&mut self, command: Command) {
        let index = LogIndex(self.log.last().map_or(1, |(index, _)| index + 1));
        let commands = vec![Arc::new(command)];
        let entry = Entry::new(self.now, DurationMs(0), commands);
        self.log.push((index.0, Bytes::new()));
        self.machine.apply(&mut self.tables, index, &entry, &mut self.output).unwrap();
    }
}
