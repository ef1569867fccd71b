//! Runs each background job on its node's runtime after a random delay. A crash loses pending jobs.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::rc::Rc;
use std::time::Duration;

use jeton_storage::background::{self, BackgroundTask};
use rand::Rng;
use tokio::runtime::{Handle, Id};

use crate::world::{chance, choose};

/// The fsync delay that simulates a stalled disk. With this value, every fsync takes exactly this
/// long. Any other value is only the upper bound of a random delay.
pub const STALLED_FSYNC_MS: u64 = 1_000;

thread_local! {
    /// The maximum fsync delay in milliseconds, keyed by each node's runtime.
    static FSYNC_DELAYS_MS: RefCell<HashMap<Id, Rc<Cell<u64>>>> = RefCell::default();
}

/// Routes this thread's background jobs through the simulated scheduler.
pub fn install() {
    background::simulate(schedule);
}

/// Registers the fsync delay of the current node.
pub fn register_fsync_delay(fsync_delay_ms: Rc<Cell<u64>>) {
    FSYNC_DELAYS_MS.with_borrow_mut(|delays| delays.insert(Handle::current().id(), fsync_delay_ms));
}

fn schedule(name: &str, work: BackgroundTask) {
    // If there is no runtime, the node has just crashed, so drop the job.
    let Ok(runtime) = Handle::try_current() else { return };

    let fsync_delay_ms = FSYNC_DELAYS_MS
        .with_borrow(|delays| delays.get(&runtime.id()).map_or(0, |delay| delay.get()));
    let delay_max_ms = match name {
        "jeton-log" => fsync_delay_ms.max(3),
        // The job that prepares a spare log segment retries in a loop while the disk is full. Allow
        // a longer delay for it, to slow down that loop.
        "jeton-log-spare" => fsync_delay_ms.max(50),
        _ => 2,
    };

    // A stalled disk doesn't use this random value. Draw it anyway, because skipping it would
    // change all later random values, and recorded seeds would no longer reproduce their runs.
    let is_immediate = chance(60);
    let delay_ms = if delay_max_ms == STALLED_FSYNC_MS {
        STALLED_FSYNC_MS
    } else if is_immediate {
        0
    } else {
        choose(|rng| rng.random_range(0..=delay_max_ms))
    };

    runtime.spawn(async move {
        tokio::time::sleep(Duration::from_millis(delay_ms)).await;
        work();
    });
}
