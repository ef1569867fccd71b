//! The order in which waiting commands are taken.
//!
//! ```text
//!  revocations ─▶ ordinary commands ─▶ costly commands, while their tenant is not in debt
//! ```
//!
//! Within each class, every combination of origin, caller and tenant has a lane, and lanes are
//! served round-robin. Costly commands come last in a batch, because an entry may end after any of
//! them.

use std::collections::{BTreeMap, VecDeque};

use jeton_core::budget::Work;
use jeton_core::ids::TenantId;
use jeton_core::limits::{BATCH_BYTES_MAX, BATCH_COMMANDS_MAX};
use tokio::time::Instant;

use super::{PendingCommand, is_urgent};
use crate::types::NodeId;
use crate::write::apply_speed::ApplySpeed;
use crate::write::pacing::Pacer;

/// Slots of a batch that are reserved for costly commands.
const COSTLY_PLACES: usize = BATCH_COMMANDS_MAX / 8;

/// Whether to shed a throttled command. That happens after three quarters of its timeout, so that
/// its caller learns that it was not executed. Revocations wait until their deadline.
fn is_late(waiting: &PendingCommand, now: Instant) -> bool {
    let time = waiting.deadline.saturating_duration_since(waiting.since);
    !is_urgent(&waiting.command) && waiting.since + time / 4 * 3 <= now
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Class {
    Urgent,
    Ordinary,
    Costly,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct LaneKey {
    class: Class,
    /// Costly revocations have a lane of their own, too.
    is_urgent: bool,
    origin: Option<NodeId>,
    caller: u64,
    tenant: Option<TenantId>,
}

#[derive(Default)]
struct Lane {
    commands: VecDeque<PendingCommand>,
    bytes: usize,
}

/// All commands that wait for a batch.
#[derive(Default)]
pub(super) struct Lanes {
    /// There are few lanes, and every command looks one up: comparing is faster than hashing. Empty
    /// lanes are removed, so that former callers cost nothing.
    lanes: BTreeMap<LaneKey, Lane>,
    /// The lanes of each class, in round-robin order.
    turns: [VecDeque<LaneKey>; 3],
    pub(super) pacer: Pacer,
    pub(super) len: usize,
    pub(super) bytes: usize,
}

/// A batch under construction, with its size in bytes.
#[derive(Default)]
struct TakenCommands {
    commands: Vec<PendingCommand>,
    bytes: usize,
}

impl TakenCommands {
    fn push(&mut self, waiting: PendingCommand) {
        self.bytes += waiting.bytes;
        self.commands.push(waiting);
    }

    fn has_room(&self, next: &PendingCommand, commands_max: usize, bytes_max: usize) -> bool {
        self.commands.is_empty()
            || self.commands.len() < commands_max && self.bytes + next.bytes <= bytes_max
    }
}

impl Lanes {
    fn key_of(&self, waiting: &PendingCommand) -> LaneKey {
        let is_urgent = is_urgent(&waiting.command);
        let class = match self.pacer.estimate(waiting) {
            Some(_) => Class::Costly,
            None if is_urgent => Class::Urgent,
            None => Class::Ordinary,
        };
        let origin = waiting.origin;
        let caller = waiting.caller;
        LaneKey { class, is_urgent, origin, caller, tenant: waiting.command.tenant.clone() }
    }

    /// Counts a command, and returns the lane to put it in.
    fn enter(&mut self, waiting: &mut PendingCommand) -> &mut VecDeque<PendingCommand> {
        waiting.prepaid = Work::NONE;
        self.pacer.note_tenant(waiting);
        let lane = self.lanes.entry(self.key_of(waiting)).or_insert_with_key(|key| {
            self.turns[key.class as usize].push_back(key.clone());
            Lane::default()
        });
        self.len += 1;
        self.bytes += waiting.bytes;
        lane.bytes += waiting.bytes;
        &mut lane.commands
    }

    pub(super) fn push_back(&mut self, mut waiting: PendingCommand) {
        self.enter(&mut waiting).push_back(waiting);
    }

    pub(super) fn push_front(&mut self, mut waiting: PendingCommand) {
        self.enter(&mut waiting).push_front(waiting);
    }

    /// Whether the command's lane uses less than its fair share of the given capacity.
    pub(super) fn has_less_than_share(
        &self,
        waiting: &PendingCommand,
        commands: usize,
        bytes: usize,
    ) -> bool {
        let shares = self.lanes.len() + 1;
        let lane = self.lanes.get(&self.key_of(waiting));
        lane.is_none_or(|lane| {
            lane.commands.len() < commands / shares && lane.bytes < bytes / shares
        })
    }

    /// Returns the next command of a class without removing it.
    fn next(&self, class: Class) -> Option<&PendingCommand> {
        self.lanes.get(self.turns[class as usize].front()?)?.commands.front()
    }

    /// Removes the next command of a class if `is_wanted`, and advances to the next lane.
    fn pop_if(
        &mut self,
        class: Class,
        is_wanted: impl FnOnce(&PendingCommand) -> bool,
    ) -> Option<PendingCommand> {
        let turns = &mut self.turns[class as usize];
        let lane = self.lanes.get_mut(turns.front()?)?;
        let waiting = lane.commands.pop_front_if(|next| is_wanted(next))?;
        lane.bytes -= waiting.bytes;
        let key = turns.pop_front()?;
        if lane.commands.is_empty() {
            self.lanes.remove(&key);
        } else {
            turns.push_back(key);
        }
        self.len -= 1;
        self.bytes -= waiting.bytes;
        Some(waiting)
    }

    /// Takes commands in their order, whatever they cost.
    pub(super) fn take(&mut self, commands_max: usize, bytes_max: usize) -> Vec<PendingCommand> {
        let mut taken = TakenCommands::default();
        for class in [Class::Urgent, Class::Ordinary, Class::Costly] {
            while let Some(waiting) =
                self.pop_if(class, |next| taken.has_room(next, commands_max, bytes_max))
            {
                taken.push(waiting);
            }
        }
        taken.commands
    }

    /// Takes a batch to propose, and the costly commands that have waited too long.
    pub(super) fn take_paced(
        &mut self,
        now: Instant,
        speed: &ApplySpeed,
        is_crowded: impl FnOnce() -> bool,
    ) -> (Vec<PendingCommand>, Vec<PendingCommand>) {
        let commands = Vec::with_capacity(self.len.min(BATCH_COMMANDS_MAX));
        let mut batch = TakenCommands { commands, bytes: 0 };
        let has_costly = !self.turns[Class::Costly as usize].is_empty();
        let mut places = BATCH_COMMANDS_MAX - if has_costly { COSTLY_PLACES } else { 0 };
        let mut urgent_places = places;
        if self.pacer.is_shared(now) {
            places = places.min(speed.shared_batch_commands());
            // One tenant's flood of revocations must not keep the others from logging in.
            let has_ordinary = !self.turns[Class::Ordinary as usize].is_empty();
            urgent_places = places - if has_ordinary { places / 8 } else { 0 };
        }
        for (class, places) in [(Class::Urgent, urgent_places), (Class::Ordinary, places)] {
            while let Some(waiting) =
                self.pop_if(class, |next| batch.has_room(next, places, BATCH_BYTES_MAX))
            {
                match self.pacer.estimate(&waiting) {
                    // Similar commands have proved costly since this one was queued.
                    Some(_) => self.push_back(waiting),
                    None => batch.push(waiting),
                }
            }
        }
        let shed = if self.turns[Class::Costly as usize].is_empty() {
            Vec::new()
        } else {
            self.add_costly(&mut batch, now, is_crowded())
        };
        (batch.commands, shed)
    }

    /// Adds costly commands to a batch, until their work reaches [`Work::STEP`] or all their
    /// tenants are in debt. Returns the commands to shed.
    fn add_costly(
        &mut self,
        batch: &mut TakenCommands,
        now: Instant,
        is_crowded: bool,
    ) -> Vec<PendingCommand> {
        let mut shed = Vec::new();
        let mut work = Work::NONE;
        let mut skipped = 0;
        let turns = Class::Costly as usize;
        while let Some(next) = self.next(Class::Costly) {
            let waits = work >= Work::STEP
                || self.pacer.holds_back(next, now)
                || is_crowded && !is_urgent(&next.command);
            if waits {
                if let Some(late) = self.pop_if(Class::Costly, |next| is_late(next, now)) {
                    shed.push(late);
                    skipped = 0;
                    continue;
                }
                skipped += 1;
                if skipped >= self.turns[turns].len() {
                    break;
                }
                self.turns[turns].rotate_left(1);
                continue;
            }
            // The first costly command is exempt from the byte limit.
            let bytes_max = if work == Work::NONE { usize::MAX } else { BATCH_BYTES_MAX };
            let fits = |next: &PendingCommand| batch.has_room(next, BATCH_COMMANDS_MAX, bytes_max);
            let Some(mut waiting) = self.pop_if(Class::Costly, fits) else { break };
            self.pacer.prepay(&mut waiting, now);
            work += waiting.prepaid.max(Work::rows(1));
            skipped = 0;
            batch.push(waiting);
        }
        shed
    }
}
