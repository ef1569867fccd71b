//! Proposes a batch of Redis commands to the cluster as one log entry.
//!
//! The cluster's *level* is the feature version that all members support. A command that needs a
//! higher level is refused, because an older member could not apply it.

use std::hash::{BuildHasher as _, RandomState};
use std::time::Duration;

use jeton_core::command::{Command, Operation, RedisCommand, RedisError, RequestName, RunKeys};
use jeton_core::ids::{DurationMs, RequestId, TenantId};
use jeton_core::level::{self, Level};
use jeton_core::reply::{RedisReply, Reply, Success};
use jeton_raft::{Node, ProposeError};
use jeton_server_base::admission::Permit;
use jeton_server_base::calls::{deadline, failures};
use jeton_server_base::resources::random;
use jeton_server_base::services::Services;
use tokio::time::{Instant, sleep};

use crate::errors::{failure_to_error, refusal_to_error};
use crate::session_subjects::SessionSubjects;

/// The method name under which the permission table lists all Redis commands.
pub(crate) const METHOD: &str = "/redis";
/// Timeout for one command.
pub(crate) const COMMAND_TIMEOUT: Duration = Duration::from_secs(5);
/// The delay before retrying a command that could not be proposed because the cluster's level is
/// too low, as in a new cluster that has not agreed on its level yet.
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// The replies of Redis commands that ran together. `Ok(None)` means that no command ran, because a
/// key that had to stay unchanged, such as a watched key, had changed.
pub(crate) type GuardedResult = Result<Option<Vec<RedisReply>>, RedisError>;

/// Proposes `run` as a log entry, and returns its replies. Retries while a new cluster has not yet
/// agreed on its level. All attempts use the same request id, so `run` takes effect at most once.
pub(crate) async fn propose(
    permit: &Permit,
    services: &Services,
    subjects: &SessionSubjects,
    tenant: &TenantId,
    mut run: RunKeys,
) -> GuardedResult {
    let node = &services.node;
    run.steps.iter().try_for_each(|step| check_level(node, step))?;
    if run.db != RunKeys::SCRIPTS_DB {
        subjects.attach_rules(&mut run, node, tenant);
    }

    let started = Instant::now();
    let id = random::random().map_err(failure_to_error)?;
    let deadline = started + COMMAND_TIMEOUT;
    let operation = Operation::RunKeys(Box::new(run));

    loop {
        let request = Some(RequestName { id: RequestId(id), age: DurationMs(0) });
        let tenant_id = Some(tenant.clone());
        let operation = operation.clone();
        let command = Command { tenant: tenant_id, request, operation, caller: None };
        let error = match permit.propose_since(node, command, started, deadline).await {
            Ok(reply) => return into_replies(services, tenant, reply),
            Err(error) => error,
        };

        // A new cluster has not agreed on its level yet.
        let is_retryable = matches!(error, ProposeError::BeyondLevel { .. });
        if !is_retryable || Instant::now() + RETRY_DELAY >= deadline {
            return Err(failure_to_error(failures::from_propose_error(
                &error,
                failures::leader_address(node),
            )));
        }
        sleep(RETRY_DELAY).await;
    }
}

/// Fails if this node may have been frozen for a whole [`COMMAND_TIMEOUT`] since it received the
/// request. The client may have given up by then, so the command must no longer run. Time spent
/// running the pipeline's earlier commands doesn't count as frozen.
pub(crate) fn check_not_stalled(node: &Node, received: Instant) -> Result<(), RedisError> {
    deadline::for_write(node, received, Instant::now() + COMMAND_TIMEOUT)
        .map(drop)
        .map_err(failure_to_error)
}

fn into_replies(services: &Services, tenant: &TenantId, reply: Reply) -> GuardedResult {
    match reply.outcome {
        Ok(Success::KeysRan(result)) => {
            services.metrics.redis.count_sessions(tenant, &result);
            match result.refused {
                Some(error) => Err(error),
                None => Ok(result.answers),
            }
        }
        Ok(other) => Err(RedisError::new(&format!("ERR unexpected reply: {other:?}"))),
        Err(refusal) => Err(refusal_to_error(tenant, &refusal)),
    }
}

/// Returns the level that decides which Redis commands are supported, which is normally the
/// cluster's level. If that level is unreadable, or predates Redis keys, returns the highest level
/// that this node supports. Proposing a command then waits for the cluster's level to rise, or
/// fails.
pub(crate) fn cluster_level(node: &Node) -> Level {
    let active_level = node.view(|rows, _| level::in_force(rows)).ok();
    active_level.filter(|level| *level >= Level::OF_KEYS).unwrap_or(Level::KNOWN)
}

/// Refuses a command that needs a higher level than the cluster's, because an older member could
/// not apply it.
pub(crate) fn check_level(node: &Node, step: &RedisCommand) -> Result<(), RedisError> {
    // `OF_KEYS`, the level that introduced Redis keys, is the lowest that `cluster_level` returns.
    // Testing for it first saves reading the state.
    let is_supported_by_cluster =
        step.level() == Level::OF_KEYS || step.level() <= cluster_level(node);
    if is_supported_by_cluster { Ok(()) } else { Err(RedisError::BeyondLevel) }
}

/// Returns a random number for commands like `SPOP`. It is called for every command, so it uses the
/// hasher's random seed instead of a system call.
pub(crate) fn random() -> u64 {
    RandomState::new().hash_one(())
}
