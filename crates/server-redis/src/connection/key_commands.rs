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
use jeton_server_base::admission::{Action, Denial, LimitPolicy, Permit};
use jeton_server_base::calls::failures::state_unreadable;
use jeton_server_base::calls::local_state::catch_up;
use jeton_server_base::resources::read_pacing::{MeteredRows, PacedReads};
use tokio::time::{Instant, sleep_until};

use super::{Output, Session};
use crate::errors::{count_refusal, failure_to_error, refusal_to_error};
use crate::proposal::{
    COMMAND_TIMEOUT, GuardedResult, METHOD, check_level, check_not_stalled, propose, random,
};

/// Maximum commands per group.
const GROUP_COMMANDS_MAX: usize = 1_000;
/// A group runs once its arguments reach this many bytes. The limit is low enough that a final
/// command of the maximum size still fits into the log entry.
const GROUP_BYTES_MAX: usize = 32 * 1024;

/// Consecutive pipelined requests that run together.
#[derive(Default)]
pub(crate) struct CommandGroup {
    /// One slot per request, in order. `Some` holds a reply that is already known. Each `None`
    /// stands for the reply of one command in `steps`.
    replies: Vec<Option<RedisAnswer>>,
    steps: Vec<RedisCommand>,
    specs: Vec<&'static RedisCommandSpec>,
    writes: bool,
    bytes: usize,
    /// The result of checking the client's login, which is done once for a group.
    tenant: Option<Result<TenantId, RedisError>>,
    /// One permit per step. The steps count as in flight until their permits are dropped.
    permits: Vec<Permit>,
    /// The earliest time at which rate-limit refusals may be sent.
    delay_until: Option<Instant>,
    /// The session keys that the group's steps may log out. Only keys under a `redis_subjects` rule
    /// with `names=unique` are included.
    sessions: BTreeSet<Bytes>,
}

impl CommandGroup {
    /// Adds the reply to a request that needs no execution, such as a syntax error.
    pub(crate) fn push_reply(&mut self, reply: impl Into<RedisAnswer>) {
        self.replies.push(Some(reply.into()));
    }

    pub(crate) fn is_full(&self) -> bool {
        self.steps.len() >= GROUP_COMMANDS_MAX || self.bytes >= GROUP_BYTES_MAX
    }
}

impl Session {
    /// Adds a command on keys, if it is admitted. Runs the group when it is full.
    pub(crate) async fn add_to_group(
        &mut self,
        group: &mut CommandGroup,
        spec: &'static RedisCommandSpec,
        words: &[Bytes],
        out: &mut Output,
    ) -> io::Result<()> {
        let step =
            match spec.parse(&words[1..], random()).and_then(|command| self.require_level(command))
            {
                Ok(step) => step,
                Err(error) => {
                    group.push_reply(error);
                    return Ok(());
                }
            };

        // `FLUSHDB` and `FLUSHALL` get a log entry of their own, so that the audit log records
        // their individual outcome.
        let flushes = step.flushes();

        // Start a new group before saving a session that this group has already written. Owners are
        // derived from the values at the end of a log entry, so a save in the same entry would hide
        // a logout. This can happen because an app's concurrent requests share one connection.
        let may_close =
            |name: &&Bytes| spec.writes && self.server.subjects.matches_unique_name_rule(name);
        let sessions: Vec<Bytes> = spec.names(words).filter(may_close).cloned().collect();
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
        let deletes = matches!(spec.name, "del" | "unlink");
        let limit_policy = if deletes { LimitPolicy::AsRevocation } else { LimitPolicy::Always };
        let admission_result = match tenant {
            Ok(tenant) => self.admit(tenant, limit_policy, flushes),
            Err(error) => Err((error.clone(), None)),
        };

        match admission_result {
            Ok(permit) => {
                group.writes |= spec.writes;
                group.bytes += words.iter().map(|word| word.len() + 8).sum::<usize>();
                group.replies.push(None);
                group.specs.push(spec);
                group.steps.push(step);
                group.permits.push(permit);
            }
            Err((error, not_before)) => {
                group.delay_until = group.delay_until.max(not_before);
                group.push_reply(error);
            }
        }

        if flushes || group.is_full() { self.run_group(group, out).await } else { Ok(()) }
    }

    /// Fails if the cluster's level doesn't support the command yet. Checking each command here
    /// keeps it from failing its whole group.
    fn require_level(&self, step: RedisCommand) -> Result<RedisCommand, RedisError> {
        check_level(&self.server.services()?.node, &step).map(|()| step)
    }

    /// Admits a command of an authorized client. A rate-limit error comes with the time until which
    /// its reply must be delayed.
    pub(super) fn admit(
        &self,
        tenant: &TenantId,
        limit_policy: LimitPolicy,
        flushes: bool,
    ) -> Result<Permit, (RedisError, Option<Instant>)> {
        let admission = &self.server.services().map_err(|error| (error, None))?.admission;
        let action = Action::method(METHOD).with_limit_policy(limit_policy);
        let action = action.audited_as(flushes.then_some("FlushKeys"));
        let requester = admission.requester(&self.caller);
        admission.admit(&requester, Some(tenant.as_str()), action).map_err(|denial| match *denial {
            Denial::Limited(failure, not_before) => (failure_to_error(failure), Some(not_before)),
            Denial::Forbidden(failure) | Denial::Unavailable(failure) => {
                (failure_to_error(failure), None)
            }
        })
    }

    /// Admits a script, transaction or scan, each of which counts as one operation.
    pub(crate) async fn admit_operation(
        &self,
        tenant: &TenantId,
        flushes: bool,
    ) -> Result<Permit, RedisError> {
        self.admit_or_delay(tenant, LimitPolicy::Always, flushes).await
    }

    /// Admits a command. If it is rate limited, waits for the required delay before returning the
    /// error.
    pub(super) async fn admit_or_delay(
        &self,
        tenant: &TenantId,
        limit_policy: LimitPolicy,
        flushes: bool,
    ) -> Result<Permit, RedisError> {
        match self.admit(tenant, limit_policy, flushes) {
            Ok(permit) => Ok(permit),
            Err((error, not_before)) => {
                OptionFuture::from(not_before.map(sleep_until)).await;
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
        let CommandGroup {
            replies, mut steps, specs, writes, tenant, permits, delay_until, ..
        } = std::mem::take(group);
        let started = Instant::now();
        if let Some(not_before) = delay_until {
            sleep_until(not_before).await;
        }

        // The replies may exceed the size limit of one run, so repeat until all steps have run.
        let mut replies = replies.into_iter().peekable();
        while let (Some(Ok(tenant)), Some(permit), false) =
            (&tenant, permits.first(), steps.is_empty())
        {
            let mut results = self.run_steps(permit, tenant, &steps, writes).await;
            let first = specs[specs.len() - steps.len()];
            if writes && !first.writes && results.as_ref().is_ok_and(Vec::is_empty) {
                // The first step only reads, and its reply is too large for a log entry. Run it
                // alone as a read, which allows larger replies.
                results = self.run_steps(permit, tenant, &steps[..1], false).await;
            }

            let results = match results {
                // Even the first reply alone exceeds the size limit.
                Ok(results) if results.is_empty() => vec![RedisError::TooMuch.into()],
                Ok(results) => results,
                Err(error) => vec![RedisAnswer::Error(error); steps.len()],
            };
            steps.drain(..results.len());

            // Interleave the results with the replies that were already known, in request order.
            for reply in results {
                while let Some(known_reply) = replies.next_if(Option::is_some).flatten() {
                    self.send_reply(out, known_reply).await?;
                }
                replies.next();
                self.send_reply(out, reply).await?;
            }
            if !steps.is_empty() {
                // Flush now: the remaining steps may be throttled.
                out.send().await?;
            }
        }

        for known_reply in replies.flatten() {
            self.send_reply(out, known_reply).await?;
        }

        drop(permits);
        specs.into_iter().for_each(|spec| self.record_command(spec.name, started));
        Ok(())
    }

    /// Writes a reply, and counts any size or cost refusals in it.
    pub(crate) async fn send_reply(
        &self,
        out: &mut Output,
        send_reply: RedisAnswer,
    ) -> io::Result<()> {
        // A transaction returns a list of replies.
        let replies = match &send_reply {
            RedisAnswer::List(replies) => &replies[..],
            single => std::slice::from_ref(single),
        };
        for reply in replies {
            if let (RedisAnswer::Error(error), Some(services)) = (reply, self.server.services.get())
            {
                count_refusal(&services.metrics, self.tenant.as_ref(), error);
            }
        }
        out.write_reply(self.version, send_reply).await
    }

    /// Runs `steps` in order until their replies reach the size limit. Returns one reply for each
    /// step that ran.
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
                guards: self.watched.absent_key_guards(self.db),
                steps: steps.to_vec(),
                ..RunKeys::default()
            };
            match self.run_keys(permit, tenant, run, writes).await? {
                Some(results) => return Ok(results),
                // A watched key has changed. Record that, and run the steps again without the
                // guards.
                None => self.watched.is_changed = true,
            }
        }
    }

    /// Runs commands as one log entry if `writes` is set, and otherwise as one linearizable read.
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
            check_not_stalled(&services.node, self.received_at)?;
            // `PUBLISH` replies with the number of subscribers on this node.
            for step in &mut run.steps {
                if let RedisCommand::Any(AnyCommand::Publish { message, receivers }) = step {
                    *receivers = self.server.channels.count_receivers(tenant, message) as u32;
                    tokio::task::consume_budget().await;
                }
            }
            return as_entry(run).await;
        }

        // If this node lags, submit the read as a log entry instead of waiting to catch up. If the
        // replies are too large for an entry, fall back to the local read below.
        if services.node.lags() && check_not_stalled(&services.node, self.received_at).is_ok() {
            let results = as_entry(run.clone()).await?;
            let needed = if run.whole { run.steps.len() } else { 1 };
            if results.as_ref().is_none_or(|replies| replies.len() >= needed) {
                return Ok(results);
            }
        }

        let reader = self.key_reader(tenant, "redis").await?;
        let db = run.db;
        let query = |rows: &MeteredRows<'_, '_>, now| {
            if !run.guards.is_empty() && !redis::guards_hold(rows, now, tenant, db, &run.guards)? {
                return Ok(None);
            }
            redis::run_reads(rows, now, tenant, db, &run.steps, run.whole).map(Some)
        };
        reader.read_rows(query).await
    }

    /// Waits for a read barrier, and returns a reader that sees all acknowledged writes. Expensive
    /// reads with the same `kind` are paced together.
    pub(crate) async fn key_reader<'a>(
        &'a self,
        tenant: &'a TenantId,
        kind: &'static str,
    ) -> Result<KeyReader<'a>, RedisError> {
        let reads = self.local_reader(tenant, kind)?.reads;
        let now = catch_up(reads.node, Instant::now() + COMMAND_TIMEOUT)
            .await
            .map_err(failure_to_error)?;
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
        let caller_id = services.admission.requester(&self.caller).caller_id();
        Ok(KeyReader { reads: PacedReads { pacer, node, tenant, caller_id, kind }, now })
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
        query: impl FnOnce(&MeteredRows<'_, '_>, UnixMs) -> Result<T, Error>,
    ) -> Result<T, RedisError> {
        let Self { reads, now } = *self;
        let _permit =
            reads.acquire(Instant::now() + COMMAND_TIMEOUT).await.map_err(failure_to_error)?;
        let found = reads.read_rows(Work::COMMAND, |rows, meta| query(rows, now.max(meta.clock)));
        let found = found.map_err(|error| failure_to_error(state_unreadable(&error)))?;
        found.map_err(|refusal| refusal_to_error(reads.tenant, &refusal))
    }
}
