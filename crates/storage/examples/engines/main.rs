//! Runs the state machine on Jeton's own storage, on fjall or on redb, without consensus.
//!
//! ```text
//!   engines jeton|fjall|redb NEW_DIRECTORY FAMILIES ROTATIONS
//! ```
//!
//! It creates the families, and then rotates them in random order, in entries of 64 commands. No
//! engine syncs each entry, since a node's log does that. CPU time includes all threads, and
//! memory is that of the whole process, as Linux reports it.

#![allow(clippy::disallowed_types, reason = "a benchmark reads the real clock")]

mod others;
mod own;
mod work;

use std::path::Path;
use std::time::{Duration, Instant};

use jeton_core::command::Operation;
use work::Work;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// What each engine may use for its cache.
const MEMORY_BYTES: usize = 4 << 30;
const ENTRY_COMMANDS: u64 = 64;
const USAGE: &str = "usage: engines jeton|fjall|redb NEW_DIRECTORY FAMILIES ROTATIONS";

type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// A store of rows.
trait Engine {
    /// Applies one entry, whose writes become visible together.
    fn apply(&mut self, work: &mut Work, operations: Vec<Operation>) -> Result<()>;
}

fn main() -> Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [engine, dir, families, rotations] = &arguments[..] else { return Err(USAGE.into()) };
    let (dir, families, rotations) = (Path::new(dir), families.parse()?, rotations.parse()?);
    if families == 0 || rotations == 0 {
        return Err("FAMILIES and ROTATIONS must be at least 1".into());
    }
    std::fs::create_dir(dir)?;
    let mut engine: Box<dyn Engine> = match engine.as_str() {
        "jeton" => Box::new(own::Own::open(dir)?),
        "fjall" => Box::new(others::Fjall::open(dir)?),
        "redb" => Box::new(others::Redb::open(dir)?),
        _ => return Err(USAGE.into()),
    };
    let mut work = Work::default();
    engine.apply(&mut work, vec![work::tenant()])?;
    let mut apply = |operations| engine.apply(&mut work, operations);
    measure("create", families, work::creation, &mut apply)?;
    measure("rotate", rotations, |nth| work::rotation(nth % families, nth / families), &mut apply)
}

fn measure(
    name: &str,
    count: u64,
    operation: impl Fn(u64) -> Result<Operation>,
    apply: &mut impl FnMut(Vec<Operation>) -> Result<()>,
) -> Result<()> {
    let (cpu_before, mut waits) = (cpu_time()?, Vec::new());
    for first in (0..count).step_by(ENTRY_COMMANDS as usize) {
        let operations = (first..count.min(first + ENTRY_COMMANDS)).map(&operation);
        let (operations, began) = (operations.collect::<Result<_>>()?, Instant::now());
        apply(operations)?;
        waits.push(began.elapsed());
    }
    waits.sort_unstable();
    let each = |time: Duration| time.div_f64(count as f64);
    println!(
        "{name}: {:.1?} each, {:.1?} of CPU time; entries: p99 {:.1?}, longest {:.1?}; {} MiB",
        each(waits.iter().sum()),
        each(cpu_time()? - cpu_before),
        waits[waits.len() * 99 / 100],
        waits[waits.len() - 1],
        status_field(24)? / 256,
    );
    Ok(())
}

fn cpu_time() -> Result<Duration> {
    Ok(Duration::from_millis(10 * (status_field(14)? + status_field(15)?)))
}

/// A field of this process, by its number in `proc_pid_stat(5)`.
fn status_field(number: usize) -> Result<u64> {
    let fields = std::fs::read_to_string("/proc/self/stat")?;
    Ok(fields.split(' ').nth(number - 1).ok_or("/proc/self/stat is too short")?.parse()?)
}
