//! Runs commands on keys: as one linearizable read if all of them only read, or else as one entry.

use std::collections::BTreeSet;
use std::io;

use bytes::Bytes;
use futures::future::OptionFuture;
use jeton_core::budget::Work;
use jeton_core::command::{AnyCommand, RedisCommand, RedisCommandSpec, RedisError, RunKeys};
use jeton_core::error::Error;
use jeton_core::ids::{TenantId, UnixMs};
use jeton_core::redis;
use jeton_core::reply::RedisAnswer;
use jeton_server_base::admission::{Action, Counting, Denial, Permit};
use jeton_server_base::calls::failures::unreadable;
use jeton_server_base::calls::local_state::catch_up;
use jeton_server_base::resources::read_pacing::{MeteredRows, PacedReads};
use tokio::time::{Instant, sleep_until};

use super::{Output, Session};
use crate::errors::{by_state, count_refusal, error_of};
use crate::proposal::{
    GuardedResult, METHOD, PATIENCE, check_in_time, check_level, propose, random,
};

/// Maximum commands per group.
const STEPS_MAX: usize = 1_000;
/// Maximum argument bytes per group. One more command of the largest size still fits into an entry.
const BYTES_MAX: usize = 32 * 1024;

/// Consecutive pipelined requests that run together.
#[derive(Default)]
pub(crate) struct CommandGroup {
    /// One slot per request, in order. `None` is filled by the reply of the next step.
    answers: Vec<Option<RedisAnswer>>,
    steps: Vec<RedisCommand>,
    specs: Vec<&'static RedisCommandSpec>,
    writes: bool,
    bytes: usize,
    /// The result of checking the client's login, which is done once for a group.
    tenant: Option<Result<TenantId, RedisError>>,
    /// One for each step. They count as in flight until the group is dropped.
    permits: Vec<Permit>,
    /// The earliest time at which rate-limit refusals may be sent.
    held_until: Option<Instant>,
    /// The keys under `names=unique` that its steps may log out.
    sessions: BTreeSet<Bytes>,
}

impl CommandGroup {
    /// Adds a request whose reply is known.
    pub(crate) fn answer(&mut self, reply: impl Into<RedisAnswer>) {
        self.answers.push(Some(reply.into()));
    }

    pub(crate) fn is_full(&self) -> bool {
        self.steps.len() >= STEPS_MAX || self.bytes >= BYTES_MAX
    }
}

impl Session {
    /// Adds a command on keys, if it is admitted. Runs the group when it is full.
    pub(crate) async fn add(
        &mut self,
        group: &mut CommandGroup,
        spoken: &'static RedisCommandSpec,
        words: &[Bytes],
        out: &mut Output,
    ) -> io::Result<()> {
        let step = match spoken.parse(&words[1..], random()).and_then(|it| self.within_level(it)) {
            Ok(step) => step,
            Err(error) => {
                group.answer(error);
                return Ok(());
            }
        };
        // A flush is an entry of its own, so that its line in the audit log has its outcome.
        let flushes = step.flushes();
        // Owners follow from the values at the end of an entry. An app's requests share one
        // connection, so a late save in the entry of its logout would hide that logout.
        let may_close = |name: &&Bytes| spoken.writes && self.server.subjects.may_close(name);
        let sessions: Vec<Bytes> = spoken.names(words).filter(may_close).cloned().collect();
        let may_save = !matches!(
            step,
            RedisCommand::Any(AnyCommand::SetEnd { .. } | AnyCommand::Delete { .. })
        );
        if flushes || may_save && sessions.iter().any(|name| group.sessions.contains(name)) {
            self.run_group(group, out).await?;
        }
        group.sessions.extend(sessions);
        let tenant = match &mut group.tenant {
            Some(tenant) => tenant,
            unchecked => unchecked.insert(self.authorize().await),
        };
        let deletes = matches!(spoken.name, "del" | "unlink");
        let counting = if deletes { Counting::AsRevocation } else { Counting::Always };
        let admitted = match tenant {
            Ok(tenant) => self.admit(tenant, counting, flushes),
            Err(error) => Err((error.clone(), None)),
        };
        match admitted {
            Ok(permit) => {
                group.writes |= spoken.writes;
                group.bytes += words.iter().map(|word| word.len() + 8).sum::<usize>();
                group.answers.push(None);
                group.specs.push(spoken);
                group.steps.push(step);
                group.permits.push(permit);
            }
            Err((error, until)) => {
                group.held_until = group.held_until.max(until);
                group.answer(error);
            }
        }
        if flushes || group.is_full() { self.run_group(group, out).await } else { Ok(()) }
    }

    /// Checks the command against the cluster's level, so that it fails alone and not with its
    /// pipeline.
    fn within_level(&self, step: RedisCommand) -> Result<RedisCommand, RedisError> {
        check_level(&self.server.services()?.node, &step).map(|()| step)
    }

    /// Admits a command of an authorized client. A refusal may carry the earliest time to send it.
    pub(super) fn admit(
        &self,
        tenant: &TenantId,
        counting: Counting,
        flushes: bool,
    ) -> Result<Permit, (RedisError, Option<Instant>)> {
        let admission = &self.server.services().map_err(|error| (error, None))?.admission;
        let action = Action::method(METHOD).counted(counting);
        let action = action.audited_as(flushes.then_some("FlushKeys"));
        let requester = admission.requester(&self.caller);
        admission.admit(&requester, Some(tenant.as_str()), action).map_err(|denial| match *denial {
            Denial::Limited(failure, until) => (error_of(failure), Some(until)),
            Denial::Forbidden(failure) | Denial::Unavailable(failure) => (error_of(failure), None),
        })
    }

    /// Admits a script, transaction or scan, each of which counts as one operation.
    pub(crate) async fn admit_alone(
        &self,
        tenant: &TenantId,
        flushes: bool,
    ) -> Result<Permit, RedisError> {
        self.admit_or_hold(tenant, Counting::Always, flushes).await
    }

    pub(super) async fn admit_or_hold(
        &self,
        tenant: &TenantId,
        counting: Counting,
        flushes: bool,
    ) -> Result<Permit, RedisError> {
        match self.admit(tenant, counting, flushes) {
            Ok(permit) => Ok(permit),
            Err((error, until)) => {
                OptionFuture::from(until.map(sleep_until)).await;
                Err(error)
            }
        }
    }

    /// Runs a group, and writes all its replies.
    pub(crate) async fn run_group(
        &mut self,
        group: &mut CommandGroup,
        out: &mut Output,
    ) -> io::Result<()> {
        let CommandGroup { answers, mut steps, specs, writes, tenant, permits, held_until, .. } =
            std::mem::take(group);
        let begun = Instant::now();
        if let Some(until) = held_until {
            sleep_until(until).await;
        }
        let mut answers = answers.into_iter().peekable();
        while let (Some(Ok(tenant)), Some(permit), false) =
            (&tenant, permits.first(), steps.is_empty())
        {
            let mut ran = self.run_steps(permit, tenant, &steps, writes).await;
            let first = specs[specs.len() - steps.len()];
            if writes && !first.writes && ran.as_ref().is_ok_and(Vec::is_empty) {
                // A read allows a larger reply than an entry.
                ran = self.run_steps(permit, tenant, &steps[..1], false).await;
            }
            let ran = match ran {
                // Not even the first reply fits.
                Ok(ran) if ran.is_empty() => vec![RedisError::TooMuch.into()],
                Ok(ran) => ran,
                Err(error) => vec![RedisAnswer::Error(error); steps.len()],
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
                // Flush now: the remaining steps may be throttled.
                out.send().await?;
            }
        }
        for known in answers.flatten() {
            self.reply(out, known).await?;
        }
        drop(permits);
        specs.into_iter().for_each(|spec| self.count(spec.name, begun));
        Ok(())
    }

    /// Writes a reply, and counts any size or cost refusals in it.
    pub(crate) async fn reply(&self, out: &mut Output, answer: RedisAnswer) -> io::Result<()> {
        // A transaction returns a list of replies.
        let answers = match &answer {
            RedisAnswer::List(answers) => &answers[..],
            one => std::slice::from_ref(one),
        };
        for answer in answers {
            if let (RedisAnswer::Error(error), Some(services)) =
                (answer, self.server.services.get())
            {
                count_refusal(&services.metrics, self.tenant.as_ref(), error);
            }
        }
        out.put(self.version, answer).await
    }

    /// Runs the leading commands, as far as their replies fit the size limit.
    pub(super) async fn run_steps(
        &mut self,
        permit: &Permit,
        tenant: &TenantId,
        steps: &[RedisCommand],
        writes: bool,
    ) -> Result<Vec<RedisAnswer>, RedisError> {
        loop {
            let run = RunKeys {
                db: self.db,
                guards: self.watched.absent(self.db),
                steps: steps.to_vec(),
                ..RunKeys::default()
            };
            match self.run_keys(permit, tenant, run, writes).await? {
                Some(ran) => return Ok(ran),
                None => self.watched.is_changed = true,
            }
        }
    }

    /// Runs commands as one entry if one of them `writes`, or else as one read.
    pub(crate) async fn run_keys(
        &self,
        permit: &Permit,
        tenant: &TenantId,
        mut run: RunKeys,
        writes: bool,
    ) -> GuardedResult {
        let services = self.server.services()?;
        let as_entry = |run| propose(permit, services, &self.server.subjects, tenant, run);
        if writes {
            check_in_time(&services.node, self.received)?;
            for step in &mut run.steps {
                if let RedisCommand::Any(AnyCommand::Publish { message, receivers }) = step {
                    *receivers = self.server.channels.receivers(tenant, message) as u32;
                    tokio::task::consume_budget().await;
                }
            }
            return as_entry(run).await;
        }
        // If this node lags, read through the log to get newer rows. Replies that are too large for
        // an entry must wait until this node has caught up.
        if services.node.lags() && check_in_time(&services.node, self.received).is_ok() {
            let ran = as_entry(run.clone()).await?;
            let needed = if run.whole { run.steps.len() } else { 1 };
            if ran.as_ref().is_none_or(|answers| answers.len() >= needed) {
                return Ok(ran);
            }
        }
        let keys = self.key_reader(tenant, "redis").await?;
        let db = run.db;
        let look = |rows: &MeteredRows<'_, '_>, now| {
            if !run.guards.is_empty() && !redis::holds(rows, now, tenant, db, &run.guards)? {
                return Ok(None);
            }
            redis::answer(rows, now, tenant, db, &run.steps, run.whole).map(Some)
        };
        keys.read_rows(look).await
    }

    /// Waits until this node has applied all acknowledged changes. Reads of one `kind` wait for
    /// each other if they are costly.
    pub(crate) async fn key_reader<'a>(
        &'a self,
        tenant: &'a TenantId,
        kind: &'static str,
    ) -> Result<KeyReader<'a>, RedisError> {
        let reads = self.local_reader(tenant, kind)?.reads;
        let now = catch_up(reads.node, Instant::now() + PATIENCE).await.map_err(error_of)?;
        Ok(KeyReader { reads, now })
    }

    /// Returns a reader without a read barrier, for statistics. It may miss the latest changes.
    pub(super) fn local_reader<'a>(
        &'a self,
        tenant: &'a TenantId,
        kind: &'static str,
    ) -> Result<KeyReader<'a>, RedisError> {
        let services = self.server.services()?;
        let node = &services.node;
        let pacer = &services.read_pacer;
        let now = UnixMs(0);
        let caller = services.admission.requester(&self.caller).number();
        Ok(KeyReader { reads: PacedReads { pacer, node, tenant, caller, kind }, now })
    }
}

/// Reads a tenant's keys after a barrier.
pub(crate) struct KeyReader<'a> {
    pub(crate) reads: PacedReads<'a>,
    now: UnixMs,
}

impl KeyReader<'_> {
    /// Runs `query` once the read pacer allows it, passing the rows and the time for expiry checks.
    pub(crate) async fn read_rows<T>(
        &self,
        question: impl FnOnce(&MeteredRows<'_, '_>, UnixMs) -> Result<T, Error>,
    ) -> Result<T, RedisError> {
        let Self { reads, now } = *self;
        let _turn = reads.turn(Instant::now() + PATIENCE).await.map_err(error_of)?;
        let found =
            reads.read_rows(Work::COMMAND, |rows, meta| question(rows, now.max(meta.clock)));
        let found = found.map_err(|error| error_of(unreadable(&error)))?;
        found.map_err(|refusal| by_state(reads.tenant, &refusal))
    }
}
