//! The other tenant. It logs users out at a steady rate, and takes a lock by Redis scripts.
//!
//! It has a thread of its own, so that building requests doesn't delay it. Each call is timed from
//! when it was due, so a stall counts for every call that it held up.

use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};
use futures::future::try_join_all;
use jeton_client::{
    Check, Client, Config, Cut, Issued, NewFamily, Reach, RedisConnection, Refusal, Tenant,
    Validation,
};
use jeton_core::reply::RedisAnswer;
use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, interval, timeout};

use super::{BYSTANDER, Options};
use crate::world::CLIENT;

/// The lock is taken once for this many revocations.
const REVOCATIONS_PER_LOCK: u32 = 5;
const TAKE: &str = "return redis.call('SET', KEYS[1], ARGV[1], 'NX', 'PX', 600000) and 1 or 0";
const RELEASE: &str = "if redis.call('GET', KEYS[1]) == ARGV[1] \
                       then return redis.call('DEL', KEYS[1]) end return 0";

/// One call of the bystander.
pub struct Sample {
    pub due: Instant,
    pub took: Duration,
    pub error: Option<String>,
}

impl Sample {
    fn new(due: Instant, took: Duration, result: Result<()>) -> Self {
        Self { due, took, error: result.err().map(|error| format!("{error:#}")) }
    }
}

pub struct Samples {
    pub revocations: Vec<Sample>,
    pub locks: Vec<Sample>,
}

pub struct Bystander {
    stop: watch::Sender<bool>,
    thread: JoinHandle<Result<Samples>>,
}

impl Bystander {
    /// Starts the bystander's thread, and waits until its users are logged in.
    pub async fn start(addresses: Vec<String>, options: &Options) -> Result<Self> {
        let (stop, stopped) = watch::channel(false);
        let (begin, begun) = oneshot::channel();
        let per_s = options.revocations_per_s;
        let patience = options.patience;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let thread = std::thread::spawn(move || {
            runtime.block_on(async {
                let every = Duration::from_secs(1) / per_s;
                let users = Arc::new(Users::new(&addresses, per_s as usize * 5, patience).await?);
                let _ = begin.send(());
                let locks = locks(&addresses, every * REVOCATIONS_PER_LOCK, patience, &stopped);
                let (revocations, locks) = tokio::join!(users.log_out(every, &stopped), locks);
                Ok(Samples { revocations, locks })
            })
        });
        let bystander = Self { stop, thread };
        match begun.await {
            Ok(()) => Ok(bystander),
            Err(closed) => Err(bystander.stop().err().unwrap_or_else(|| closed.into())),
        }
    }

    /// Stops the bystander, waits for its calls in flight, and returns the samples.
    pub fn stop(self) -> Result<Samples> {
        self.stop.send_replace(true);
        self.thread.join().map_err(|_| anyhow!("the bystander panicked"))?
    }
}

/// Users who are logged in.
struct Users {
    /// One tenant handle per node, so that a slow follower is detected, too.
    nodes: Vec<Tenant>,
    logins: Mutex<Vec<(String, Issued)>>,
    patience: Duration,
}

impl Users {
    async fn new(addresses: &[String], count: usize, patience: Duration) -> Result<Self> {
        let mut nodes = Vec::new();
        for address in addresses {
            let config = Config::new([address.clone()]).reach(Reach::Configured);
            nodes.push(Client::connect(config).await?.tenant(BYSTANDER)?);
        }
        let users = Self { nodes, logins: Mutex::default(), patience };
        try_join_all((0..count).map(|number| users.log_in(format!("first-{number}")))).await?;
        Ok(users)
    }

    async fn log_in(&self, subject: String) -> Result<()> {
        let family = NewFamily::new(&*subject, CLIENT);
        let issued = self.nodes[0].create_family(family, self.patience).await?;
        self.logins.lock().push((subject, issued));
        Ok(())
    }

    async fn log_out(
        self: Arc<Self>,
        every: Duration,
        stop: &watch::Receiver<bool>,
    ) -> Vec<Sample> {
        let mut ticks = interval(every);
        let mut calls = JoinSet::new();
        while !*stop.borrow() && stop.has_changed().is_ok() {
            let due = ticks.tick().await;
            let users = Arc::clone(&self);
            let number = calls.len();
            calls.spawn(async move {
                let login = users.logins.lock().pop();
                let revoked = users.revoke(number, login.as_ref()).await;
                let took = due.elapsed();
                let rest = async {
                    revoked?;
                    if let Some((_, issued)) = &login {
                        users.check(number, issued).await?;
                    }
                    users.log_in(format!("user-{number}")).await.context("the next login")
                };
                Sample::new(due, took, rest.await)
            });
        }
        calls.join_all().await
    }

    /// Revokes a login. Successive calls cycle through all nodes and revocation methods.
    async fn revoke(&self, number: usize, login: Option<&(String, Issued)>) -> Result<()> {
        let node = &self.nodes[number % self.nodes.len()];
        let patience = self.patience;
        match (login, number / self.nodes.len() % 3) {
            (Some((_, it)), 0) => drop(node.revoke_token(&it.token, CLIENT, patience).await?),
            (Some((_, it)), 1) => drop(node.revoke_family(it.family, None, patience).await?),
            // After a long stall all users are logged out, and the rate must not drop.
            _ => {
                let subject = login.map_or("nobody", |(subject, _)| subject);
                node.revoke_where(Cut::of_subject(subject), patience).await?;
            }
        }
        Ok(())
    }

    /// Checks that another node refuses the revoked token.
    async fn check(&self, number: usize, revoked: &Issued) -> Result<()> {
        let node = &self.nodes[(number + 1) % self.nodes.len()];
        let answer = node.validate(&revoked.token, Check::new(), self.patience).await;
        let answer = answer.context("the check afterwards")?;
        let is_revoked = matches!(answer, Validation::Refused(Refusal::Revoked(_)));
        ensure!(is_revoked, "it took no effect: {answer:?}");
        Ok(())
    }
}

/// Takes and releases a lock at each node in turn. It opens another connection if all are busy.
async fn locks(
    addresses: &[String],
    every: Duration,
    patience: Duration,
    stop: &watch::Receiver<bool>,
) -> Vec<Sample> {
    let mut ticks = interval(every);
    let mut calls = JoinSet::new();
    let pools: Vec<_> =
        addresses.iter().map(|it| Arc::new((it.clone(), Mutex::default()))).collect();
    while !*stop.borrow() && stop.has_changed().is_ok() {
        let due = ticks.tick().await;
        let number = calls.len();
        let pool = Arc::clone(&pools[number % pools.len()]);
        calls.spawn(async move {
            let result = timeout(patience, lock(&pool.0, &pool.1, &format!("lock-{number}"))).await;
            Sample::new(due, due.elapsed(), result.context("no answer").flatten())
        });
    }
    calls.join_all().await
}

async fn lock(address: &str, pool: &Mutex<Vec<RedisConnection>>, name: &str) -> Result<()> {
    let idle = pool.lock().pop();
    let mut connection = match idle {
        Some(connection) => connection,
        None => {
            let mut connection = RedisConnection::connect(address, None).await?;
            let answers = connection.ask(&[vec!["AUTH", BYSTANDER, "any"]]).await?;
            ensure!(answers == [RedisAnswer::Ok], "the login was answered {answers:?}");
            connection
        }
    };
    for script in [TAKE, RELEASE] {
        let answers = connection.ask(&[vec!["EVAL", script, "1", name, "holder"]]).await?;
        ensure!(answers == [RedisAnswer::Int(1)], "the script answered {answers:?}");
    }
    pool.lock().push(connection);
    Ok(())
}
