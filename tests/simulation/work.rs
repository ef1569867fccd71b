//! Runs each background job on its node's runtime after a random delay. A crash loses pending jobs.

use std::cell::RefCell;
use std::collections::HashMap;
use std::rc::Rc;
use std::time::Duration;

use jeton_storage::background::{self, BackgroundTask};
use rand::Rng;
use tokio::runtime::{Handle, Id};

use crate::node::Machine;
use crate::world::{chance, choose};

/// The fsync delay that simulates a stalled disk. With this value, every fsync takes exactly this
/// long. Any other value is only the upper bound of a random delay.
pub const STALLED_FSYNC_MS: u64 = 1_000;
/// The background jobs that don't wait for the disk.
const JOBS_IN_MEMORY: [&str; 2] = ["jeton-apply", "jeton-logins"];
/// The interval at which a job checks whether its disk still hangs.
const HUNG_DISK_POLL_INTERVAL: Duration = Duration::from_millis(500);

thread_local! {
    /// The machine of each node's runtime.
    static MACHINES: RefCell<HashMap<Id, Rc<Machine>>> = RefCell::default();
}

/// Routes this thread's background jobs through the simulated scheduler.
pub fn install() {
    background::simulate(schedule);
}

/// Registers the machine on which the current node runs.
pub fn register(machine: Rc<Machine>) {
    MACHINES.with_borrow_mut(|machines| machines.insert(Handle::current().id(), machine));
}

fn current_machine() -> Option<Rc<Machine>> {
    MACHINES.with_borrow(|machines| machines.get(&Handle::current().id()).cloned())
}

fn is_disk_hung() -> bool {
    current_machine().is_some_and(|machine| machine.is_disk_hung.get())
}

fn schedule(name: &str, work: BackgroundTask) {
    // If there is no runtime, the node has just crashed, so drop the job.
    let Ok(runtime) = Handle::try_current() else { return };

    let fsync_delay_ms = current_machine().map_or(0, |machine| machine.fsync_delay_ms());
    let delay_max_ms = match name {
        "jeton-log" => fsync_delay_ms.max(3),
        // The job that prepares a spare log segment retries in a loop while the disk is full. Allow
        // a longer delay for it, to slow down that loop.
        "jeton-log-spare" => fsync_delay_ms.max(50),
        _ => 2,
    };

    let delay_ms = if delay_max_ms == STALLED_FSYNC_MS {
        STALLED_FSYNC_MS
    } else if chance(60) {
        0
    } else {
        choose(|rng| rng.random_range(0..=delay_max_ms))
    };

    let mut delay = Duration::from_millis(delay_ms);
    if let Some(machine) = current_machine().filter(|_| name == "jeton-log") {
        delay += machine.extra_fsync_time.get();
    }

    let needs_disk = !JOBS_IN_MEMORY.contains(&name);
    runtime.spawn(async move {
        tokio::time::sleep(delay).await;
        while needs_disk && is_disk_hung() {
            tokio::time::sleep(HUNG_DISK_POLL_INTERVAL).await;
        }
        work();
    });
}
