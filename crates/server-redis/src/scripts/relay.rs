//! Relays scripts to the leader, where the scripts of all regions share a draft. Contains both the
//! sending and the receiving side.
//!
//! If each node ran its own scripts, the node nearest to the leader would always change the key
//! first. The leader's entry has its own request id, so the outcome is unknown if the leader fails
//! before it responds. A former leader neither starts nor retries a relayed script.

use std::sync::Arc;

use bytes::Bytes;
use jeton_core::codec;
use jeton_core::command::RedisKeyGuard;
use jeton_core::ids::TenantId;
use jeton_core::reply::RedisAnswer;
use jeton_raft::ProposeError;
use jeton_raft::peer::MESSAGE_BYTES_MAX;
use jeton_server_base::access::Caller;
use jeton_server_base::admission::{Action, Counting};
use jeton_server_base::calls::failures;
use jeton_server_base::services::Services;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::{Item, Job, SCRIPT_WAIT_MAX, Scripts, Turn};
use crate::errors::error_of;
use crate::lua::Departure;
use crate::proposal::{GuardedResult, METHOD, PATIENCE, check_in_time};

/// The header of a relayed call, in the format of [`jeton_server_base::calls::relay`]. A leader
/// that doesn't know the header runs nothing. Any change to [`Call`] needs a new header.
const HEAD: &[u8] = b"\0\x0a/scripts/1";
/// Larger calls are not relayed.
const CALL_BYTES_MAX: usize = 1 << 20;

/// The jobs of one connection, which have the same first key.
#[derive(Serialize, Deserialize)]
struct Call {
    tenant: TenantId,
    db: u8,
    /// The rules by which the caller's node finds the owners of keys.
    subjects: RedisAnswer,
    jobs: Vec<(Vec<Item>, Vec<RedisKeyGuard>)>,
}

/// Sends jobs to the leader. Returns the results of the first jobs (at least one), or `None` if the
/// leader ran none.
pub(super) async fn ask(
    scripts: &Scripts,
    services: &Services,
    (tenant, db, _): &Turn,
    jobs: &[Arc<Job>],
) -> Option<Vec<GuardedResult>> {
    let call = Call {
        tenant: tenant.clone(),
        db: *db,
        subjects: scripts.subjects.entries_of(tenant),
        jobs: jobs.iter().map(|job| (job.items.clone(), job.guards.clone())).collect(),
    };
    let call = Some(codec::encode(&call)).filter(|call| call.len() <= CALL_BYTES_MAX)?;
    let until = Instant::now() + SCRIPT_WAIT_MAX + PATIENCE;
    let answer = services.node.run_at_leader([HEAD, &call].concat().into(), until).await;
    let results = answer.transpose()?.and_then(|answer| {
        let results = codec::decode::<Vec<GuardedResult>>(&answer, MESSAGE_BYTES_MAX).ok();
        let results = results.filter(|results| (1..=jobs.len()).contains(&results.len()));
        results.ok_or(ProposeError::Unknown { why: "the leader's answer can't be read" })
    });
    let failed = |error| vec![Err(error_of(failures::of_proposal(&error, None))); jobs.len()];
    Some(results.unwrap_or_else(failed))
}

/// Returns whether a relayed call is meant for [`handle_call`].
pub(crate) fn is_call(call: &[u8]) -> bool {
    call.starts_with(HEAD)
}

/// Runs another node's jobs, and returns their encoded results. `None`: none of them has run.
pub(crate) async fn answer(
    scripts: &Arc<Scripts>,
    services: &Arc<Services>,
    call: &[u8],
) -> Option<Bytes> {
    let Call { tenant, db, subjects, jobs } =
        codec::decode(call.strip_prefix(HEAD)?, CALL_BYTES_MAX).ok()?;
    let relayed_in = Some(services.node.leads_in()?);
    check_in_time(&services.node, Instant::now()).ok()?;
    // With other rules, a logout might miss the keys that these scripts write.
    if subjects != scripts.subjects.entries_of(&tenant) {
        return None;
    }
    let mut memory = scripts.pinned.claim(Some(&tenant));
    memory.add(call.len()).ok()?;
    // The other node has checked its caller, and has counted the jobs towards all limits.
    let requester = services.admission.requester(&Arc::new(Caller::relay()));
    let action = Action::method(METHOD).counted(Counting::Never);
    let permit = services.admission.admit(&requester, Some(tenant.as_str()), action).ok()?;
    let _begun = services.begin(jobs.len());
    let job = |(items, guards)| Job {
        relayed_in,
        ..Job::new(items, guards, Departure::default(), permit.clone())
    };
    let jobs = jobs.into_iter().map(job).collect();
    let results = scripts.run_unless_moved(services, (&tenant, db), jobs, false).await;
    (!results.is_empty()).then(|| codec::encode(&results).into())
}
