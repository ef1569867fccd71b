//! Runs random concurrent operations on one object, and checks that their history is linearizable
//! despite any faults in the nodes.

use std::pin::Pin;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use futures::future::{join, join_all};
use jeton_client::{
    Acquisition, Begin, Change, Check, Consistency, Consumed, Consumption, Cut, Error, NewFamily,
    NewLease, NewRecord, NewSession, Notice, RefreshToken, Refusal, Revocation, RotateContext,
    Rotation, Tenant, Validation, digest,
};
use jeton_core::ids::SecretDigest;
use jeton_core::token::NativeToken;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tokio::time::{Instant, sleep};

use crate::linear::family::{Exchange, Family};
use crate::linear::lock::{Acquired, Lock};
use crate::linear::record::{Record, Refused, When};
use crate::linear::session::{Session, Sign};
use crate::linear::subject::Subject;
use crate::linear::watch::Watch;
use crate::linear::{Linearizability, Operation, Recording, check};

/// How many kinds of objects there are.
pub const KINDS: usize = 6;
/// The kind whose reads are not linearizable with local checks.
pub const SESSIONS: usize = 3;
/// Timeout for one call, long enough to span elections.
const PATIENCE: Duration = Duration::from_secs(30);
/// Number of concurrent callers per object.
const CALLERS: usize = 6;
/// Number of calls that each caller makes.
const CALLS: usize = 12;
/// Longer than the test, so that nothing ends by itself.
const LONG: Duration = Duration::from_secs(3_600);

/// The clients and pacing of a run.
#[derive(Clone, Copy)]
pub struct Setup<'w> {
    /// One handle to the tenant per node.
    pub tenants: &'w [Tenant],
    /// Maximum delay between a caller's calls. Delays make a run span more faults.
    pub rest: Duration,
}

/// Runs concurrent calls on a new object of the given kind. Returns the number of calls.
///
/// # Errors
/// Fails if the history is not linearizable, or contains a response that a healthy cluster never
/// sends.
pub async fn play_with(kind: usize, setup: Setup<'_>, object: u64) -> Result<usize> {
    match kind % KINDS {
        0 => family(setup, object).await,
        1 => lock(setup, object).await,
        2 => record(setup, object).await,
        SESSIONS => session(setup, object).await,
        4 => subject(setup, object).await,
        _ => watch(setup, object).await,
    }
}

/// One caller of an object.
struct Caller<'p, O> {
    setup: Setup<'p>,
    /// The recorded history of the object.
    recording: &'p Recording<O>,
    number: usize,
    rng: StdRng,
}

impl<'p, O: Operation> Caller<'p, O> {
    fn tenant(&mut self) -> &'p Tenant {
        let tenants = self.setup.tenants;
        &tenants[self.rng.random_range(0..tenants.len())]
    }

    async fn rest(&mut self) {
        let longest = self.setup.rest;
        if !longest.is_zero() {
            sleep(self.rng.random_range(Duration::ZERO..longest)).await;
        }
    }

    /// Picks a timeout. A few are very short, to produce calls with an unknown outcome.
    fn deadline(&mut self) -> Duration {
        if self.rng.random_bool(0.04) {
            Duration::from_millis(self.rng.random_range(1..8))
        } else {
            PATIENCE
        }
    }

    /// Awaits and records a call. `request` is the operation without its response.
    async fn call<T>(
        &self,
        ask: &O,
        call: impl Future<Output = Result<T, Error>>,
        answered: impl FnOnce(Result<T, Refusal>) -> Option<O>,
    ) -> Result<()> {
        let recording = self.recording;
        let invoked = recording.invoke();
        let answer = match call.await {
            Ok(answer) => Ok(answer),
            Err(Error::Refused(refusal)) => Err(refusal),
            Err(error) => {
                // If its outcome is known, the call did not happen, or changes nothing.
                if error.outcome_unknown() {
                    recording.unknown(self.number, invoked, ask);
                }
                return Ok(());
            }
        };
        let refusal = answer.as_ref().err().cloned();
        match answered(answer) {
            Some(operation) => recording.answered(self.number, invoked, operation),
            None => bail!("unexpected response to {ask}: {refusal:?}"),
        }
        Ok(())
    }
}

/// Runs `step` repeatedly in concurrent callers, and checks the history. Returns the number of
/// calls.
async fn play<O: Operation>(
    setup: Setup<'_>,
    object: u64,
    scene: impl AsyncFn(&mut Caller<'_, O>) -> Result<()>,
) -> Result<usize> {
    let recording = &Recording::default();
    let scene = &scene;
    let callers = (0..CALLERS).map(|number| -> Pin<Box<dyn Future<Output = Result<()>> + '_>> {
        // Box the futures, so that `join_all` is monomorphized only once.
        Box::pin(async move {
            let rng = StdRng::seed_from_u64(object * 100 + number as u64);
            let mut caller = Caller { setup, recording, number, rng };
            for _ in 0..CALLS {
                caller.rest().await;
                scene(&mut caller).await?;
            }
            Ok(())
        })
    });
    for caller in join_all(callers).await {
        caller?;
    }
    check_history(recording, object)
}

/// Fails unless the recorded calls are linearizable. Returns their number.
fn check_history<O: Operation>(recording: &Recording<O>, object: u64) -> Result<usize> {
    let history = recording.history();
    match check(&history) {
        Linearizability::Linearizable => Ok(history.0.len()),
        Linearizability::Contradiction(shortest) => bail!("object {object}: {shortest}"),
        Linearizability::Undecided => {
            bail!("object {object}: undecided, {} calls", history.0.len())
        }
    }
}

fn digest_of(token: &RefreshToken) -> SecretDigest {
    let text = token.expose();
    let native = NativeToken::parse(text.expose()).expect("it is a native token");
    native.presented().0.digest
}

async fn family(setup: Setup<'_>, object: u64) -> Result<usize> {
    let new = NewFamily::new("alice", "web").grace(LONG);
    let first = setup.tenants[0].create_family(new, PATIENCE).await?;
    let begin = first.generation.0;
    let tokens = Mutex::new(vec![first.token]);
    play(setup, object, async |caller: &mut Caller<'_, Family>| {
        let (place, token) = {
            let tokens = tokens.lock();
            let back = [0, 0, 0, 1, 2][caller.rng.random_range(0..5)];
            let place = tokens.len().saturating_sub(1 + back);
            (place as u64, tokens[place].clone())
        };
        let deadline = caller.deadline();
        match caller.rng.random_range(0..100) {
            0..60 => {
                let asked = Family::Rotate { presented: place, answer: None };
                let call = caller.tenant().rotate(&token, RotateContext::new("web"), deadline);
                let seen = |rotation: Result<Rotation, Refusal>| {
                    let keep = |issued: jeton_client::Issued| {
                        let mut tokens = tokens.lock();
                        let digest = digest_of(&issued.token);
                        if issued.generation.0 - begin == tokens.len() as u64 {
                            tokens.push(issued.token);
                        }
                        digest
                    };
                    let answer = match rotation.ok()? {
                        Rotation::Rotated(issued) => Exchange::Rotated(keep(issued)),
                        Rotation::Replayed(issued) => Exchange::Replayed(keep(issued)),
                        Rotation::Superseded { head, .. } => {
                            Exchange::Superseded { newest: head.0 - begin }
                        }
                        Rotation::Refused(Refusal::Revoked(_)) => Exchange::Revoked,
                        Rotation::Refused(_) => return None,
                    };
                    Some(Family::Rotate { presented: place, answer: Some(answer) })
                };
                caller.call(&asked, call, seen).await
            }
            60..98 => {
                let asked = Family::Validate { presented: place, valid: false };
                let call = caller.tenant().validate(&token, Check::new(), deadline);
                let seen = |answer: Result<Validation, Refusal>| {
                    let valid = matches!(answer.ok()?, Validation::Active(_));
                    Some(Family::Validate { presented: place, valid })
                };
                caller.call(&asked, call, seen).await
            }
            _ => {
                let call = caller.tenant().revoke_family(token.family(), None, deadline);
                caller.call(&Family::Revoke, call, |it| it.ok().map(|_| Family::Revoke)).await
            }
        }
    })
    .await
}

async fn lock(setup: Setup<'_>, object: u64) -> Result<usize> {
    let name = format!("lock-{object}");
    let holders = AtomicU32::new(0);
    play(setup, object, async |caller: &mut Caller<'_, Lock>| {
        let tenant = caller.tenant();
        let deadline = caller.deadline();
        let number = |holder: &jeton_client::HolderId| holder.as_str().parse::<u32>().ok();
        if caller.rng.random_bool(0.4) {
            let look = tenant.get_lock(name.as_str(), Consistency::Linearizable, deadline);
            let seen = |seen: Result<jeton_client::Read<jeton_client::LockView>, Refusal>| {
                let held = match seen.ok()?.value.held {
                    Some(held) => Some((number(&held.holder)?, held.fence.0)),
                    None => None,
                };
                Some(Lock::Look { held })
            };
            return caller.call(&Lock::Look { held: None }, look, seen).await;
        }
        let holder = holders.fetch_add(1, Ordering::Relaxed);
        let new = NewLease::new(name.as_str()).holder(holder.to_string().as_str()).ttl(LONG / 60);
        let recording = caller.recording;
        let invoked = caller.recording.invoke();
        let lease = match tenant.acquire(new, deadline).await {
            Ok(Acquisition::Granted(lease)) => lease,
            Ok(Acquisition::Held { holder: by, .. }) => {
                let answer = number(&by).map(Acquired::HeldBy);
                ensure!(answer.is_some(), "held by {by}");
                recording.answered(caller.number, invoked, Lock::Acquire { holder, answer });
                return Ok(());
            }
            Err(_) => {
                // The lock may have been granted. If so, it is released at an unknown time.
                recording.unknown(caller.number, invoked, &Lock::Acquire { holder, answer: None });
                recording.unknown(caller.number, invoked, &Lock::Release { holder, held: None });
                return Ok(());
            }
        };
        let answer = Some(Acquired::Granted(lease.fence().0));
        recording.answered(caller.number, invoked, Lock::Acquire { holder, answer });
        caller.rest().await;
        let asked = Lock::Release { holder, held: None };
        let seen = |held: Result<bool, Refusal>| Some(Lock::Release { holder, held: held.ok() });
        caller.call(&asked, lease.release(PATIENCE), seen).await
    })
    .await
}

fn refused(refusal: Refusal) -> Option<Refused> {
    Some(match refusal {
        Refusal::AlreadyExists => Refused::Exists,
        Refusal::NotFound => Refused::Missing,
        Refusal::VersionMismatch { version } => Refused::Changed(version),
        Refusal::Already { .. } => Refused::Consumed,
        _ => return None,
    })
}

/// Converts a response to the record model's form. Returns `None` for an unexpected refusal.
fn either<T, U>(
    answer: Result<T, Refusal>,
    then: impl FnOnce(T) -> U,
) -> Option<Option<Result<U, Refused>>> {
    Some(Some(match answer {
        Ok(answer) => Ok(then(answer)),
        Err(refusal) => Err(refused(refusal)?),
    }))
}

fn number(value: &[u8]) -> u32 {
    value.try_into().map(u32::from_be_bytes).unwrap_or_default()
}

async fn record(setup: Setup<'_>, object: u64) -> Result<usize> {
    let key = digest(format!("record-{object}"));
    let values = AtomicU32::new(1);
    play(setup, object, async |caller: &mut Caller<'_, Record>| {
        let tenant = caller.tenant();
        let deadline = caller.deadline();
        match caller.rng.random_range(0..100) {
            0..45 => {
                let value = values.fetch_add(1, Ordering::Relaxed);
                let version = caller.rng.random_range(1..12);
                let when = [When::Always, When::Absent, When::Version(version)];
                let when = when[caller.rng.random_range(0..3)];
                let new = NewRecord::new("note", key).value(value.to_be_bytes().to_vec());
                let new = match when {
                    When::Always => new,
                    When::Absent => new.create_only(),
                    When::Version(version) => new.at_version(version),
                };
                let asked = Record::Put { when, value, answer: None };
                let seen = |put: Result<jeton_client::Updated, Refusal>| {
                    Some(Record::Put { when, value, answer: either(put, |it| it.version)? })
                };
                caller.call(&asked, tenant.put_record(new, deadline), seen).await
            }
            45..88 => {
                let get = tenant.get_record("note", key, Consistency::Linearizable, deadline);
                let seen = |got: Result<jeton_client::Read<jeton_client::RecordView>, Refusal>| {
                    let found = match got {
                        Ok(read) => Some((read.value.version, number(&read.value.value))),
                        Err(Refusal::NotFound) => None,
                        Err(_) => return None,
                    };
                    Some(Record::Get { found })
                };
                caller.call(&Record::Get { found: None }, get, seen).await
            }
            88..96 => {
                let delete = tenant.delete_record("note", key, None, deadline);
                let seen = |it: Result<bool, Refusal>| Some(Record::Delete { existed: it.ok() });
                caller.call(&Record::Delete { existed: None }, delete, seen).await
            }
            _ => {
                let consume = tenant.consume(Consumption::new("note", key), deadline);
                let seen = |it: Result<Consumed, Refusal>| {
                    let got = match it.ok()? {
                        Consumed::First { record, .. } => Ok(number(&record.value)),
                        Consumed::Refused(refusal) => Err(refusal),
                    };
                    Some(Record::Consume { answer: either(got, |it| it)? })
                };
                caller.call(&Record::Consume { answer: None }, consume, seen).await
            }
        }
    })
    .await
}

async fn session(setup: Setup<'_>, object: u64) -> Result<usize> {
    let name = format!("session-{object}");
    play(setup, object, async |caller: &mut Caller<'_, Session>| {
        let tenant = caller.tenant();
        let deadline = caller.deadline();
        match caller.rng.random_range(0..100) {
            0..20 => {
                let new = NewSession::new(name.as_str(), "alice");
                let seen = |made: Result<jeton_client::SessionMade, Refusal>| match made {
                    // A retry gets `Revoked` if another caller has ended the session in between.
                    Ok(_) | Err(Refusal::Revoked(_)) => Some(Session::Create { made: Some(true) }),
                    Err(Refusal::AlreadyExists) => Some(Session::Create { made: Some(false) }),
                    Err(_) => None,
                };
                let asked = Session::Create { made: None };
                caller.call(&asked, tenant.create_session(new, deadline), seen).await
            }
            20..30 => {
                let seen = |ended: Result<jeton_client::SessionEnded, Refusal>| {
                    let before = match ended.ok()?.outcome {
                        Revocation::Revoked => Sign::Active,
                        Revocation::Already => Sign::Ended,
                        Revocation::Unknown => Sign::Unknown,
                    };
                    Some(Session::End { before: Some(before) })
                };
                let end = tenant.end_session(name.as_str(), None, deadline);
                caller.call(&Session::End { before: None }, end, seen).await
            }
            _ => {
                let get = tenant.get_session(name.as_str(), Consistency::Linearizable, deadline);
                let seen = |got: Result<jeton_client::Read<jeton_client::SessionView>, Refusal>| {
                    let found = match got {
                        Ok(read) if read.value.dead.is_none() => Sign::Active,
                        Ok(_) => Sign::Ended,
                        Err(Refusal::NotFound) => Sign::Unknown,
                        Err(_) => return None,
                    };
                    Some(Session::Look { found })
                };
                caller.call(&Session::Look { found: Sign::Unknown }, get, seen).await
            }
        }
    })
    .await
}

async fn subject(setup: Setup<'_>, object: u64) -> Result<usize> {
    let name = format!("user-{object}");
    let logins = AtomicU32::new(0);
    let known = Mutex::new(Vec::new());
    play(setup, object, async |caller: &mut Caller<'_, Subject>| {
        let tenant = caller.tenant();
        let deadline = caller.deadline();
        let look = {
            let known = known.lock();
            let at = caller.rng.random_range(0..known.len().max(1));
            known.get(at).copied()
        };
        match (look, caller.rng.random_range(0..100)) {
            (None, _) | (_, 0..20) => {
                let login = logins.fetch_add(1, Ordering::Relaxed);
                let new = NewFamily::new(name.as_str(), "web");
                let seen = |issued: Result<jeton_client::Issued, Refusal>| {
                    match issued {
                        Ok(issued) => known.lock().push((login, issued.family)),
                        // A retry was answered after a logout.
                        Err(Refusal::Revoked(_)) => {}
                        Err(_) => return None,
                    }
                    Some(Subject::LogIn { login })
                };
                let made = tenant.create_family(new, deadline);
                caller.call(&Subject::LogIn { login }, made, seen).await
            }
            (_, 20..28) => {
                let cut = tenant.revoke_where(Cut::of_subject(name.as_str()), deadline);
                let seen = |it: Result<_, Refusal>| it.ok().map(|_| Subject::LogOutEverywhere);
                caller.call(&Subject::LogOutEverywhere, cut, seen).await
            }
            (Some((login, family)), _) => {
                let get = tenant.get_family(family, Consistency::Linearizable, deadline);
                let seen = |got: Result<jeton_client::Read<jeton_client::FamilyView>, Refusal>| {
                    Some(Subject::Look { login, active: got.ok()?.value.dead.is_none() })
                };
                caller.call(&Subject::Look { login, active: false }, get, seen).await
            }
        }
    })
    .await
}

/// Two callers revoke users one after the other; a watcher at each node receives them.
async fn watch(setup: Setup<'_>, object: u64) -> Result<usize> {
    let recording = Recording::<Watch>::default();
    let revoked = AtomicU32::new(0);
    let Setup { tenants, rest } = setup;
    let prefix = format!("watched-{object}-");
    let over = Mutex::new(None);
    let watch = |tenant: &Tenant| {
        tenant.watch(Begin::Now, Duration::from_millis(50), Duration::from_secs(2))
    };
    let mut watchers: Vec<_> = tenants.iter().map(watch).collect();
    for watcher in &mut watchers {
        while !matches!(watcher.next().await, Notice::Fresh { .. }) {}
    }
    let receive = watchers.into_iter().enumerate().map(async |(caller, mut watcher)| {
        let mut place = 0;
        let mut invoked = recording.invoke();
        loop {
            let subjects = match watcher.next().await {
                Notice::Changed(entry) => entry.changes.into_iter().filter_map(|change| {
                    let Change::Cutoff { subject: Some(subject), .. } = change else { return None };
                    subject.as_str().strip_prefix(&prefix)?.parse::<u32>().ok()
                }),
                Notice::Fresh { sent, .. } if over.lock().is_some_and(|over| over < sent) => {
                    recording.answered(caller, invoked, Watch::Receive { place, subject: None });
                    return Ok(());
                }
                Notice::Fresh { .. } => continue,
                Notice::Snapshot { .. } => bail!("object {object}: a watcher lost its place"),
            };
            for subject in subjects.map(Some) {
                recording.answered(caller, invoked, Watch::Receive { place, subject });
                (place, invoked) = (place + 1, recording.invoke());
            }
        }
    });
    let revoke = (0..2).map(async |caller: usize| {
        for nth in 0..CALLS {
            sleep(rest / 2).await;
            let subject = revoked.fetch_add(1, Ordering::Relaxed);
            let tenant = &tenants[(caller + nth) % tenants.len()];
            let invoked = recording.invoke();
            let cut = Cut::of_subject(format!("{prefix}{subject}").as_str());
            let caller = caller + 10;
            let asked = Watch::Revoke { subject };
            match tenant.revoke_where(cut, PATIENCE).await {
                Ok(_) | Err(Error::Refused(_)) => recording.answered(caller, invoked, asked),
                Err(error) if error.outcome_unknown() => recording.unknown(caller, invoked, &asked),
                Err(_) => {}
            }
        }
    });
    let revoke = async {
        join_all(revoke).await;
        *over.lock() = Some(Instant::now());
    };
    let (received, ()) = join(join_all(receive), revoke).await;
    received.into_iter().collect::<Result<Vec<()>>>()?;
    check_history(&recording, object)
}
