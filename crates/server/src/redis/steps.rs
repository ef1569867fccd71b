//! Runs commands on keys: as one linearizable read if all of them only read, or else as one entry.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use jeton_core::budget::Work;
use jeton_core::command::{Command, KeyCommand, Operation, RequestName, RunKeys, Spoken};
use jeton_core::error::Error;
use jeton_core::ids::{DurationMs, RequestId, TenantId, UnixMs};
use jeton_core::keyspace;
use jeton_core::reply::{Done, KeyAnswer, KeyError, Reply};
use jeton_raft::{Consistency, Node, ProposeError, ReplySink};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, sleep_until};

use super::session::{Output, PATIENCE, Session};
use super::{error_of, refused};
use crate::audit::{Deed, Outcome};
use crate::failures::{self, unreadable};
use crate::limits::CountedOperation;
use crate::reads::pacing::{MeteredRows, PacedReads};
use crate::state::reach;

/// Commands that run together.
const STEPS_MAX: usize = 1_000;
/// Bytes of their words. One more command of the largest size fits into an entry.
const BYTES_MAX: usize = 32 * 1024;
/// Pause before a command that was not proposed is tried again.
const PAUSE: Duration = Duration::from_millis(20);

/// Neighbouring requests of a pipeline.
#[derive(Default)]
pub(super) struct Group {
    /// One for each request, in order. `None`: the answer of the next step.
    answers: Vec<Option<KeyAnswer>>,
    steps: Vec<KeyCommand>,
    names: Vec<&'static str>,
    writes: bool,
    bytes: usize,
    /// The steps count as in flight until the group is dropped.
    counted: Vec<Arc<CountedOperation>>,
    /// When the refusals of limits may be sent.
    held_until: Option<Instant>,
}

impl Group {
    /// Adds a request whose answer is known.
    pub(super) fn answer(&mut self, answer: impl Into<KeyAnswer>) {
        self.answers.push(Some(answer.into()));
    }

    pub(super) fn is_full(&self) -> bool {
        self.steps.len() >= STEPS_MAX || self.bytes >= BYTES_MAX
    }
}

impl Session {
    /// Adds a command on keys, unless the client has reached one of its limits.
    pub(super) fn add(
        &self,
        group: &mut Group,
        spoken: &'static Spoken,
        parsed: Result<KeyCommand, KeyError>,
        words: &[Bytes],
    ) {
        let step = match parsed {
            Ok(step) => step,
            Err(error) => return group.answer(error),
        };
        let deletes = matches!(spoken.name, "del" | "unlink");
        match self.enter(deletes) {
            Ok(counted) => group.counted.extend(counted),
            Err((error, until)) => {
                group.held_until = group.held_until.max(Some(until));
                return group.answer(error);
            }
        }
        group.writes |= spoken.writes;
        group.bytes += words.iter().map(|word| word.len() + 8).sum::<usize>();
        group.answers.push(None);
        group.names.push(spoken.name);
        group.steps.push(step);
    }

    /// Counts an operation towards the limits of the caller and its tenant.
    pub(super) fn enter(
        &self,
        revokes: bool,
    ) -> Result<Option<Arc<CountedOperation>>, (KeyError, Instant)> {
        let (Some(dispatcher), Some(tenant)) = (self.door.dispatcher.get(), self.tenant()) else {
            return Ok(None);
        };
        let entered = dispatcher.enter(&self.caller, tenant.as_str(), revokes);
        entered.map_err(|held| (error_of(&held.failure), held.until))
    }

    /// The same for a command that runs alone.
    pub(super) async fn enter_alone(&self) -> Result<Option<Arc<CountedOperation>>, KeyError> {
        match self.enter(false) {
            Ok(counted) => Ok(counted),
            Err((error, until)) => {
                sleep_until(until).await;
                Err(error)
            }
        }
    }

    /// Runs a group, and writes all its answers.
    pub(super) async fn run_group(
        &mut self,
        group: &mut Group,
        out: &mut Output,
    ) -> io::Result<()> {
        let Group { answers, mut steps, names, writes, counted, held_until, .. } =
            std::mem::take(group);
        let begun = Instant::now();
        if let Some(until) = held_until {
            sleep_until(until).await;
        }
        let mut answers = answers.into_iter().peekable();
        while !steps.is_empty() {
            let ran = match self.space().await {
                Ok(tenant) => self.run_steps(&tenant, &steps, writes).await,
                Err(error) => Err(error),
            };
            let ran = match ran {
                // Not even the first answer fits.
                Ok(ran) if ran.is_empty() => vec![KeyError::TooMuch.into()],
                Ok(ran) => ran,
                Err(error) => vec![KeyAnswer::Error(error); steps.len()],
            };
            steps.drain(..ran.len());
            for answer in ran {
                while let Some(known) = answers.next_if(Option::is_some).flatten() {
                    self.reply(out, known).await?;
                }
                answers.next();
                self.reply(out, answer).await?;
            }
            if !steps.is_empty() {
                // The rest may have to wait for its tenant's pace.
                out.send().await?;
            }
        }
        for known in answers.flatten() {
            self.reply(out, known).await?;
        }
        drop(counted);
        names.into_iter().for_each(|name| self.count(name, begun));
        Ok(())
    }

    /// Writes an answer, and counts the refusals for size or cost in it.
    pub(super) async fn reply(&self, out: &mut Output, answer: KeyAnswer) -> io::Result<()> {
        // The answer of a transaction is a list of answers.
        let answers = match &answer {
            KeyAnswer::List(answers) => &answers[..],
            one => std::slice::from_ref(one),
        };
        for answer in answers {
            if let KeyAnswer::Error(error) = answer {
                self.door.count_refusal(self.tenant(), error);
            }
        }
        out.put(self.version, answer).await
    }

    /// Runs the first commands, as many as there is room for their answers.
    async fn run_steps(
        &mut self,
        tenant: &TenantId,
        steps: &[KeyCommand],
        writes: bool,
    ) -> Result<Vec<KeyAnswer>, KeyError> {
        loop {
            let run = RunKeys {
                db: self.db,
                guards: self.watched.absent(self.db),
                steps: steps.to_vec(),
                whole: false,
                owners: self.door.subjects.of(steps),
            };
            let ran = match writes {
                true => self.write(tenant, run).await?,
                false => self.read(tenant, run).await?,
            };
            match ran {
                Some(ran) => return Ok(ran),
                None => self.watched.is_changed = true,
            }
        }
    }

    /// Reads keys. `None`: a guard failed.
    pub(super) async fn read(
        &self,
        tenant: &TenantId,
        run: RunKeys,
    ) -> Result<Option<Vec<KeyAnswer>>, KeyError> {
        let node = &self.door.dispatcher()?.node;
        if node.lags() {
            // The state machine answers with newer rows than this node has.
            return self.write(tenant, run).await;
        }
        let (keys, space) = (self.key_reader(tenant, "redis").await?, (tenant, run.db));
        let look =
            |rows: &MeteredRows<'_, '_>, now| match keyspace::holds(rows, now, space, &run.guards)?
            {
                true => keyspace::answer(rows, now, space, &run.steps, run.whole).map(Some),
                false => Ok(None),
            };
        keys.look(look).await
    }

    /// Waits until this node has applied all acknowledged changes. Reads of one `kind` wait for
    /// each other if they are costly.
    pub(super) async fn key_reader<'a>(
        &'a self,
        tenant: &'a TenantId,
        kind: &'static str,
    ) -> Result<KeyReader<'a>, KeyError> {
        let dispatcher = self.door.dispatcher()?;
        let (node, pacer) = (&dispatcher.node, &dispatcher.reader.pacer);
        let point = reach(node, Consistency::Linearizable, Instant::now() + PATIENCE).await;
        let now = point.map_err(|failure| error_of(&failure))?.now;
        let caller = dispatcher.asker(&self.caller).number;
        Ok(KeyReader { reads: PacedReads { pacer, node, tenant, caller, kind }, now })
    }

    /// Runs commands as one entry. `None`: a guard failed.
    pub(super) async fn write(
        &self,
        tenant: &TenantId,
        run: RunKeys,
    ) -> Result<Option<Vec<KeyAnswer>>, KeyError> {
        let dispatcher = self.door.dispatcher()?;
        let flushes = run.steps.iter().any(KeyCommand::flushes);
        let caller = dispatcher.asker(&self.caller).number;
        let ran = propose(&dispatcher.node, tenant, run, caller).await;
        if flushes {
            self.note_flush(tenant, matches!(ran, Ok(Some(_))));
        }
        ran
    }

    /// Writes into the audit log that all keys of a database were deleted.
    pub(super) fn note_flush(&self, tenant: &TenantId, is_done: bool) {
        let actor = self.door.access.actor(&self.caller);
        let outcome = if is_done { Outcome::Success } else { Outcome::Unknown };
        let deed = Deed::new(&actor, "FlushKeys", outcome);
        self.door.access.audit.note(&Deed { tenant: Some(tenant.as_str()), ..deed });
    }
}

/// Reads a tenant's keys after a barrier.
pub(super) struct KeyReader<'a> {
    pub(super) reads: PacedReads<'a>,
    now: UnixMs,
}

impl KeyReader<'_> {
    /// Looks at the rows when its turn has come. `question` also gets the time by which keys end.
    pub(super) async fn look<T>(
        &self,
        question: impl FnOnce(&MeteredRows<'_, '_>, UnixMs) -> Result<T, Error>,
    ) -> Result<T, KeyError> {
        let turn = self.reads.turn(Instant::now() + PATIENCE).await;
        let _turn = turn.map_err(|failure| error_of(&failure))?;
        let found =
            self.reads.look(Work::COMMAND, |rows, meta| question(rows, self.now.max(meta.clock)));
        let found = found.map_err(|error| error_of(&unreadable(&error)))?;
        found.map_err(|refusal| refused::by_state(self.reads.tenant, &refusal))
    }
}

/// Proposes a command until it was answered. It takes effect at most once.
pub(super) async fn propose(
    node: &Node,
    tenant: &TenantId,
    run: RunKeys,
    caller: u64,
) -> Result<Option<Vec<KeyAnswer>>, KeyError> {
    let (begun, mut id) = (Instant::now(), [0; 16]);
    getrandom::fill(&mut id).map_err(|error| KeyError::new(&format!("ERR {error}")))?;
    let (until, operation) = (begun + PATIENCE, Operation::RunKeys(Box::new(run)));
    loop {
        let request = Some(RequestName { id: RequestId(id), age: DurationMs(0) });
        let (tenant_id, operation) = (Some(tenant.clone()), operation.clone());
        let command = Command { tenant: tenant_id, request, operation };
        let (sender, answer) = oneshot::channel();
        let sink = Arc::new(Answer { sender: Mutex::new(Some(sender)), caller });
        node.submit(command, begun, until, 0, sink);
        let error = match answer.await {
            Ok(Ok(reply)) => return answers(tenant, reply),
            Ok(Err(error)) => error,
            Err(_) => ProposeError::Unknown { why: "the node stopped" },
        };
        // There is no leader for a moment, or a new cluster has not agreed on its level yet.
        let soon =
            matches!(error, ProposeError::NotProposed { .. } | ProposeError::BeyondLevel { .. });
        if !soon || Instant::now() + PAUSE >= until {
            return Err(error_of(&failures::of_proposal(&error, failures::leader(node))));
        }
        sleep(PAUSE).await;
    }
}

fn answers(tenant: &TenantId, reply: Reply) -> Result<Option<Vec<KeyAnswer>>, KeyError> {
    match reply.outcome {
        Ok(Done::KeysRan(ran)) => Ok(ran.answers),
        Ok(other) => Err(KeyError::new(&format!("ERR the node answered {other:?}"))),
        Err(refusal) => Err(refused::by_state(tenant, &refusal)),
    }
}

/// Receives the answer to one command. Callers take turns by their number.
struct Answer {
    sender: Mutex<Option<oneshot::Sender<Result<Reply, ProposeError>>>>,
    caller: u64,
}

impl ReplySink for Answer {
    fn reply(&self, _: u64, result: Result<Reply, ProposeError>) {
        if let Some(sender) = self.sender.lock().take() {
            // The client may have gone.
            let _ = sender.send(result);
        }
    }

    fn caller(&self) -> u64 {
        self.caller
    }
}
