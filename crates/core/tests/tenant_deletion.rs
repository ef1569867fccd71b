//! Tests that a deleted tenant leaves only its tombstone, even if the deletion is interrupted.

use std::sync::Arc;

use jeton_core::command::*;
use jeton_core::ids::*;
use jeton_core::inspect;
use jeton_core::level::Level;
use jeton_core::reply::Success;
use proptest::prelude::*;

use crate::properties::{assert_restored_state_works, config};
use crate::world::{self, ReplyCollector, World, lock_steps, record_steps, steps};

const DAY: DurationMs = DurationMs(86_400_000);

/// Applies an operation after `delay`, without updating the model. Returns whether the reply
/// reports that the sweep or deletion needs another step.
fn apply(world: &mut World, delay: DurationMs, operation: Operation) -> bool {
    let index = world.log.last().unwrap().0 + 1;
    world.log.push((index, Default::default()));
    let commands = vec![Arc::new(Command { tenant: None, request: None, operation, caller: None })];
    let stamp = world.machine.meta().clock.plus(delay);
    let entry = Entry::new(stamp, delay, commands);

    let mut collector = ReplyCollector::default();
    world.machine.apply(&mut world.tables, LogIndex(index), &entry, &mut collector).unwrap();
    assert_eq!(world.machine.meta().rows, world::digest(&world.tables));
    matches!(collector.replies[0].outcome.as_ref().unwrap(), Success::Swept { more: true, .. })
}

fn deletion(rows_max: u32) -> Operation {
    Operation::DeleteTenant(DeleteTenant { tenant: TenantId::new("acme").unwrap(), rows_max })
}

/// Returns the tenant's rows if `in_tenant` is true, and all other rows otherwise.
fn rows(world: &World, in_tenant: bool) -> Vec<(&'static str, Vec<u8>)> {
    let rows = world.tables.rows();
    let rows = rows.filter(|(key, _)| key.windows(4).any(|window| window == b"acme") == in_tenant);
    rows.map(|(key, value)| (inspect::kind_name(key), [&key[..], &value[..]].concat())).collect()
}

fn remaining_kinds(world: &World) -> Vec<&'static str> {
    rows(world, true).into_iter().map(|(kind, _)| kind).collect()
}

proptest! {
    #![proptest_config(config())]

    #[test]
    fn tenant_deletion_removes_exactly_the_tenants_rows(
        steps in (steps(40), record_steps(25), lock_steps(25)),
        rows_max in 1_u32..120,
        is_interrupted in any::<bool>(),
    ) {
        let mut world = World::default();
        for step in steps.0.iter().chain(&steps.1).chain(&steps.2) {
            world.step(step);
        }

        apply(&mut world, DurationMs(0), Operation::RaiseLevel(Level::KNOWN));
        let other_rows = rows(&world, false);
        let now = world.machine.meta().clock;

        // Run the steps of the tenant's deletion until it is complete. With `is_interrupted`, stop
        // after the first step.
        while apply(&mut world, DurationMs(0), deletion(rows_max)) && !is_interrupted {}
        if is_interrupted {
            // The tenant may now be partly deleted. Restoring a backup, expiring leases and setting
            // the clock back must all work in that state.
            assert_restored_state_works(&world, true);
            apply(&mut world, DAY, Operation::ExpireLeases(Sweep { rows_max }));
            apply(&mut world, DurationMs(0), Operation::SetClockBack(SetClockBack { to: now }));
        } else {
            let kinds = remaining_kinds(&world);
            prop_assert_eq!(kinds, ["deleted_tenant", "expiry", "expiry", "feed"]);
            prop_assert_eq!(rows(&world, false), other_rows);
        }

        // Move the clock 40 days ahead. Sweeps remove nothing for a while after such a clock jump,
        // so let another 15 minutes pass in small steps.
        for delay in [DurationMs(40 * DAY.0)].into_iter().chain([DurationMs(30_000); 30]) {
            apply(&mut world, delay, Operation::DigestAt);
        }
        while apply(&mut world, DurationMs(0), Operation::Sweep(Sweep { rows_max })) {}
        prop_assert_eq!(remaining_kinds(&world), ["deleted_tenant", "expiry"]);
    }
}
