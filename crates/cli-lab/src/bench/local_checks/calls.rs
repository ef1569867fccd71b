//! The calls that `jeton bench local-checks` times. Each response is verified.

use std::time::Duration;

use anyhow::{Result, ensure};
use futures::TryStreamExt as _;
use futures::future::try_join_all;
use futures::stream::FuturesUnordered;
use jeton_client::{
    Access, Claims, Consistency, NewFamily, NewSession, RotateContext, Rotation, Tenant,
};
use tokio::time::{Instant, sleep_until};

use crate::bench::nodes::{CLIENT, STEP_TIMEOUT};
use crate::demo::random_seed;

/// The subject whose access token and session are checked. It also serves as session id and `jti`.
const USER: &str = "checked";
/// The number of logouts that each round measures at each node. A round measures at least as many
/// logins.
const LOGINS_PER_ROUND: usize = 4;
/// The minimum time for which each round measures logins. Fast logins therefore yield more samples
/// than slow ones.
const LOGIN_PHASE_MIN: Duration = Duration::from_millis(400);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Call {
    CheckToken,
    CheckSession,
    LogIn,
    Rotate,
    LogOut,
}

impl Call {
    pub fn name(self) -> &'static str {
        match self {
            Self::CheckToken => "check a token",
            Self::CheckSession => "check a session",
            Self::LogIn => "log in",
            Self::Rotate => "rotate",
            Self::LogOut => "log out",
        }
    }
}

/// A call, and how long it took.
type Sample = (Call, Duration);

/// Creates the session that [`check`] reads.
pub async fn log_in(tenant: &Tenant) -> Result<()> {
    tenant.create_session(NewSession::new(USER, USER), STEP_TIMEOUT).await?;
    Ok(())
}

/// Times one check: of the access token if `sequence` is even, and of the session otherwise. Fails
/// unless the result is "active".
pub async fn check(tenant: &Tenant, sequence: u32, timeout: Duration) -> Result<Sample> {
    let started_at = Instant::now();
    let consistency = Consistency::default();
    let user = Some(USER);
    let (call, is_active) = if sequence.is_multiple_of(2) {
        let client = Some(CLIENT);
        let claims =
            [Claims { subject: user, session: user, jti: user, client, ..Claims::default() }];
        (
            Call::CheckToken,
            tenant.check_access(&claims, consistency, timeout).await?.value == [Access::Active],
        )
    } else {
        (
            Call::CheckSession,
            tenant.get_session(USER, consistency, timeout).await?.value.dead.is_none(),
        )
    };

    ensure!(is_active, "a login that was never revoked is reported as inactive");
    Ok((call, started_at.elapsed()))
}

/// Runs checks for `duration`, and returns the latencies at each node. `nodes` has one tenant
/// handle per node, pinned to that node. `rate` is in checks per second and node.
pub async fn time_checks(
    nodes: &[Tenant],
    rate: Option<u32>,
    duration: Duration,
) -> Result<Vec<Vec<Sample>>> {
    let started_at = Instant::now();
    let node_count = nodes.len() as u32;

    let Some(rate) = rate else {
        // Without a rate, check in a closed loop at one node after another. Take at least two
        // samples, one for each kind of check.
        let mut per_node = vec![Vec::new(); nodes.len()];
        for ((index, node), samples) in (1..).zip(nodes).zip(&mut per_node) {
            // Each node gets an equal share of `duration`. `index` counts from 1, so the bound is
            // the end of this node's share.
            while samples.len() < 2 || started_at.elapsed() < duration * index / node_count {
                samples.push(check(node, samples.len() as u32, STEP_TIMEOUT).await?);
            }
        }
        return Ok(per_node);
    };

    // With a rate, check at all nodes concurrently, and stagger their calls evenly.
    let node_runs = (0..).zip(nodes).map(|(index, node)| {
        let calls = (0..duration.as_secs() as u32 * rate).map(move |sequence| async move {
            let slot = sequence * node_count + index;
            let slots_per_s = rate * node_count;
            sleep_until(started_at + Duration::from_secs(1) * slot / slots_per_s).await;
            check(node, sequence, STEP_TIMEOUT).await
        });
        calls.collect::<FuturesUnordered<_>>().try_collect()
    });
    try_join_all(node_runs).await
}

/// Measures the latency of logins, refreshes and logouts at each node. Logouts run last, so that
/// the traffic that they cause between nodes doesn't slow down the logins.
pub async fn time_logins(nodes: &[Tenant]) -> Result<Vec<Vec<Sample>>> {
    let logged_in = try_join_all(nodes.iter().map(log_in_and_rotate)).await?;
    try_join_all(nodes.iter().zip(logged_in).map(|(tenant, (users, mut samples))| async move {
        for user in &users[..LOGINS_PER_ROUND] {
            let started_at = Instant::now();
            tenant.log_out(user, None, STEP_TIMEOUT).await?;
            samples.push((Call::LogOut, started_at.elapsed()));
        }
        Ok(samples)
    }))
    .await
}

/// Logs in at least [`LOGINS_PER_ROUND`] new users, and rotates each one's token once. Returns the
/// users' names and the latencies.
async fn log_in_and_rotate(tenant: &Tenant) -> Result<(Vec<String>, Vec<Sample>)> {
    let started_at = Instant::now();
    let mut users = Vec::new();
    let mut samples = Vec::new();
    let mut call_started_at = started_at;
    // Each sample is the time since the previous sample, or since the start.
    let mut record_latency = |call| {
        samples.push((call, call_started_at.elapsed()));
        call_started_at = Instant::now();
    };

    while users.len() < LOGINS_PER_ROUND || started_at.elapsed() < LOGIN_PHASE_MIN {
        let user = format!("user-{}", random_seed()?);
        let first_token =
            tenant.create_family(NewFamily::new(&*user, CLIENT), STEP_TIMEOUT).await?.token;
        record_latency(Call::LogIn);

        let rotation =
            tenant.rotate(&first_token, RotateContext::new(CLIENT), STEP_TIMEOUT).await?;
        ensure!(matches!(rotation, Rotation::Rotated(_)), "a rotation returned {rotation:?}");
        record_latency(Call::Rotate);
        users.push(user);
    }
    Ok((users, samples))
}
