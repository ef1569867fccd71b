//! The *bystander* is a tenant that sends only normal requests, and that must not be affected by
//! another tenant's expensive requests. It logs users out at a steady rate, and acquires locks with
//! Redis scripts.
//!
//! The bystander has its own thread, so that building the expensive requests doesn't delay it. Each
//! latency is measured from the time at which the call was due, not from when it was sent. So a
//! stall increases the latency of every call that it delayed.

use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};
use futures::future::try_join_all;
use jeton_client::{
    Check, Client, Config, Cut, Issued, NewFamily, Reach, RedisConnection, Refusal, Tenant,
    Validation,
};
use jeton_core::reply::RedisReply;
use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, interval, timeout};

use super::{BYSTANDER, Options};
use crate::world::CLIENT;

/// The tenant with normal requests (the bystander) sends this many revocations for each lock that
/// it acquires.
const REVOCATIONS_PER_LOCK: u32 = 5;
const ACQUIRE_SCRIPT: &str =
    "return redis.call('SET', KEYS[1], ARGV[1], 'NX', 'PX', 600000) and 1 or 0";
const RELEASE_SCRIPT: &str = "if redis.call('GET', KEYS[1]) == ARGV[1] \
                       then return redis.call('DEL', KEYS[1]) end return 0";

/// One measured call of the tenant that sends normal requests: when the call was due, its latency,
/// and its result.
pub struct CallMeasurement {
    pub due: Instant,
    pub latency: Duration,
    pub error: Option<String>,
}

impl CallMeasurement {
    fn new(due: Instant, latency: Duration, result: Result<()>) -> Self {
        Self { due, latency, error: result.err().map(|error| format!("{error:#}")) }
    }
}

pub struct BystanderMeasurements {
    pub revocations: Vec<CallMeasurement>,
    pub locks: Vec<CallMeasurement>,
}

pub struct BystanderTenant {
    stop: watch::Sender<bool>,
    thread: JoinHandle<Result<BystanderMeasurements>>,
}

impl BystanderTenant {
    /// Starts the thread that sends the normal requests of the bystander tenant, and waits until
    /// that tenant's users are logged in.
    pub async fn start(addresses: Vec<String>, options: &Options) -> Result<Self> {
        let (stop, stopped) = watch::channel(false);
        let (ready_sender, ready) = oneshot::channel();
        let revocations_per_s = options.revocations_per_s;
        let response_timeout = options.response_timeout;

        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let thread = std::thread::spawn(move || {
            runtime.block_on(async {
                let call_interval = Duration::from_secs(1) / revocations_per_s;
                // Log in enough users for five seconds of revocations.
                let users = Arc::new(
                    Users::new(&addresses, revocations_per_s as usize * 5, response_timeout)
                        .await?,
                );
                let _ = ready_sender.send(());

                let locks = sample_locks(
                    &addresses,
                    call_interval * REVOCATIONS_PER_LOCK,
                    response_timeout,
                    &stopped,
                );
                let (revocations, locks) =
                    tokio::join!(users.log_out(call_interval, &stopped), locks);
                Ok(BystanderMeasurements { revocations, locks })
            })
        });

        let bystander = Self { stop, thread };
        match ready.await {
            Ok(()) => Ok(bystander),
            // The thread exited before it was ready, so return its error.
            Err(closed) => Err(bystander.stop().err().unwrap_or_else(|| closed.into())),
        }
    }

    /// Stops the bystander, waits for its calls in flight, and returns the samples.
    pub fn stop(self) -> Result<BystanderMeasurements> {
        self.stop.send_replace(true);
        self.thread.join().map_err(|_| anyhow!("the bystander panicked"))?
    }
}

/// The bystander's logged-in users, and the clients that log them out.
struct Users {
    /// One tenant handle for each node. Calls go to every node in turn, so that the test also
    /// detects a slow follower.
    nodes: Vec<Tenant>,
    logins: Mutex<Vec<(String, Issued)>>,
    response_timeout: Duration,
}

impl Users {
    async fn new(addresses: &[String], count: usize, response_timeout: Duration) -> Result<Self> {
        let mut nodes = Vec::new();
        for address in addresses {
            let config = Config::new([address.clone()]).reach(Reach::Configured);
            nodes.push(Client::connect(config).await?.tenant(BYSTANDER)?);
        }

        let users = Self { nodes, logins: Mutex::default(), response_timeout };
        try_join_all((0..count).map(|number| users.log_in(format!("first-{number}")))).await?;
        Ok(users)
    }

    async fn log_in(&self, subject: String) -> Result<()> {
        let family = NewFamily::new(&*subject, CLIENT);
        let issued = self.nodes[0].create_family(family, self.response_timeout).await?;
        self.logins.lock().push((subject, issued));
        Ok(())
    }

    /// Revokes one login every `call_interval`, until `stop` is set. Returns the latency and the
    /// result of each revocation.
    async fn log_out(
        self: Arc<Self>,
        call_interval: Duration,
        stop: &watch::Receiver<bool>,
    ) -> Vec<CallMeasurement> {
        let mut ticks = interval(call_interval);
        let mut calls = JoinSet::new();

        while !*stop.borrow() && stop.has_changed().is_ok() {
            let due = ticks.tick().await;
            let users = Arc::clone(&self);
            let number = calls.len();
            calls.spawn(async move {
                let login = users.logins.lock().pop();
                let revocation_result = users.revoke(number, login.as_ref()).await;
                let latency = due.elapsed();

                // Check that the token is now refused, and log in a new user to replace the revoked
                // one. Neither call counts towards the measured latency of the revocation.
                let follow_up = async {
                    revocation_result?;
                    if let Some((_, issued)) = &login {
                        users.check_revoked(number, issued).await?;
                    }
                    users.log_in(format!("user-{number}")).await.context("the next login")
                };
                CallMeasurement::new(due, latency, follow_up.await)
            });
        }

        calls.join_all().await
    }

    /// Revokes a login. Successive calls cycle through all nodes and revocation methods.
    async fn revoke(&self, number: usize, login: Option<&(String, Issued)>) -> Result<()> {
        let node = &self.nodes[number % self.nodes.len()];
        let response_timeout = self.response_timeout;
        match (login, number / self.nodes.len() % 3) {
            (Some((_, issued)), 0) => {
                node.revoke_token(&issued.token, CLIENT, response_timeout).await?;
            }
            (Some((_, issued)), 1) => {
                node.revoke_family(issued.family, None, response_timeout).await?;
            }
            // Revoke by subject. If the cluster has stalled for a long time, all prepared logins
            // may be used up. Then revoke a subject that doesn't exist, so that revocations
            // continue at the same rate.
            _ => {
                let subject = login.map_or("nobody", |(subject, _)| subject);
                node.revoke_where(Cut::of_subject(subject), response_timeout).await?;
            }
        }
        Ok(())
    }

    /// Checks that the revoked token is refused by a different node than the one that received the
    /// revocation.
    async fn check_revoked(&self, number: usize, revoked: &Issued) -> Result<()> {
        let node = &self.nodes[(number + 1) % self.nodes.len()];
        let response = node.validate(&revoked.token, Check::new(), self.response_timeout).await;
        let response = response.context("can't validate the revoked token")?;
        let is_revoked = matches!(response, Validation::Refused(Refusal::Revoked(_)));
        ensure!(is_revoked, "the token is not revoked: {response:?}");
        Ok(())
    }
}

/// Acquires and releases a lock every `call_interval`, each time through the next node, until
/// `stop` is set. Returns the latency and the result of each attempt.
async fn sample_locks(
    addresses: &[String],
    call_interval: Duration,
    response_timeout: Duration,
    stop: &watch::Receiver<bool>,
) -> Vec<CallMeasurement> {
    let mut ticks = interval(call_interval);
    let mut calls = JoinSet::new();
    let pools: Vec<_> =
        addresses.iter().map(|address| Arc::new((address.clone(), Mutex::default()))).collect();

    while !*stop.borrow() && stop.has_changed().is_ok() {
        let due = ticks.tick().await;
        let number = calls.len();
        let pool = Arc::clone(&pools[number % pools.len()]);
        calls.spawn(async move {
            let result = timeout(
                response_timeout,
                acquire_and_release(&pool.0, &pool.1, &format!("lock-{number}")),
            )
            .await;
            CallMeasurement::new(due, due.elapsed(), result.context("no response").flatten())
        });
    }

    calls.join_all().await
}

/// Acquires and releases the lock `name`. Opens a new connection if `pool` has no idle one.
async fn acquire_and_release(
    address: &str,
    pool: &Mutex<Vec<RedisConnection>>,
    name: &str,
) -> Result<()> {
    let idle_connection = pool.lock().pop();
    let mut connection = match idle_connection {
        Some(connection) => connection,
        None => {
            let mut connection = RedisConnection::connect(address, None).await?;
            let replies = connection.ask(&[vec!["AUTH", BYSTANDER, "any"]]).await?;
            ensure!(replies == [RedisReply::Ok], "AUTH returned {replies:?}");
            connection
        }
    };

    for script in [ACQUIRE_SCRIPT, RELEASE_SCRIPT] {
        let replies = connection.ask(&[vec!["EVAL", script, "1", name, "holder"]]).await?;
        ensure!(replies == [RedisReply::Int(1)], "the script returned {replies:?}");
    }

    pool.lock().push(connection);
    Ok(())
}
