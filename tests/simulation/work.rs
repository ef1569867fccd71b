//! Background work of the nodes: each piece runs a random moment after it was started, on the
//! runtime of its node. A crash loses what has not run.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::rc::Rc;
use std::time::Duration;

use jeton_storage::background::{self, Work};
use rand::Rng;
use tokio::runtime::{Handle, Id};

use crate::world::{chance, choose};

/// A disk that is as slow as this takes all that time for every sync.
pub const STALLED_MS: u64 = 1_000;

thread_local! {
    /// The longest time of a sync in milliseconds, by the runtime of a node.
    static SLOW_MS: RefCell<HashMap<Id, Rc<Cell<u64>>>> = RefCell::default();
}

/// Work of this thread runs in turns from now on.
pub fn begin() {
    background::simulate(later);
}

/// The node that runs here has a disk as slow as this.
pub fn with_disk(slow_ms: Rc<Cell<u64>>) {
    SLOW_MS.with_borrow_mut(|all| all.insert(Handle::current().id(), slow_ms));
}

fn later(name: &str, work: Work) {
    // Without a runtime the node has just crashed.
    let Ok(runtime) = Handle::try_current() else { return };
    let slow_ms = SLOW_MS.with_borrow(|all| all.get(&runtime.id()).map_or(0, |slow| slow.get()));
    let at_most_ms = match name {
        "jeton-log" => slow_ms.max(3),
        // A full disk is looked at again after a while.
        "jeton-log-spare" => slow_ms.max(50),
        _ => 2,
    };
    let pause_ms = match chance(60) {
        _ if at_most_ms == STALLED_MS => STALLED_MS,
        true => 0,
        false => choose(|rng| rng.random_range(0..=at_most_ms)),
    };
    runtime.spawn(async move {
        tokio::time::sleep(Duration::from_millis(pause_ms)).await;
        work();
    });
}
