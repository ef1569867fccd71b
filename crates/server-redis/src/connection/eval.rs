//! `EVAL` and `EVALSHA`: resolves a script's source and submits it for execution.

use bytes::Bytes;
use jeton_core::command::{RedisError, RedisKeyGuard};
use jeton_core::ids::TenantId;
use jeton_core::reply::RedisReply;
use jeton_server_base::admission::{LimitPolicy, Permit};
use jeton_wire::resp::Request;
use tokio::time::Instant;

use super::cache_tags::TagInvalidation;
use super::{CommandResult, RedisConnectionState};
use crate::command_table::{self, to_lowercase};
use crate::lua::{Script, sha1};
use crate::pinned_memory::{argument_bytes, copy_arguments};
use crate::proposal::{GuardedResult, check_not_stalled};
use crate::scripts::{Item, ScriptJob, shebang};

/// The commands that run a script.
pub(super) const EVAL_COMMANDS: [&str; 4] = ["eval", "evalsha", "eval_ro", "evalsha_ro"];
/// Maximum pipelined scripts in one log entry.
const BATCH_SCRIPTS_MAX: usize = 64;

/// Whether a request runs a script.
pub(super) fn is_script(request: &Request) -> bool {
    matches!(request, Request::Command(words) if is_eval(words))
}

fn is_eval(words: &[Bytes]) -> bool {
    EVAL_COMMANDS.iter().any(|name| words[0].eq_ignore_ascii_case(name.as_bytes()))
}

/// Returns the digest argument of `EVALSHA`, or `None` for `EVAL`.
fn digest_argument(name: &str, args: &[Bytes]) -> Option<String> {
    if !name.starts_with("evalsha") {
        return None;
    }
    args.first().map(|digest| to_lowercase(digest))
}

/// Parses the `numkeys` argument of `EVAL`.
fn parse_key_count(argument: &[u8]) -> Result<usize, RedisError> {
    let text = std::str::from_utf8(argument).map_err(|_| RedisError::NotInteger)?;
    let count: i64 = text.parse().map_err(|_| RedisError::NotInteger)?;
    usize::try_from(count).map_err(|_| RedisError::new("ERR Number of keys can't be negative"))
}

/// Returns the reply of a job that consists of a single script.
fn only_reply(replies: Vec<RedisReply>) -> RedisReply {
    replies.into_iter().next().unwrap_or(RedisReply::Nil)
}

impl RedisConnectionState {
    /// Returns whether another pipelined script may share one log entry with the scripts in
    /// `commands`. Scripts are batched only if this node's commit latency is high, as in a cluster
    /// that spans regions. The connection must also have no open transaction, and must not `WATCH`
    /// a key that doesn't exist.
    pub(super) fn can_extend_batch(&self, commands: &[Vec<Bytes>]) -> bool {
        let has_no_transaction_or_guards =
            self.transaction.is_none() && self.watched_keys.absent_key_guards(self.db).is_empty();
        let has_high_commit_latency =
            self.server.services.get().is_some_and(|services| services.node.is_far());
        has_high_commit_latency
            && has_no_transaction_or_guards
            && is_eval(&commands[0])
            && commands.len() < BATCH_SCRIPTS_MAX
    }

    /// Runs as many of a pipeline's first scripts as can share one log entry, and returns their
    /// replies. Returns `None` if the scripts can't be batched. The caller must then run the first
    /// script by itself, which also reports any error in that script.
    pub(super) async fn run_script_batch(
        &mut self,
        commands: &[Vec<Bytes>],
    ) -> Option<Vec<RedisReply>> {
        // If some scripts passed the rate limits for the previous batch but did not fit into it,
        // run only those scripts now.
        let mut permits = std::mem::take(&mut self.pending_permits);
        let commands = match permits.len() {
            0 if commands.len() < 2 => return None,
            0 => commands,
            admitted_count => commands.get(..admitted_count)?,
        };

        check_not_stalled(&self.server.services().ok()?.node, self.received_at).ok()?;
        let started = Instant::now();
        let tenant = self.authorize().await.ok()?;

        // Prepare a job for each script, up to the first that is invalid or exceeds a limit.
        let mut memory = self.server.pinned_memory.new_reservation(Some(&tenant));
        let mut jobs = Vec::new();
        let mut invalidations = Vec::new();
        for (index, words) in commands.iter().enumerate() {
            let command_name = to_lowercase(&words[0]);
            let args = &words[1..];
            let source = digest_argument(&command_name, args)
                .and_then(|digest| self.local_source(&tenant, &digest));
            let Ok(script) = self.parse_script(&tenant, &command_name, args, source) else {
                break;
            };
            if memory.add(script.text.len() + argument_bytes(&words[2..])).is_err() {
                break;
            }

            // Apply the rate limits, unless this script has a permit from the previous batch.
            if index == permits.len() {
                let flushes = false;
                let Ok(permit) = self.admit(&tenant, LimitPolicy::Always, flushes) else { break };
                permits.push(permit);
            }
            let invalidation = TagInvalidation::recognize(&script);
            let job = self.new_job(&permits[index], vec![Item::Script(script)], Vec::new());
            jobs.push(job.with_fallback(invalidation.is_some()));
            invalidations.push(invalidation);
        }

        let results =
            self.server.scripts.run(self.server.services().ok()?, &tenant, self.db, jobs).await;
        if results.is_empty() {
            return None;
        }
        self.pending_permits = permits.split_off(results.len());

        let mut replies = Vec::with_capacity(results.len());
        for (index, (result, invalidation)) in results.into_iter().zip(invalidations).enumerate() {
            let result = match result {
                Ok(job_replies) => Ok(only_reply(job_replies.unwrap_or_default())),
                Err(error) => {
                    self.invalidate_in_parts(&permits[index], &tenant, invalidation, error).await
                }
            };
            if result.is_ok() {
                let label = command_table::metric_label(&to_lowercase(&commands[index][0]));
                self.record_command(label, started);
            }
            replies.push(result.unwrap_or_else(RedisReply::Error));
        }
        Some(replies)
    }

    /// Runs a single script, or queues it if a transaction is open.
    pub(crate) async fn eval(
        &mut self,
        tenant: &TenantId,
        name: &str,
        args: &[Bytes],
    ) -> CommandResult {
        let source = if args.len() < 2 {
            Err(RedisError::arity(name))
        } else if let Some(digest) = digest_argument(name, args) {
            self.find_source(tenant, &digest).await
        } else {
            Ok(None)
        };
        // The outer error is a wrong argument count or a failed lookup. The inner error comes from
        // parsing the arguments, and includes `NOSCRIPT`.
        let script = source.map(|source| self.parse_script(tenant, name, args, source));

        if let Some(transaction) = &mut self.transaction {
            return match script {
                Ok(Ok(script)) => Ok(transaction.push_script(script, args)),
                // As in Redis, this error becomes the script's reply, and doesn't abort the
                // transaction.
                Ok(Err(error)) => Ok(transaction.push_reply(error.into())),
                Err(error) => Ok(transaction.refuse(error)),
            };
        }

        let script = script??;
        let mut memory = self.server.pinned_memory.new_reservation(Some(tenant));
        memory
            .add(script.text.len() + argument_bytes(&script.keys) + argument_bytes(&script.args))?;
        let permit = self.admit_operation(tenant).await?;
        let invalidation = TagInvalidation::recognize(&script);

        loop {
            let guards = self.watched_keys.absent_key_guards(self.db);
            let job = self.new_job(&permit, vec![Item::Script(script.clone())], guards);
            match self.run_job(tenant, job.with_fallback(invalidation.is_some())).await {
                Ok(Some(replies)) => return Ok(only_reply(replies)),
                // The script did not run, because a key under `WATCH` has changed. Remember that
                // `EXEC` must fail, and retry the script without checking the watched keys.
                Ok(None) => self.watched_keys.is_changed = true,
                Err(error) => {
                    return self.invalidate_in_parts(&permit, tenant, invalidation, error).await;
                }
            }
        }
    }

    /// Parses the arguments of `EVAL` or `EVALSHA`. `source` is the resolved text for `EVALSHA`.
    fn parse_script(
        &self,
        tenant: &TenantId,
        name: &str,
        args: &[Bytes],
        source: Option<Bytes>,
    ) -> Result<Script, RedisError> {
        let [text, key_count, rest @ ..] = args else {
            return Err(RedisError::arity(name));
        };
        let key_count = parse_key_count(key_count)?;
        let (keys, args) = rest.split_at_checked(key_count).ok_or_else(|| {
            RedisError::new("ERR Number of keys can't be greater than number of args")
        })?;

        let cache = &self.server.scripts.cache;
        let (digest, text) = if let Some(digest) = digest_argument(name, std::slice::from_ref(text))
        {
            let no_script_error =
                || RedisError::new("NOSCRIPT No matching script. Please use EVAL.");
            (digest.into(), source.ok_or_else(no_script_error)?)
        } else {
            let digest = sha1(text).into();
            let text = cache.lock().put(tenant, &digest, text);
            (digest, text)
        };

        let (text, read_only) = shebang::parse(&text)?;
        let read_only = read_only || name.ends_with("_ro");
        Ok(Script {
            digest,
            text,
            keys: copy_arguments(keys),
            args: copy_arguments(args),
            only_reads: read_only,
        })
    }

    /// Runs a script, or a transaction with scripts. It first waits for earlier scripts that
    /// declare the same first key. Returns `Ok(None)` without running anything if a watched key in
    /// `guards` has changed.
    pub(crate) async fn run_scripts(
        &self,
        permit: &Permit,
        tenant: &TenantId,
        items: Vec<Item>,
        guards: Vec<RedisKeyGuard>,
    ) -> GuardedResult {
        self.run_job(tenant, self.new_job(permit, items, guards)).await
    }

    fn new_job(&self, permit: &Permit, items: Vec<Item>, guards: Vec<RedisKeyGuard>) -> ScriptJob {
        ScriptJob::new(items, guards, self.disconnect.clone(), permit.clone())
    }

    async fn run_job(&self, tenant: &TenantId, job: ScriptJob) -> GuardedResult {
        check_not_stalled(&self.server.services()?.node, self.received_at)?;
        let mut results =
            self.server.scripts.run(self.server.services()?, tenant, self.db, vec![job]).await;
        results.pop().expect("the first job always has a result")
    }
}
