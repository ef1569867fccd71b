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

use crate::invariant::Invariant;
use crate::linear::family::{Family, RotateOutcome};
use crate::linear::lock::{AcquireOutcome, Lock};
use crate::linear::record::{PutCondition, Record, RecordRefusal};
use crate::linear::session::{Session, SessionState};
use crate::linear::subject::Subject;
use crate::linear::watch::Watch;
use crate::linear::{Linearizability, Operation, Recording, check};

/// The number of object kinds: family, lock, record, session, subject and watch.
pub const OBJECT_KINDS: usize = 6;
/// The value of `kind` for which [`exercise_object`] tests a session. Session reads are not
/// linearizable with local checks, where each node answers from its own state.
pub const SESSION_KIND: usize = 3;
/// Timeout for one call, long enough to span elections.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);
/// Number of concurrent callers per object.
const CALLERS: usize = 6;
/// Number of calls that each caller makes.
const CALLS_PER_CALLER: usize = 12;
/// A duration that is longer than the test, so that nothing expires while it runs.
const LONG_LIFETIME: Duration = Duration::from_secs(3_600);

/// The settings of a workload on one object: the connections to the nodes, and the delay between
/// calls.
#[derive(Clone, Copy)]
pub struct Setup<'w> {
    /// One handle to the tenant per node.
    pub tenants: &'w [Tenant],
    /// The maximum delay between two calls of one caller. Longer delays stretch the workload, so
    /// that it overlaps more injected faults.
    pub max_delay: Duration,
}

/// Runs concurrent calls on a new object of the given kind. Returns the number of calls.
///
/// # Errors
/// Fails if the history is not linearizable, or contains a response that a healthy cluster never
/// sends.
pub async fn exercise_object(kind: usize, setup: Setup<'_>, object: u64) -> Result<usize> {
    match kind % OBJECT_KINDS {
        0 => exercise_family(setup, object).await,
        1 => exercise_lock(setup, object).await,
        2 => exercise_record(setup, object).await,
        SESSION_KIND => exercise_session(setup, object).await,
        4 => exercise_subject(setup, object).await,
        _ => exercise_watch(setup, object).await,
    }
}

/// One of the concurrent callers that operate on the object under test.
struct Caller<'p, O> {
    setup: Setup<'p>,
    /// The recorded history of the object.
    recording: &'p Recording<O>,
    /// The invariant that a wrong response breaks.
    invariant: Invariant,
    number: usize,
    rng: StdRng,
}

impl<'p, O: Operation> Caller<'p, O> {
    fn tenant_at_random_node(&mut self) -> &'p Tenant {
        let tenants = self.setup.tenants;
        &tenants[self.rng.random_range(0..tenants.len())]
    }

    async fn sleep_randomly(&mut self) {
        let max_delay = self.setup.max_delay;
        if !max_delay.is_zero() {
            sleep(self.rng.random_range(Duration::ZERO..max_delay)).await;
        }
    }

    /// Picks a timeout. A few are very short, to produce calls with an unknown outcome.
    fn pick_timeout(&mut self) -> Duration {
        if self.rng.random_bool(0.04) {
            Duration::from_millis(self.rng.random_range(1..8))
        } else {
            CALL_TIMEOUT
        }
    }

    /// Awaits `call` and records it in the history. `to_operation` converts the response to an
    /// operation of the model, or returns `None` if the response is unexpected. If the outcome is
    /// unknown, `request` is recorded instead; its response fields are only placeholders.
    async fn call<T>(
        &self,
        request: &O,
        call: impl Future<Output = Result<T, Error>>,
        to_operation: impl FnOnce(Result<T, Refusal>) -> Option<O>,
    ) -> Result<()> {
        let recording = self.recording;
        let invoked_at = recording.invoke();
        let response = match call.await {
            Ok(response) => Ok(response),
            Err(Error::Refused(refusal)) => Err(refusal),
            Err(error) => {
                // Record the failed call only if it may have taken effect. A call that certainly
                // had no effect is left out of the history.
                if error.outcome_unknown() {
                    recording.record_unknown(self.number, invoked_at, request);
                }
                return Ok(());
            }
        };

        let refusal = response.as_ref().err().cloned();
        match to_operation(response) {
            Some(operation) => recording.record_completed(self.number, invoked_at, operation),
            None => {
                let evidence = format!("unexpected response to {request}: {refusal:?}");
                bail!(self.invariant.violation(evidence))
            }
        }
        Ok(())
    }
}

/// Runs `step` repeatedly in concurrent callers, and checks the history. Returns the number of
/// calls.
async fn run_callers<O: Operation>(
    setup: Setup<'_>,
    object_number: u64,
    invariant: Invariant,
    step: impl AsyncFn(&mut Caller<'_, O>) -> Result<()>,
) -> Result<usize> {
    let recording = &Recording::default();
    let step = &step;
    let callers = (0..CALLERS).map(|number| -> Pin<Box<dyn Future<Output = Result<()>> + '_>> {
        // Box the futures, so that `join_all` is monomorphized only once.
        Box::pin(async move {
            let rng = StdRng::seed_from_u64(object_number * 100 + number as u64);
            let mut caller = Caller { setup, recording, invariant, number, rng };
            for _ in 0..CALLS_PER_CALLER {
                caller.sleep_randomly().await;
                step(&mut caller).await?;
            }
            Ok(())
        })
    });

    for caller in join_all(callers).await {
        caller?;
    }
    check_history(recording, object_number, invariant)
}

/// Fails unless the recorded calls are linearizable. Returns their number.
fn check_history<O: Operation>(
    recording: &Recording<O>,
    object: u64,
    invariant: Invariant,
) -> Result<usize> {
    let history = recording.history();
    match check(&history) {
        Linearizability::Linearizable => Ok(history.0.len()),
        Linearizability::Contradiction(shortest) => {
            bail!(invariant.violation(format!("object {object}: {shortest}")))
        }
        Linearizability::Undecided => {
            bail!("object {object}: undecided, {} calls", history.0.len())
        }
    }
}

fn token_digest(token: &RefreshToken) -> SecretDigest {
    let text = token.expose();
    let native_token =
        NativeToken::parse(text.expose()).expect("the test only creates native tokens");
    native_token.presented().0.digest
}

async fn exercise_family(setup: Setup<'_>, object: u64) -> Result<usize> {
    let new = NewFamily::new("alice", "web").grace(LONG_LIFETIME);
    let created_family = setup.tenants[0].create_family(new, CALL_TIMEOUT).await?;
    let first_generation = created_family.generation.0;
    let tokens = Mutex::new(vec![created_family.token]);

    run_callers(setup, object, Invariant::Families, async |caller: &mut Caller<'_, Family>| {
        // Usually pick the newest token, and sometimes one of its two predecessors.
        let (index, token) = {
            let tokens = tokens.lock();
            let generations_back = [0, 0, 0, 1, 2][caller.rng.random_range(0..5)];
            let index = tokens.len().saturating_sub(1 + generations_back);
            (index as u64, tokens[index].clone())
        };
        let timeout = caller.pick_timeout();

        // The width of each range is that operation's share of the calls, in percent.
        match caller.rng.random_range(0..100) {
            0..60 => {
                let request = Family::Rotate { presented: index, answer: None };
                let call = caller.tenant_at_random_node().rotate(
                    &token,
                    RotateContext::new("web"),
                    timeout,
                );
                let to_operation = |rotation: Result<Rotation, Refusal>| {
                    let remember_token = |issued: jeton_client::Issued| {
                        let mut tokens = tokens.lock();
                        let digest = token_digest(&issued.token);
                        // `tokens` holds one token per generation. Add the successor only if no
                        // other caller has added it yet.
                        if issued.generation.0 - first_generation == tokens.len() as u64 {
                            tokens.push(issued.token);
                        }
                        digest
                    };

                    let answer = match rotation.ok()? {
                        Rotation::Rotated(issued) => RotateOutcome::Rotated(remember_token(issued)),
                        Rotation::Replayed(issued) => {
                            RotateOutcome::Replayed(remember_token(issued))
                        }
                        Rotation::Superseded { head, .. } => {
                            RotateOutcome::Superseded { newest: head.0 - first_generation }
                        }
                        Rotation::Refused(Refusal::Revoked(_)) => RotateOutcome::Revoked,
                        Rotation::Refused(_) => return None,
                    };
                    Some(Family::Rotate { presented: index, answer: Some(answer) })
                };
                caller.call(&request, call, to_operation).await
            }
            60..98 => {
                let request = Family::Validate { presented: index, valid: false };
                let call = caller.tenant_at_random_node().validate(&token, Check::new(), timeout);
                let to_operation = |response: Result<Validation, Refusal>| {
                    let valid = matches!(response.ok()?, Validation::Active(_));
                    Some(Family::Validate { presented: index, valid })
                };
                caller.call(&request, call, to_operation).await
            }
            _ => {
                let call =
                    caller.tenant_at_random_node().revoke_family(token.family(), None, timeout);
                caller
                    .call(&Family::Revoke, call, |response| response.ok().map(|_| Family::Revoke))
                    .await
            }
        }
    })
    .await
}

async fn exercise_lock(setup: Setup<'_>, object: u64) -> Result<usize> {
    let lock_name = format!("lock-{object}");
    let next_holder = AtomicU32::new(0);
    run_callers(setup, object, Invariant::Locks, async |caller: &mut Caller<'_, Lock>| {
        let tenant = caller.tenant_at_random_node();
        let timeout = caller.pick_timeout();
        let parse_holder = |holder: &jeton_client::HolderId| holder.as_str().parse::<u32>().ok();

        if caller.rng.random_bool(0.4) {
            let read = tenant.get_lock(lock_name.as_str(), Consistency::Linearizable, timeout);
            let to_operation =
                |response: Result<jeton_client::Read<jeton_client::LockView>, Refusal>| {
                    let held = match response.ok()?.value.held {
                        Some(held) => Some((parse_holder(&held.holder)?, held.fence.0)),
                        None => None,
                    };
                    Some(Lock::Look { held })
                };
            return caller.call(&Lock::Look { held: None }, read, to_operation).await;
        }

        // Acquire the lock under a unique holder name, hold the lock briefly, and release it.
        let holder = next_holder.fetch_add(1, Ordering::Relaxed);
        let new_lease = NewLease::new(lock_name.as_str())
            .holder(holder.to_string().as_str())
            .ttl(LONG_LIFETIME / 60);

        let recording = caller.recording;
        let invoked_at = caller.recording.invoke();
        let lease = match tenant.acquire(new_lease, timeout).await {
            Ok(Acquisition::Granted(lease)) => lease,
            Ok(Acquisition::Held { holder: current_holder, .. }) => {
                let answer = parse_holder(&current_holder).map(AcquireOutcome::HeldBy);
                ensure!(answer.is_some(), "held by {current_holder}");
                recording.record_completed(
                    caller.number,
                    invoked_at,
                    Lock::Acquire { holder, answer },
                );
                return Ok(());
            }
            Err(_) => {
                // The cluster may have granted the lock although the call failed. The lock is then
                // released at an unknown time. So record an `Acquire` and a `Release`, both with
                // unknown outcomes.
                recording.record_unknown(
                    caller.number,
                    invoked_at,
                    &Lock::Acquire { holder, answer: None },
                );
                recording.record_unknown(
                    caller.number,
                    invoked_at,
                    &Lock::Release { holder, held: None },
                );
                return Ok(());
            }
        };

        let answer = Some(AcquireOutcome::Granted(lease.fence().0));
        recording.record_completed(caller.number, invoked_at, Lock::Acquire { holder, answer });

        caller.sleep_randomly().await;
        let request = Lock::Release { holder, held: None };
        let to_operation =
            |held: Result<bool, Refusal>| Some(Lock::Release { holder, held: held.ok() });
        caller.call(&request, lease.release(CALL_TIMEOUT), to_operation).await
    })
    .await
}

/// Converts a refusal for the record model. Returns `None` for an unexpected refusal.
fn to_model_refusal(refusal: Refusal) -> Option<RecordRefusal> {
    Some(match refusal {
        Refusal::AlreadyExists => RecordRefusal::Exists,
        Refusal::NotFound => RecordRefusal::Missing,
        Refusal::VersionMismatch { version } => RecordRefusal::Changed(version),
        Refusal::Already { .. } => RecordRefusal::Consumed,
        _ => return None,
    })
}

/// Decodes a record's value. The empty value of a consumed record becomes 0, as in the model.
fn decode_value(value: &[u8]) -> u32 {
    value.try_into().map(u32::from_be_bytes).unwrap_or_default()
}

async fn exercise_record(setup: Setup<'_>, object: u64) -> Result<usize> {
    let key = digest(format!("record-{object}"));
    let next_value = AtomicU32::new(1);
    run_callers(setup, object, Invariant::Records, async |caller: &mut Caller<'_, Record>| {
        let tenant = caller.tenant_at_random_node();
        let timeout = caller.pick_timeout();

        // The width of each range is that operation's share of the calls, in percent.
        match caller.rng.random_range(0..100) {
            0..45 => {
                let value = next_value.fetch_add(1, Ordering::Relaxed);
                let version = caller.rng.random_range(1..12);
                let conditions =
                    [PutCondition::Always, PutCondition::Absent, PutCondition::Version(version)];
                let when = conditions[caller.rng.random_range(0..3)];
                let new = NewRecord::new("note", key).value(value.to_be_bytes().to_vec());
                let new = match when {
                    PutCondition::Always => new,
                    PutCondition::Absent => new.create_only(),
                    PutCondition::Version(version) => new.at_version(version),
                };

                let request = Record::Put { when, value, answer: None };
                let to_operation = |put: Result<jeton_client::Updated, Refusal>| {
                    let answer = match put {
                        Ok(updated) => Ok(updated.version),
                        Err(refusal) => Err(to_model_refusal(refusal)?),
                    };
                    Some(Record::Put { when, value, answer: Some(answer) })
                };
                caller.call(&request, tenant.put_record(new, timeout), to_operation).await
            }
            45..88 => {
                let get = tenant.get_record("note", key, Consistency::Linearizable, timeout);
                let to_operation =
                    |result: Result<jeton_client::Read<jeton_client::RecordView>, Refusal>| {
                        let found = match result {
                            Ok(read) => Some((read.value.version, decode_value(&read.value.value))),
                            Err(Refusal::NotFound) => None,
                            Err(_) => return None,
                        };
                        Some(Record::Get { found })
                    };
                caller.call(&Record::Get { found: None }, get, to_operation).await
            }
            88..96 => {
                let delete = tenant.delete_record("note", key, None, timeout);
                let to_operation = |response: Result<bool, Refusal>| {
                    Some(Record::Delete { existed: response.ok() })
                };
                caller.call(&Record::Delete { existed: None }, delete, to_operation).await
            }
            _ => {
                let consume = tenant.consume(Consumption::new("note", key), timeout);
                let to_operation = |response: Result<Consumed, Refusal>| {
                    let result = match response.ok()? {
                        Consumed::First { record, .. } => Ok(decode_value(&record.value)),
                        Consumed::Refused(refusal) => Err(to_model_refusal(refusal)?),
                    };
                    Some(Record::Consume { answer: Some(result) })
                };
                caller.call(&Record::Consume { answer: None }, consume, to_operation).await
            }
        }
    })
    .await
}

async fn exercise_session(setup: Setup<'_>, object: u64) -> Result<usize> {
    let session_id = format!("session-{object}");
    run_callers(setup, object, Invariant::Sessions, async |caller: &mut Caller<'_, Session>| {
        let tenant = caller.tenant_at_random_node();
        let timeout = caller.pick_timeout();

        // The width of each range is that operation's share of the calls, in percent.
        match caller.rng.random_range(0..100) {
            0..20 => {
                let new = NewSession::new(session_id.as_str(), "alice");
                let to_operation =
                    |creation: Result<jeton_client::SessionMade, Refusal>| match creation {
                        // A `Revoked` refusal counts as a successful creation: the call's first
                        // attempt created the session, and another caller ended the session before
                        // the retry.
                        Ok(_) | Err(Refusal::Revoked(_)) => {
                            Some(Session::Create { made: Some(true) })
                        }
                        Err(Refusal::AlreadyExists) => Some(Session::Create { made: Some(false) }),
                        Err(_) => None,
                    };
                let request = Session::Create { made: None };
                caller.call(&request, tenant.create_session(new, timeout), to_operation).await
            }
            20..30 => {
                let to_operation = |ended: Result<jeton_client::SessionEnded, Refusal>| {
                    let before = match ended.ok()?.outcome {
                        Revocation::Revoked => SessionState::Active,
                        Revocation::Already => SessionState::Ended,
                        Revocation::Unknown => SessionState::Unknown,
                    };
                    Some(Session::End { before: Some(before) })
                };
                let end = tenant.end_session(session_id.as_str(), None, timeout);
                caller.call(&Session::End { before: None }, end, to_operation).await
            }
            _ => {
                let get =
                    tenant.get_session(session_id.as_str(), Consistency::Linearizable, timeout);
                let to_operation =
                    |result: Result<jeton_client::Read<jeton_client::SessionView>, Refusal>| {
                        let found = match result {
                            // `dead` holds the reason why a session is no longer active.
                            Ok(read) if read.value.dead.is_none() => SessionState::Active,
                            Ok(_) => SessionState::Ended,
                            Err(Refusal::NotFound) => SessionState::Unknown,
                            Err(_) => return None,
                        };
                        Some(Session::Look { found })
                    };
                caller
                    .call(&Session::Look { found: SessionState::Unknown }, get, to_operation)
                    .await
            }
        }
    })
    .await
}

async fn exercise_subject(setup: Setup<'_>, object: u64) -> Result<usize> {
    let subject_id = format!("user-{object}");
    let next_login = AtomicU32::new(0);
    let created_logins = Mutex::new(Vec::new());
    run_callers(setup, object, Invariant::Logouts, async |caller: &mut Caller<'_, Subject>| {
        let tenant = caller.tenant_at_random_node();
        let timeout = caller.pick_timeout();
        let known_login = {
            let created_logins = created_logins.lock();
            let index = caller.rng.random_range(0..created_logins.len().max(1));
            created_logins.get(index).copied()
        };

        // Log in (20 %, or if there is no login yet), log out everywhere (8 %), or read a login.
        match (known_login, caller.rng.random_range(0..100)) {
            (None, _) | (_, 0..20) => {
                let login = next_login.fetch_add(1, Ordering::Relaxed);
                let new = NewFamily::new(subject_id.as_str(), "web");
                let to_operation = |issued: Result<jeton_client::Issued, Refusal>| {
                    match issued {
                        Ok(issued) => created_logins.lock().push((login, issued.family)),
                        // A `Revoked` refusal counts as a successful login: the call's first
                        // attempt created the family, and a logout revoked the family before the
                        // retry.
                        Err(Refusal::Revoked(_)) => {}
                        Err(_) => return None,
                    }
                    Some(Subject::LogIn { login })
                };
                let creation = tenant.create_family(new, timeout);
                caller.call(&Subject::LogIn { login }, creation, to_operation).await
            }
            (_, 20..28) => {
                let logout = tenant.revoke_where(Cut::of_subject(subject_id.as_str()), timeout);
                let to_operation =
                    |response: Result<_, Refusal>| response.ok().map(|_| Subject::LogOutEverywhere);
                caller.call(&Subject::LogOutEverywhere, logout, to_operation).await
            }
            (Some((login, family)), _) => {
                let get = tenant.get_family(family, Consistency::Linearizable, timeout);
                let to_operation =
                    |result: Result<jeton_client::Read<jeton_client::FamilyView>, Refusal>| {
                        Some(Subject::Look { login, active: result.ok()?.value.dead.is_none() })
                    };
                caller.call(&Subject::Look { login, active: false }, get, to_operation).await
            }
        }
    })
    .await
}

/// Runs two callers that revoke a series of users, and one watcher per node. Checks that all
/// watchers receive the revocations in one valid order, and returns the number of calls.
async fn exercise_watch(setup: Setup<'_>, object: u64) -> Result<usize> {
    let recording = Recording::<Watch>::default();
    let next_subject = AtomicU32::new(0);
    let Setup { tenants, max_delay } = setup;
    let prefix = format!("watched-{object}-");
    let finished_at = Mutex::new(None);

    let watch = |tenant: &Tenant| {
        tenant.watch(Begin::Now, Duration::from_millis(50), Duration::from_secs(2))
    };
    let mut watchers: Vec<_> = tenants.iter().map(watch).collect();

    // Wait until all watchers are up to date, so that none misses the first revocation.
    for watcher in &mut watchers {
        while !matches!(watcher.next().await, Notice::Fresh { .. }) {}
    }

    let receivers = watchers.into_iter().enumerate().map(async |(caller, mut watcher)| {
        // The number of revocations that this watcher has received so far.
        let mut received_count = 0;
        let mut invoked_at = recording.invoke();
        loop {
            let subjects = match watcher.next().await {
                Notice::Changed(entry) => entry.changes.into_iter().filter_map(|change| {
                    let Change::Cutoff { subject: Some(subject), .. } = change else { return None };
                    subject.as_str().strip_prefix(&prefix)?.parse::<u32>().ok()
                }),
                // This notice confirms that the watcher was up to date after the last revocation
                // call had finished. The watcher must therefore have received every revocation.
                Notice::Fresh { sent, .. }
                    if finished_at.lock().is_some_and(|finished_at| finished_at < sent) =>
                {
                    recording.record_completed(
                        caller,
                        invoked_at,
                        Watch::Receive { place: received_count, subject: None },
                    );
                    return Ok(());
                }
                Notice::Fresh { .. } => continue,
                Notice::Snapshot { .. } => bail!("object {object}: a watcher could not resume"),
            };

            for subject in subjects.map(Some) {
                recording.record_completed(
                    caller,
                    invoked_at,
                    Watch::Receive { place: received_count, subject },
                );
                received_count += 1;
                invoked_at = recording.invoke();
            }
        }
    });

    let revokers = (0..2).map(async |caller: usize| {
        for call_index in 0..CALLS_PER_CALLER {
            sleep(max_delay / 2).await;
            let subject = next_subject.fetch_add(1, Ordering::Relaxed);
            let tenant = &tenants[(caller + call_index) % tenants.len()];
            let invoked_at = recording.invoke();
            let revocation = Cut::of_subject(format!("{prefix}{subject}").as_str());
            // Number the revoking callers from 10, so that their numbers in the history differ from
            // those of the watchers.
            let caller = caller + 10;
            let request = Watch::Revoke { subject };

            match tenant.revoke_where(revocation, CALL_TIMEOUT).await {
                Ok(_) | Err(Error::Refused(_)) => {
                    recording.record_completed(caller, invoked_at, request)
                }
                Err(error) if error.outcome_unknown() => {
                    recording.record_unknown(caller, invoked_at, &request)
                }
                Err(_) => {}
            }
        }
    });
    let run_revokers = async {
        join_all(revokers).await;
        *finished_at.lock() = Some(Instant::now());
    };

    let (received, ()) = join(join_all(receivers), run_revokers).await;
    received.into_iter().collect::<Result<Vec<()>>>()?;
    check_history(&recording, object, Invariant::Watches)
}
