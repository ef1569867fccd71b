//! Keeps the numbers of active logins of this node up to date, beside everything else.
//!
//! A background thread judges the rows that were written since its last look
//! ([`jeton_core::read::login_counter`]), then counts. Applying only copies the keys of those rows.
//! After a start, or if another node has sent the state, it first judges all rows.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use jeton_core::budget::{Budget, Work};
use jeton_core::ids::{Position, TenantId, UnixMs};
use jeton_core::read::login_counter::LoginCounter;
use jeton_core::reply::ActiveLogins;
use jeton_core::tables::{Metered, TablesError};
use jeton_raft::{Consistency, Node};
use jeton_storage::background;
use parking_lot::RwLock;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

/// Time between two counts, at least.
const EVERY: Duration = Duration::from_secs(1);
/// Rows that are judged at once. Applying waits meanwhile.
const PAGE_ROWS: usize = 16;
/// More bytes of keys than this are noted while nothing waits.
const KEYS_BYTES: usize = 16 << 10;
/// How much longer than each piece of work the pause after it is.
const PAUSES: u32 = 4;
/// The same, at most.
const REST_MAX: Duration = Duration::from_secs(3);
/// How much longer than a count the time until the next one is, between these two.
const RESTS: u32 = 50;
/// If the counts are older than this, pauses are as long as the work.
const LATE: Duration = Duration::from_secs(3);
/// With more written rows to judge, the thread gives way to nobody: their keys take memory.
const BACKLOG_MAX: usize = 50_000;

/// The active logins of each tenant.
pub(crate) type Counts = BTreeMap<TenantId, ActiveLogins>;

/// The newest counts of this node; `None` until all rows were judged once.
#[derive(Default)]
pub struct LoginCounts(RwLock<Option<Arc<Counts>>>);

impl LoginCounts {
    pub fn newest(&self) -> Option<Arc<Counts>> {
        self.0.read().clone()
    }

    /// The counts of one tenant.
    pub fn of(&self, tenant: &TenantId) -> Option<ActiveLogins> {
        self.newest()?.get(tenant).cloned()
    }

    /// Counts until it is dropped.
    pub async fn run(node: Node, newest: Arc<Self>) {
        let mut counter = None;
        let mut counted = None::<Instant>;
        let mut rest = EVERY;
        loop {
            sleep(rest).await;
            // This needs no other node.
            let until = Instant::now() + EVERY;
            let point = node.read_point(Consistency::AtLeast(Position(0)), until).await;
            let Ok(point) = point else { continue };
            loop {
                let began = Instant::now();
                let (sender, receiver) = oneshot::channel();
                let of = node.clone();
                let hurries = counter.as_ref().map(LoginCounter::backlog) > Some(BACKLOG_MAX);
                let started = background::start("jeton-logins", move || {
                    if !hurries {
                        background::let_others_first();
                    }
                    let counts = count_step(&mut counter, &of, point.now);
                    // Nobody waits any more when the server stops.
                    let _ = sender.send((counter, counts));
                });
                let done = match started {
                    Ok(()) => receiver.await.ok(),
                    Err(_) => None,
                };
                // Without a counter, the next look begins with all rows.
                let (kept, counts) = done.unwrap_or((None, Ok(None)));
                counter = kept;
                match counts {
                    Ok(Some(counts)) => {
                        *newest.0.write() = Some(Arc::new(counts));
                        counted = Some(Instant::now());
                        rest = (began.elapsed() * RESTS).clamp(EVERY, REST_MAX);
                        break;
                    }
                    Ok(None) => {}
                    Err(error) => {
                        tracing::debug!(%error, "active logins can't be counted");
                        counter = None;
                        break;
                    }
                }
                let late = counted.is_none_or(|at| at.elapsed() > LATE);
                if !hurries {
                    sleep(began.elapsed() * if late { 1 } else { PAUSES }).await;
                }
            }
        }
    }
}

/// Judges rows for a step's work. Returns the counts if nothing is due any more.
fn count_step(
    counter: &mut Option<LoginCounter>,
    node: &Node,
    now: UnixMs,
) -> Result<Option<Counts>, TablesError> {
    let budget = Budget::new(Work::STEP);
    while !budget.is_spent() {
        budget.spend(Work::ORDINARY);
        let (exact_at, many) = node.view(|rows, meta| {
            let keys = rows.touched(LoginCounter::follows);
            if !keys.complete {
                *counter = None;
            }
            let known = match counter {
                Some(known) => known,
                None => {
                    let mut begun = LoginCounter::default();
                    begun.restart(rows)?;
                    counter.insert(begun)
                }
            };
            if keys.bytes() > KEYS_BYTES {
                return Ok((None, Some(keys)));
            }
            keys.iter().for_each(|(key, note)| known.touched(key, note));
            let is_exact = known.catch_up(&Metered::new(rows, &budget), now, PAGE_ROWS)?;
            Ok((is_exact.then_some(meta.position), None))
        })?;
        let Some(known) = counter else { continue };
        if let Some(position) = exact_at {
            return Ok(Some(known.count(now, position)));
        }
        many.iter().flat_map(|keys| keys.iter()).for_each(|(key, note)| known.touched(key, note));
    }
    Ok(None)
}
