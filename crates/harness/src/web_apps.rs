//! A web application with two users. Its requests read their sessions and save them later, while
//! one user logs out, is logged out everywhere, or is erased.
//!
//! Each login is read and saved by a series of requests. The last request delays its save until the
//! logout has finished, and that save must not restore an ended login. Finally, the login is read
//! again to check its state.
//!
//! Web sessions are saved as the adapters in `packages/` do it, Redis sessions by a plain `SET`.

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use futures::future::{try_join, try_join_all};
use jeton_client::{
    Client, Consistency, Cut, Error, NewFamily, NewRecord, RecordUpdate, Refusal, Tenant, digest,
};
use jeton_core::ids::FamilyId;
use jeton_core::reply::RedisReply;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tokio::sync::watch;
use tokio::time::sleep;

use crate::check::check_login;
use crate::history::web::{Access, Ending, LoginHistory, LoginKind, LoginUse, ObservedLogin};
use crate::history::{Call, Tick};
use crate::redis_caller::{RedisCaller, RedisCommandLog};

/// The JSON field of a Redis session that contains the user's id. The nodes must list it in their
/// setting `redis_subjects`.
pub const USER_FIELD: &str = "userId";
/// The kind of the records that store web sessions.
const RECORD_KIND: &str = "web/session";
/// Timeout for one call, long enough to span elections.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);
/// Lifetime of the sessions. It is longer than the test, so that no session expires.
const SESSION_LIFETIME: Duration = Duration::from_secs(3_600);
/// Maximum time between a request's read and its save, in milliseconds.
const REQUEST_DELAY_MS_MAX: u64 = 60;
/// Number of requests per login. The last request delays its save until after the logout.
const REQUESTS_PER_LOGIN: usize = 3;

/// A simulated web application, and its connections to the cluster.
#[derive(Clone, Copy)]
pub struct WebApp<'a> {
    /// The clients through which the application calls the cluster: at least one for each node.
    pub clients: &'a [Client],
    /// The nodes' addresses for Redis connections. `None` skips Redis sessions, for nodes that are
    /// not configured to read [`USER_FIELD`].
    pub redis_nodes: Option<&'a [String]>,
    /// The tenant of the users.
    pub tenant: &'a str,
}

impl WebApp<'_> {
    /// Creates logins for two new users, whose names contain `run_id`, and logs one user out while
    /// requests use all logins. Returns the number of calls.
    ///
    /// # Errors
    /// Fails if an ended login becomes active again, or an unrelated login ends.
    pub async fn run(self, run_id: u64) -> Result<usize> {
        let mut rng = StdRng::seed_from_u64(run_id);
        let ending = [Ending::Logout, Ending::Revocation, Ending::Erasure][rng.random_range(0..3)];
        let user = format!("visitor-{run_id}");
        let command_log = RedisCommandLog::default();

        // `other_user` is the control: it has the same kinds of logins, and all must stay active.
        let other_user = format!("{user}-neighbour");
        let mut kinds = vec![LoginKind::WebSession, LoginKind::WebSession, LoginKind::Family];
        if self.redis_nodes.is_some() {
            kinds.push(LoginKind::RedisSession);
        }
        let specs = [&user, &other_user].into_iter();
        let specs = specs.flat_map(|user| kinds.iter().map(move |kind| (user, *kind)));
        let logins = specs.enumerate().map(|(number, (user, kind))| {
            Login::create(self, &command_log, user, kind, number, rng.random())
        });
        let mut logins = try_join_all(logins).await?;

        // Log the user out after a random delay, while the simulated web requests are using the
        // logins.
        let first_session = logins[0].history.name.clone();
        let (logout_done_tx, logout_done) = watch::channel(false);
        let logout = async {
            sleep(Duration::from_millis(rng.random_range(0..REQUEST_DELAY_MS_MAX * 2))).await;
            let call = self
                .end_user_logins(
                    ending,
                    &user,
                    &first_session,
                    rng.random_range(0..self.clients.len()),
                )
                .await;
            logout_done_tx.send_replace(true);
            call
        };
        let requests =
            try_join_all(logins.iter_mut().map(|login| login.run_requests(logout_done.clone())));
        let (call, _) = try_join(logout, requests).await?;

        // Count the logout, and then each login's creation and uses.
        let mut calls = 1;
        let mut violations = Vec::new();
        for Login { user: owner, mut history, .. } in logins {
            // `Ending::Logout` ends only the user's first web session. A revocation or an erasure
            // ends all of the user's logins.
            let is_ended =
                owner == user && (ending != Ending::Logout || history.name == first_session);
            history.ended = is_ended.then_some((ending, call));
            calls += 1 + history.uses.len();
            violations.extend(check_login(&history).violations.iter().map(ToString::to_string));
        }

        ensure!(violations.is_empty(), "{}", violations.join("\n"));
        Ok(calls)
    }

    /// Returns a handle to the tenant that uses the client with this index.
    fn tenant(&self, client: usize) -> Result<Tenant, Error> {
        self.clients[client % self.clients.len()].tenant(self.tenant)
    }

    /// Deletes the web session `name`, or revokes or erases `user`, depending on `ending`. Retries
    /// with the next client until the cluster acknowledges the call.
    async fn end_user_logins(
        &self,
        ending: Ending,
        user: &str,
        name: &str,
        mut client: usize,
    ) -> Result<Call> {
        let invoked = Tick::now();
        loop {
            let tenant = self.tenant(client)?;
            let result = match ending {
                Ending::Logout => tenant
                    .delete_record(RECORD_KIND, digest(name), None, CALL_TIMEOUT)
                    .await
                    .map(drop),
                Ending::Revocation => {
                    tenant.revoke_where(Cut::of_subject(user), CALL_TIMEOUT).await.map(drop)
                }
                Ending::Erasure => {
                    let admin = self.clients[client % self.clients.len()].admin();
                    admin.erase_subject(self.tenant, user, CALL_TIMEOUT).await.map(drop)
                }
            };

            match result {
                Ok(()) => return Ok(Call::since(invoked)),
                Err(Error::Refused(refusal)) => {
                    bail!("{ending:?} of {user} is refused: {refusal:?}")
                }
                Err(_) => client += 1,
            }
            sleep(Duration::from_millis(REQUEST_DELAY_MS_MAX)).await;
        }
    }
}

/// A login, and the requests that use it one after the other.
struct Login<'a> {
    app: WebApp<'a>,
    user: &'a str,
    history: LoginHistory,
    rng: StdRng,
    redis: RedisCaller<'a>,
    /// The family's id, if the login is a family.
    family: FamilyId,
    /// The latest known version of the record, if the login is a web session.
    version: u64,
}

impl<'a> Login<'a> {
    async fn create(
        app: WebApp<'a>,
        command_log: &'a RedisCommandLog,
        user: &'a str,
        kind: LoginKind,
        number: usize,
        seed: u64,
    ) -> Result<Self> {
        let name = format!("sess:{user}:{number}");
        let history = LoginHistory { name, kind, ended: None, uses: Vec::new() };
        let nodes = app.redis_nodes.unwrap_or_default();
        let mut rng = StdRng::seed_from_u64(seed);
        let client_index = rng.random_range(0..app.clients.len());
        let redis = RedisCaller::new(nodes, app.tenant, command_log, client_index);
        // A placeholder, which is replaced below if the login is a family.
        let family = FamilyId([0; 16]);
        let mut login = Self { app, user, history, rng, redis, family, version: 0 };

        let tenant = app.tenant(client_index)?;
        match kind {
            LoginKind::WebSession => {
                login.version = tenant
                    .put_record(login.session_record().create_only(), CALL_TIMEOUT)
                    .await?
                    .version;
            }
            LoginKind::Family => {
                login.family =
                    tenant.create_family(NewFamily::new(user, "web"), CALL_TIMEOUT).await?.family;
            }
            // A `SET` with an unknown outcome could still take effect later, so each retry uses a
            // new Redis key name.
            LoginKind::RedisSession => {
                while login.save_redis_session().await? == ObservedLogin::Unknown {
                    login.history.name.push('+');
                }
            }
        }
        Ok(login)
    }

    /// Simulates requests that read and save the login, and finally reads it through every client.
    async fn run_requests(&mut self, mut logout_done: watch::Receiver<bool>) -> Result<()> {
        let client_count = self.app.clients.len();
        for request in 1..=REQUESTS_PER_LOGIN {
            let client = self.rng.random_range(0..client_count);
            if self.access_login(Access::Read, client).await? != ObservedLogin::Active {
                break;
            }

            sleep(Duration::from_millis(self.rng.random_range(0..REQUEST_DELAY_MS_MAX))).await;
            // The last request, and about half of the other requests, save the session only after
            // the logout has finished. Such a save must not restore an ended login.
            if request == REQUESTS_PER_LOGIN || self.rng.random_bool(0.5) {
                logout_done.wait_for(|is_done| *is_done).await?;
            }
            if self.history.kind != LoginKind::Family {
                self.access_login(Access::Save, client + 1).await?;
            }
        }

        logout_done.wait_for(|is_done| *is_done).await?;
        for client in 0..client_count {
            while self.access_login(Access::Read, client).await? == ObservedLogin::Unknown {
                sleep(Duration::from_millis(REQUEST_DELAY_MS_MAX)).await;
            }
        }
        Ok(())
    }

    /// Reads or saves the login through the client with this index, and records the result in the
    /// history.
    async fn access_login(&mut self, access: Access, client: usize) -> Result<ObservedLogin> {
        let tenant = self.app.tenant(client)?;
        let key = digest(&self.history.name);
        let invoked = Tick::now();
        let consistency = Consistency::Linearizable;

        let observed_login = match (self.history.kind, access) {
            (LoginKind::WebSession, Access::Read) => {
                let read_result =
                    tenant.get_record(RECORD_KIND, key, consistency, CALL_TIMEOUT).await;
                if let Ok(read) = &read_result {
                    self.version = read.value.version;
                }
                classify_response(read_result.map(drop))?
            }
            (LoginKind::WebSession, Access::Save) if self.rng.random_bool(0.5) => {
                let update =
                    RecordUpdate::new(RECORD_KIND, key).value("changed").lifetime(SESSION_LIFETIME);
                classify_response(tenant.update_record(update, CALL_TIMEOUT).await.map(drop))?
            }
            (LoginKind::WebSession, Access::Save) => {
                let put_request = self.session_record().at_version(self.version);
                classify_response(tenant.put_record(put_request, CALL_TIMEOUT).await.map(drop))?
            }
            (LoginKind::Family, _) => {
                let read_result = tenant.get_family(self.family, consistency, CALL_TIMEOUT).await;
                classify_response(read_result.and_then(|read| match read.value.dead {
                    Some(end_reason) => Err(Error::Refused(end_reason)),
                    None => Ok(()),
                }))?
            }
            (LoginKind::RedisSession, Access::Read) => {
                match self.redis.read(&self.history.name).await? {
                    Some(_) => ObservedLogin::Active,
                    None => ObservedLogin::Ended,
                }
            }
            (LoginKind::RedisSession, Access::Save) => self.save_redis_session().await?,
        };

        self.history.uses.push(LoginUse {
            call: Call::since(invoked),
            access,
            seen: observed_login,
        });
        Ok(observed_login)
    }

    fn session_record(&self) -> NewRecord {
        let new = NewRecord::new(RECORD_KIND, digest(&self.history.name));
        new.value("cart").subject(self.user).lifetime(SESSION_LIFETIME)
    }

    async fn save_redis_session(&mut self) -> Result<ObservedLogin> {
        let value = format!(r#"{{"{USER_FIELD}":"{}"}}"#, self.user);
        let lifetime = SESSION_LIFETIME.as_secs().to_string();
        match self.redis.send(&["SET", &self.history.name, &value, "EX", &lifetime]).await? {
            Some(RedisReply::Ok) => Ok(ObservedLogin::Accepted),
            Some(other) => bail!("SET {} got the reply {other:?}", self.history.name),
            None => Ok(ObservedLogin::Unknown),
        }
    }
}

/// Infers the state of a login from a response.
fn classify_response(response: Result<(), Error>) -> Result<ObservedLogin> {
    Ok(match response {
        // A version mismatch shows that the record still exists, so the login is active.
        Ok(()) | Err(Error::Refused(Refusal::VersionMismatch { .. })) => ObservedLogin::Active,
        Err(Error::Refused(Refusal::NotFound | Refusal::Revoked(_))) => ObservedLogin::Ended,
        Err(Error::Refused(refusal)) => bail!("unexpected refusal: {refusal:?}"),
        Err(_) => ObservedLogin::Unknown,
    })
}
