//! Runs Redis commands on keys. Pipelined commands run together: as one linearizable read if none
//! of them writes, and otherwise as one log entry.
//!
//! The connection passes each command to `add_to_group`, which parses it and applies the rate
//! limits. `run_group` then executes the collected commands, and replies in request order.

use std::collections::BTreeSet;
use std::io;

use bytes::Bytes;
use jeton_core::budget::Work;
use jeton_core::command::{GenericCommand, RedisCommand, RedisCommandSpec, RedisError, RunKeys};
use jeton_core::error::Error;
use jeton_core::ids::{TenantId, UnixMs};
use jeton_core::redis;
use jeton_core::reply::RedisReply;
use jeton_server_base::admission::{Action, AdmissionDenial, LimitPolicy, Permit};
use jeton_server_base::calls::failures::storage_failure;
use jeton_server_base::calls::local_state::catch_up;
use jeton_server_base::resources::read_pacing::{MeteredRows, PacedReads};
use tokio::time::{Instant, sleep_until};

use super::{RedisConnectionState, ReplyBuffer};
use crate::errors::{count_refusal, failure_to_error, refusal_to_error};
use crate::proposal::{
    COMMAND_TIMEOUT, GuardedResult, METHOD, check_level, check_not_stalled, propose, random,
};

/// The maximum number of pipelined commands that run together in one read or log entry.
const GROUP_COMMANDS_MAX: usize = 1_000;
/// A group of pipelined commands is run as soon as its arguments reach this many bytes. The limit
/// is low enough that the group fits into one log entry even if its last command has the maximum
/// size.
const GROUP_BYTES_MAX: usize = 32 * 1024;
/// What each argument counts towards [`GROUP_BYTES_MAX`] in addition to its length.
const ARGUMENT_OVERHEAD_BYTES: usize = 8;

/// Consecutive pipelined Redis commands that run together, as one read or as one log entry.
#[derive(Default)]
pub(crate) struct CommandGroup {
    /// One element per request, in order. `Some` holds a reply that is known without running a
    /// command, such as a syntax error. Each `None` is a placeholder for the reply of the next
    /// command in `commands`.
    replies: Vec<Option<RedisReply>>,
    /// The parsed commands to run.
    commands: Vec<RedisCommand>,
    /// The name and properties of each command in `commands`.
    specs: Vec<&'static RedisCommandSpec>,
    has_writes: bool,
    bytes: usize,
    /// The result of checking the client's login, which is done once for a group.
    tenant: Option<Result<TenantId, RedisError>>,
    /// One permit for each command in `commands`. A command counts towards the limit on requests in
    /// flight until its permit is dropped.
    permits: Vec<Permit>,
    /// The earliest time at which this group's rate-limit errors may be sent to the client.
    delay_until: Option<Instant>,
    /// The keys of the web sessions that this group's commands write, and so might log out. Only
    /// keys that match a `redis_subjects` rule with `names=unique` are tracked.
    session_keys: BTreeSet<Bytes>,
}

/// Why a command was not admitted.
pub(super) struct AdmissionError {
    error: RedisError,
    /// If the command is rate limited, the earliest time at which the client may get the error.
    not_before: Option<Instant>,
}

impl From<RedisError> for AdmissionError {
    fn from(error: RedisError) -> Self {
        Self { error, not_before: None }
    }
}

impl CommandGroup {
    /// Adds the reply to a request that needs no execution, such as a syntax error.
    pub(crate) fn push_reply(&mut self, reply: impl Into<RedisReply>) {
        self.replies.push(Some(reply.into()));
    }

    pub(crate) fn is_full(&self) -> bool {
        self.commands.len() >= GROUP_COMMANDS_MAX || self.bytes >= GROUP_BYTES_MAX
    }
}

impl RedisConnectionState {
    /// Adds a command on keys, if it is admitted. Runs the group when it is full.
    pub(crate) async fn add_to_group(
        &mut self,
        group: &mut CommandGroup,
        spec: &'static RedisCommandSpec,
        words: &[Bytes],
        out: &mut ReplyBuffer,
    ) -> io::Result<()> {
        let parsed = spec.parse(&words[1..], random());
        let command = match parsed.and_then(|command| self.require_level(command)) {
            Ok(command) => command,
            Err(error) => {
                group.push_reply(error);
                return Ok(());
            }
        };

        // `FLUSHDB` and `FLUSHALL` get a log entry of their own, so that the audit log records
        // their individual outcome.
        let is_flush = command.flushes();

        // If this group has already written a web session's key, start a new group before saving
        // that key again. A logout is detected from the key's value at the end of a log entry, so a
        // later save in the same entry would hide the logout. Both writes can arrive together,
        // because an app's concurrent requests share one connection.
        let is_written_session_key =
            |name: &&Bytes| spec.writes && self.server.subjects.matches_unique_name_rule(name);
        let session_keys: Vec<Bytes> =
            spec.names(words).filter(is_written_session_key).cloned().collect();
        // Deleting a key or setting its expiry (`SetExpiry`) can't store a session.
        let may_save = !matches!(
            command,
            RedisCommand::Any(GenericCommand::SetExpiry { .. } | GenericCommand::Delete { .. })
        );
        let may_hide_logout =
            may_save && session_keys.iter().any(|name| group.session_keys.contains(name));
        if is_flush || may_hide_logout {
            self.run_group(group, out).await?;
        }
        group.session_keys.extend(session_keys);

        let tenant = match &mut group.tenant {
            Some(tenant) => tenant,
            unchecked => unchecked.insert(self.authorize().await),
        };
        let is_delete = matches!(spec.name, "del" | "unlink");
        let limit_policy = if is_delete { LimitPolicy::AsRevocation } else { LimitPolicy::Always };
        let admission_result = match tenant {
            Ok(tenant) => self.admit(tenant, limit_policy, is_flush),
            Err(error) => Err(error.clone().into()),
        };

        match admission_result {
            Ok(permit) => {
                group.has_writes |= spec.writes;
                group.bytes +=
                    words.iter().map(|word| word.len() + ARGUMENT_OVERHEAD_BYTES).sum::<usize>();
                group.replies.push(None);
                group.specs.push(spec);
                group.commands.push(command);
                group.permits.push(permit);
            }
            Err(AdmissionError { error, not_before }) => {
                group.delay_until = group.delay_until.max(not_before);
                group.push_reply(error);
            }
        }

        if is_flush || group.is_full() { self.run_group(group, out).await } else { Ok(()) }
    }

    /// Fails if the cluster's feature level doesn't support the command yet. Each command is
    /// checked before it joins a group of pipelined commands, so that it can't make the whole group
    /// fail.
    fn require_level(&self, command: RedisCommand) -> Result<RedisCommand, RedisError> {
        check_level(&self.server.services()?.node, &command).map(|()| command)
    }

    /// Applies the rate limits to one command of a client that is logged in, and returns a permit
    /// to run it.
    pub(super) fn admit(
        &self,
        tenant: &TenantId,
        limit_policy: LimitPolicy,
        flushes: bool,
    ) -> Result<Permit, AdmissionError> {
        let admission = &self.server.services()?.admission;
        let action = Action::method(METHOD).with_limit_policy(limit_policy);
        let action = action.audited_as(flushes.then_some("FlushKeys"));
        let requester = admission.requester(&self.caller);
        admission.admit(&requester, Some(tenant.as_str()), action).map_err(|denial| match *denial {
            AdmissionDenial::Limited(failure, not_before) => {
                AdmissionError { error: failure_to_error(failure), not_before: Some(not_before) }
            }
            AdmissionDenial::Forbidden(failure) | AdmissionDenial::Unavailable(failure) => {
                failure_to_error(failure).into()
            }
        })
    }

    /// Applies the rate limits to a script, a scan or a similar command, and returns a permit to
    /// run it. Each counts as one operation, however many keys it uses.
    pub(crate) async fn admit_operation(&self, tenant: &TenantId) -> Result<Permit, RedisError> {
        let flushes = false;
        self.admit_or_delay(tenant, LimitPolicy::Always, flushes).await
    }

    /// Applies the rate limits to a command, and returns a permit to run it. If the command is rate
    /// limited, sleeps before returning the error, to slow the client down.
    pub(super) async fn admit_or_delay(
        &self,
        tenant: &TenantId,
        limit_policy: LimitPolicy,
        flushes: bool,
    ) -> Result<Permit, RedisError> {
        match self.admit(tenant, limit_policy, flushes) {
            Ok(permit) => Ok(permit),
            Err(AdmissionError { error, not_before }) => {
                if let Some(not_before) = not_before {
                    sleep_until(not_before).await;
                }
                Err(error)
            }
        }
    }

    /// Runs a group of pipelined commands, and writes their replies in request order.
    pub(crate) async fn run_group(
        &mut self,
        group: &mut CommandGroup,
        out: &mut ReplyBuffer,
    ) -> io::Result<()> {
        let CommandGroup {
            replies,
            mut commands,
            specs,
            has_writes,
            tenant,
            permits,
            delay_until,
            ..
        } = std::mem::take(group);
        let started = Instant::now();
        if let Some(not_before) = delay_until {
            sleep_until(not_before).await;
        }

        // Large replies may not fit into one read or log entry, so repeat until all commands ran.
        let mut replies = replies.into_iter().peekable();
        while !commands.is_empty()
            && let Some(Ok(tenant)) = &tenant
            && let Some(permit) = permits.first()
        {
            // `commands` shrinks as they run, but `specs` doesn't.
            let first_spec = specs[specs.len() - commands.len()];
            let results =
                self.run_leading_commands(permit, tenant, &commands, first_spec, has_writes).await;
            commands.drain(..results.len());

            // Interleave the results with the replies that were already known, in request order.
            for reply in results {
                while let Some(known_reply) = replies.next_if(Option::is_some).flatten() {
                    self.send_reply(out, known_reply).await?;
                }
                // Skip this command's `None` placeholder.
                replies.next();
                self.send_reply(out, reply).await?;
            }
            if !commands.is_empty() {
                // Send the replies so far, because the remaining commands may be delayed by
                // throttling.
                out.send().await?;
            }
        }

        for known_reply in replies.flatten() {
            self.send_reply(out, known_reply).await?;
        }

        drop(permits);
        for spec in specs {
            self.record_command(spec.name, started);
        }
        Ok(())
    }

    /// Runs as many of `commands` as the size limit for replies allows. Returns at least one reply.
    /// If the read or log entry fails, every command gets that error as its reply.
    async fn run_leading_commands(
        &mut self,
        permit: &Permit,
        tenant: &TenantId,
        commands: &[RedisCommand],
        first_spec: &RedisCommandSpec,
        has_writes: bool,
    ) -> Vec<RedisReply> {
        let mut results = self.run_commands(permit, tenant, commands, has_writes).await;

        let is_first_reply_too_large = results.as_ref().is_ok_and(Vec::is_empty);
        if is_first_reply_too_large && has_writes && !first_spec.writes {
            // Run the first command alone as a read, which has a higher limit than a log entry.
            results = self.run_commands(permit, tenant, &commands[..1], first_spec.writes).await;
        }

        match results {
            // Even the first reply alone exceeds the size limit.
            Ok(results) if results.is_empty() => vec![RedisError::ReadLimitExceeded.into()],
            Ok(results) => results,
            Err(error) => vec![RedisReply::Error(error); commands.len()],
        }
    }

    /// Writes a reply, and counts any size or cost refusals in it.
    pub(crate) async fn send_reply(
        &self,
        out: &mut ReplyBuffer,
        reply: RedisReply,
    ) -> io::Result<()> {
        // A transaction returns a list of replies.
        let replies = match &reply {
            RedisReply::List(replies) => &replies[..],
            single => std::slice::from_ref(single),
        };
        for reply in replies {
            if let RedisReply::Error(error) = reply
                && let Some(services) = self.server.services.get()
            {
                count_refusal(&services.metrics, self.tenant.as_ref(), error);
            }
        }
        out.write_reply(self.version, reply).await
    }

    /// Runs `commands` in order, and stops early if their replies reach the size
    /// limit. Returns one reply for each command that ran.
    pub(super) async fn run_commands(
        &mut self,
        permit: &Permit,
        tenant: &TenantId,
        commands: &[RedisCommand],
        writes: bool,
    ) -> Result<Vec<RedisReply>, RedisError> {
        loop {
            let run = RunKeys {
                db: self.db,
                guards: self.watched_keys.absent_key_guards(self.db),
                steps: commands.to_vec(),
                ..RunKeys::default()
            };
            match self.run_keys(permit, tenant, run, writes).await? {
                Some(results) => return Ok(results),
                // The commands did not run, because a key under `WATCH` has changed. Remember that
                // `EXEC` must fail, and retry the commands without checking the watched keys.
                None => self.watched_keys.is_changed = true,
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
        let propose_as_log_entry =
            |run| propose(permit, services, &self.server.subjects, tenant, run);
        if writes {
            check_not_stalled(&services.node, self.received_at)?;
            let publications = self.count_local_receivers(tenant, &mut run.steps).await;
            if publications.is_empty() {
                return propose_as_log_entry(run).await;
            }
            let write = Box::pin(propose_as_log_entry(run));
            return self.add_remote_receivers(tenant, publications, write).await;
        }

        // If this node lags behind the leader, submit the read as a log entry instead of waiting to
        // catch up. If the replies exceed the size limit for a log entry, fall back to the ordinary
        // read below.
        if services.node.is_lagging() && check_not_stalled(&services.node, self.received_at).is_ok()
        {
            let results = propose_as_log_entry(run.clone()).await?;
            // `whole` means that either all commands run or none, as in a transaction.
            let replies_min = if run.whole { run.steps.len() } else { 1 };
            if results.as_ref().is_none_or(|replies| replies.len() >= replies_min) {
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
    /// reads with the same `kind` are throttled together.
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

    /// Returns a reader without a read barrier. It may miss the latest changes.
    pub(super) fn local_reader<'a>(
        &'a self,
        tenant: &'a TenantId,
        kind: &'static str,
    ) -> Result<KeyReader<'a>, RedisError> {
        let services = self.server.services()?;
        let node = &services.node;
        let pacer = &services.read_pacer;
        // `read_rows` uses the later of this time and the state machine's clock.
        let now = UnixMs(0);
        let caller_id = services.admission.requester(&self.caller).caller_id();
        Ok(KeyReader { reads: PacedReads { pacer, node, tenant, caller_id, kind }, now })
    }
}

/// Reads a tenant's Redis keys from this node's state, and throttles expensive reads. Unless it
/// comes from `local_reader`, it sees every write that was acknowledged before its creation.
pub(crate) struct KeyReader<'a> {
    pub(crate) reads: PacedReads<'a>,
    now: UnixMs,
}

impl KeyReader<'_> {
    /// Waits until the throttling of expensive reads allows another read, and then runs `query`.
    /// The query gets the state's rows, and the time against which to check whether keys have
    /// expired.
    pub(crate) async fn read_rows<T>(
        &self,
        query: impl FnOnce(&MeteredRows<'_, '_>, UnixMs) -> Result<T, Error>,
    ) -> Result<T, RedisError> {
        let Self { reads, now } = *self;
        let _permit =
            reads.acquire(Instant::now() + COMMAND_TIMEOUT).await.map_err(failure_to_error)?;
        let query_result =
            reads.read_rows(Work::COMMAND, |rows, meta| query(rows, now.max(meta.clock)));
        let query_result =
            query_result.map_err(|error| failure_to_error(storage_failure(&error)))?;
        query_result.map_err(|refusal| refusal_to_error(reads.tenant, &refusal))
    }
}
