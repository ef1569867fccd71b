//! The calls that the benchmark times. Each response is verified.

use std::time::Duration;

use anyhow::{Result, ensure};
use futures::TryStreamExt as _;
use futures::future::try_join_all;
use futures::stream::FuturesUnordered;
use jeton_client::{
    Access, Claims, Consistency, NewFamily, NewSession, RotateContext, Rotation, Tenant,
};
use tokio::time::{Instant, sleep_until};

use crate::bench::nodes::{CLIENT, PATIENCE};
use crate::demo::random_seed;

/// The user whose token and session are checked.
const USER: &str = "checked";
/// The number of users who log in and out at each node per round.
const LOGINS: usize = 4;
/// Logins continue for at least this long, because fast calls need more samples.
const LOGINS_FOR: Duration = Duration::from_millis(400);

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
type Timed = (Call, Duration);

pub async fn log_in(at: &Tenant) -> Result<()> {
    Ok(at.create_session(NewSession::new(USER, USER), PATIENCE).await.map(drop)?)
}

/// Checks the token if `nth` is even, and the session otherwise.
pub async fn check(at: &Tenant, nth: u32, within: Duration) -> Result<Timed> {
    let begun = Instant::now();
    let usual = Consistency::default();
    let user = Some(USER);
    let (call, is_active) = if nth.is_multiple_of(2) {
        let client = Some(CLIENT);
        let claims =
            [Claims { subject: user, session: user, jti: user, client, ..Claims::default() }];
        (Call::CheckToken, at.check_access(&claims, usual, within).await?.value == [Access::Active])
    } else {
        (Call::CheckSession, at.get_session(USER, usual, within).await?.value.dead.is_none())
    };
    ensure!(is_active, "a login has ended that nobody has revoked");
    Ok((call, begun.elapsed()))
}

/// Runs checks for `duration`, and returns the latencies at each node.
pub async fn checks(
    nodes: &[Tenant],
    rate: Option<u32>,
    time: Duration,
) -> Result<Vec<Vec<Timed>>> {
    let begun = Instant::now();
    let count = nodes.len() as u32;
    let Some(rate) = rate else {
        let mut all = vec![Vec::new(); nodes.len()];
        for ((place, node), times) in (1..).zip(nodes).zip(&mut all) {
            while times.len() < 2 || begun.elapsed() < time * place / count {
                times.push(check(node, times.len() as u32, PATIENCE).await?);
            }
        }
        return Ok(all);
    };
    let steadily = (0..).zip(nodes).map(|(place, node)| {
        let calls = (0..time.as_secs() as u32 * rate).map(move |nth| async move {
            sleep_until(begun + Duration::from_secs(1) * (nth * count + place) / (rate * count))
                .await;
            check(node, nth, PATIENCE).await
        });
        calls.collect::<FuturesUnordered<_>>().try_collect()
    });
    try_join_all(steadily).await
}

/// Times logins, refreshes and logouts at each node. Logouts run last, so that their messages don't
/// add to the latency of logins.
pub async fn logins(nodes: &[Tenant]) -> Result<Vec<Vec<Timed>>> {
    let logged_in = try_join_all(nodes.iter().map(log_in_and_rotate)).await?;
    try_join_all(nodes.iter().zip(logged_in).map(|(at, (users, mut times))| async move {
        for user in &users[..LOGINS] {
            let begun = Instant::now();
            at.log_out(user, None, PATIENCE).await?;
            times.push((Call::LogOut, begun.elapsed()));
        }
        Ok(times)
    }))
    .await
}

async fn log_in_and_rotate(at: &Tenant) -> Result<(Vec<String>, Vec<Timed>)> {
    let begun = Instant::now();
    let mut users = Vec::new();
    let mut times = Vec::new();
    let mut last = begun;
    let mut lap = |call| times.push((call, std::mem::replace(&mut last, Instant::now()).elapsed()));
    while users.len() < LOGINS || begun.elapsed() < LOGINS_FOR {
        let user = format!("user-{}", random_seed()?);
        let first = at.create_family(NewFamily::new(&*user, CLIENT), PATIENCE).await?.token;
        lap(Call::LogIn);
        let rotated = at.rotate(&first, RotateContext::new(CLIENT), PATIENCE).await?;
        ensure!(matches!(rotated, Rotation::Rotated(_)), "a rotation returned {rotated:?}");
        lap(Call::Rotate);
        users.push(user);
    }
    Ok((users, times))
}
