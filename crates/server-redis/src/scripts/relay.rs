//! Forwards (relays) scripts to the leader, which batches the scripts of all regions so that they
//! don't conflict. Contains both the sending and the receiving side.
//!
//! Without forwarding, the node nearest to the leader would win every conflict on a busy key, and
//! starve the other nodes.
//!
//! The leader proposes the log entry under a request id of its own. So if the leader fails before
//! responding, the sending node can't retry safely, and reports an unknown outcome. A former leader
//! neither starts nor retries a forwarded script.

use std::sync::Arc;

use bytes::Bytes;
use jeton_core::codec;
use jeton_core::command::RedisKeyGuard;
use jeton_core::ids::TenantId;
use jeton_core::reply::RedisReply;
use jeton_raft::peer::MESSAGE_BYTES_MAX;
use jeton_raft::{Node, ProposeError};
use jeton_server_base::access::Caller;
use jeton_server_base::admission::{Action, LimitPolicy};
use jeton_server_base::calls::failures;
use jeton_server_base::calls::local_state::catch_up;
use jeton_server_base::services::Services;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, sleep_until};

use super::bottleneck::is_repeatable;
use super::{Item, QueueKey, SCRIPT_WAIT_MAX, ScriptJob, Scripts};
use crate::errors::failure_to_error;
use crate::lua::DisconnectFlag;
use crate::proposal::{COMMAND_TIMEOUT, GuardedResult, METHOD, check_not_stalled};

/// The header of a relayed call, in the format of [`jeton_server_base::calls::relay`]. A leader
/// that doesn't know the header runs nothing. Any change to [`Call`] needs a new header.
const CALL_HEADER: &[u8] = b"\0\x0a/scripts/1";
/// Maximum encoded size of a relayed call. Larger jobs run locally.
const CALL_BYTES_MAX: usize = 1 << 20;

/// The request that relays one connection's jobs to the leader. All jobs have the same first key.
#[derive(Serialize, Deserialize)]
struct Call {
    tenant: TenantId,
    db: u8,
    /// The sending node's `redis_subjects` rules, which determine the owners of keys.
    subjects: RedisReply,
    /// Each job's commands and scripts, with the conditions on its watched keys.
    jobs: Vec<(Vec<Item>, Vec<RedisKeyGuard>)>,
}

/// Forwards scripts and transactions to the leader, which may run only the first few. Returns one
/// result for each job that the leader ran, or `None` if this node should run the jobs.
pub(super) async fn send_to_leader(
    scripts: &Scripts,
    services: &Services,
    QueueKey { tenant, db, .. }: &QueueKey,
    jobs: &[Arc<ScriptJob>],
) -> Option<Vec<GuardedResult>> {
    let call = Call {
        tenant: tenant.clone(),
        db: *db,
        subjects: scripts.subjects.subjects_reply(tenant),
        jobs: jobs.iter().map(|job| (job.items.clone(), job.guards.clone())).collect(),
    };
    let call = codec::encode(&call);
    if call.len() > CALL_BYTES_MAX {
        return None;
    }

    let wait_max = jobs.iter().map(|job| job.deadline() - job.queued_at).max()?;
    let deadline = Instant::now() + wait_max + COMMAND_TIMEOUT;
    let call = [CALL_HEADER, &call].concat().into();
    let response = tokio::select! {
        response = services.node.run_at_leader(call, deadline) => response,
        () = loss_of_leader(&services.node) => {
            Err(ProposeError::Unknown { why: "the leader did not answer" })
        }
    };

    let error = match response {
        Ok(None) => return None,
        Ok(Some(response)) => {
            match codec::decode::<Vec<GuardedResult>>(&response, MESSAGE_BYTES_MAX) {
                Ok(results) if (1..=jobs.len()).contains(&results.len()) => return Some(results),
                _ => ProposeError::Unknown { why: "the leader's response can't be decoded" },
            }
        }
        Err(error) => error,
    };
    if jobs.iter().all(|job| is_repeatable(job)) {
        return None;
    }
    let error = failure_to_error(failures::from_propose_error(&error, None));
    Some(vec![Err(error); jobs.len()])
}

/// Completes once the leader has been replaced or is out of reach, but no sooner than an ordinary
/// script times out. It ends the longer wait of a rate limiter's script.
async fn loss_of_leader(node: &Node) {
    let leader = failures::leader_address(node);
    loop {
        sleep(SCRIPT_WAIT_MAX).await;
        let deadline = Instant::now() + COMMAND_TIMEOUT;
        let is_connected = catch_up(node, deadline).await.is_ok();
        sleep_until(deadline).await;
        if !is_connected || failures::leader_address(node) != leader {
            return;
        }
    }
}

/// Returns whether a relayed call is meant for [`handle_call`].
pub(crate) fn is_call(call: &[u8]) -> bool {
    call.starts_with(CALL_HEADER)
}

/// Runs the jobs that another node has relayed, and returns their encoded results. Returns `None`
/// if no job ran, so that the sender can run them itself.
pub(crate) async fn handle_call(
    scripts: &Arc<Scripts>,
    services: &Arc<Services>,
    call: &[u8],
) -> Option<Bytes> {
    let Call { tenant, db, subjects, jobs } =
        codec::decode(call.strip_prefix(CALL_HEADER)?, CALL_BYTES_MAX).ok()?;
    let relay_term = Some(services.node.leader_term()?);
    check_not_stalled(&services.node, Instant::now()).ok()?;

    // Don't run the forwarded scripts if this node's `redis_subjects` rules differ from the sending
    // node's. The written keys could be linked to different users, so that logging a user out might
    // miss them.
    if subjects != scripts.subjects.subjects_reply(&tenant) {
        return None;
    }

    let mut memory = scripts.pinned_memory.new_reservation(Some(&tenant));
    memory.add(call.len()).ok()?;

    // The sending node has already authorized its client and applied the rate limits.
    let requester = services.admission.requester(&Arc::new(Caller::relay()));
    let action = Action::method(METHOD).with_limit_policy(LimitPolicy::Never);
    let permit = services.admission.admit(&requester, Some(tenant.as_str()), action).ok()?;
    let _in_flight = services.track_operations(jobs.len());

    let make_job = |(items, guards)| ScriptJob {
        relay_term,
        ..ScriptJob::new(items, guards, DisconnectFlag::default(), permit.clone())
    };
    let jobs = jobs.into_iter().map(make_job).collect();
    let may_relay = false;
    let results = scripts.run_or_relay(services, &tenant, db, jobs, may_relay).await;
    if results.is_empty() {
        return None;
    }
    Some(codec::encode(&results).into())
}
