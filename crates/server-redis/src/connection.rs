//! Serves one Redis connection: reads requests and replies to them in order.
//!
//! Commands on keys that arrive together run together: one read for all of them, or one entry.

pub(crate) mod eval;
pub(crate) mod handshake;
mod info;
pub(crate) mod key_commands;
pub(crate) mod key_owner;
mod many_keys;
mod output;
mod scan;
mod script_texts;
pub(crate) mod sentinel_cluster;
mod subscribe;
pub(crate) mod transaction;
pub(crate) mod unsupported;

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::{BufMut as _, Bytes, BytesMut};
use jeton_core::command::{RedisCommandSpec, RedisError};
use jeton_core::identity::{Grant, Role};
use jeton_core::ids::TenantId;
use jeton_core::reply::RedisAnswer;
use jeton_server_base::access::Caller;
use jeton_server_base::admission::{Action, Permit};
use jeton_server_base::calls::local_state::{catch_up, read_state};
use jeton_server_base::connections::accept::Connection;
use jeton_server_base::connections::limit::ConnectionSlot;
use jeton_wire::resp::{REQUEST_BYTES_MAX, REQUEST_WORDS_MAX, Request, Requests, Version};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::watch;
use tokio::time::Instant;
use tonic::transport::server::Connected as _;

use crate::channels::Subscriber;
use crate::command_table::{self, lower};
use crate::connection::eval::{EVAL, is_script};
use crate::connection::key_commands::CommandGroup;
use crate::connection::many_keys::may_need_parts;
use crate::connection::output::Output;
use crate::connection::subscribe::subscription_command;
use crate::connection::transaction::{Queue, Watched};
use crate::errors::error_of;
use crate::lua::Departure;
use crate::proposal::{METHOD, PATIENCE};
use crate::server::RedisServer;

/// The tenant of clients that name none.
const TENANT: &str = "default";
/// How long a connection beyond the limit waits for another one to close.
const CONNECTION_WAIT: Duration = Duration::from_millis(400);
/// The error for a connection beyond the limit.
const TOO_MANY_CLIENTS: &str = "ERR max number of clients reached: use another node";
/// The error for a client that must log in first.
const NOT_LOGGED_IN: &str = "NOAUTH Authentication required.";
/// Maximum requests per batch.
const REQUESTS_MAX: usize = 1_000;
/// Bytes that are read at once.
const READ_BYTES: usize = 16 * 1024;
/// Bytes of later requests that are read while a script waits or runs.
const READ_AHEAD_BYTES: usize = 2 * READ_BYTES;

/// The reply to a command, or its error.
type CommandResult = Result<RedisAnswer, RedisError>;

/// The state of one client connection.
pub(super) struct Session {
    pub(super) server: Arc<RedisServer>,
    pub(super) slot: Arc<ConnectionSlot>,
    pub(super) caller: Arc<Caller>,
    /// The tenant, once the client has logged in.
    tenant: Option<TenantId>,
    pub(super) db: u8,
    pub(super) version: Version,
    pub(super) number: u64,
    /// The name from `CLIENT SETNAME`.
    pub(super) name: Bytes,
    pub(super) library: String,
    /// The open transaction, if any.
    pub(super) queue: Option<Queue>,
    pub(super) watched: Watched,
    /// Whether the connection is closed after the current reply.
    pub(super) ends: bool,
    pub(super) departure: Departure,
    /// When the current requests were read.
    received: Instant,
    /// The permits of the next scripts of a pipeline: each counts once towards the limits.
    admitted: Vec<Permit>,
    /// The connection's subscriptions, if any.
    subscriber: Option<Subscriber>,
}

impl Session {
    pub(super) fn new(server: Arc<RedisServer>, connection: &Connection) -> Self {
        let slot = connection.connect_info();
        let number = server.number();
        Self {
            server,
            caller: Arc::new(Caller::with_key(b"", &slot.remote)),
            slot,
            tenant: None,
            db: 0,
            version: Version::Two,
            number,
            name: Bytes::new(),
            library: String::new(),
            queue: None,
            watched: Watched::default(),
            ends: false,
            departure: Departure::default(),
            received: Instant::now(),
            admitted: Vec::new(),
            subscriber: None,
        }
    }

    /// Resets the connection's state, except for its library.
    pub(super) fn reset(&mut self) {
        self.caller = Arc::new(Caller::with_key(b"", &self.slot.remote));
        self.tenant = None;
        self.subscriber = None;
        self.db = 0;
        self.version = Version::Two;
        self.name = Bytes::new();
        self.queue = None;
        self.watched = Watched::default();
    }

    /// Serves the connection until it ends.
    pub(super) async fn run(mut self, connection: Connection, mut closing: watch::Receiver<bool>) {
        let slot = Arc::clone(&self.slot);
        let mut out = Output { connection, slot, bytes: Vec::new() };
        if !self.slot.is_within_limit() && !self.slot.wait(Instant::now() + CONNECTION_WAIT).await {
            self.version.write(&RedisError::new(TOO_MANY_CLIENTS).into(), &mut out.bytes);
            // The client may have gone.
            let _ = out.send().await;
            return;
        }
        let mut requests = Requests::default();
        let mut arrived = BytesMut::new();
        // Accounts for the largest incomplete request in the current buffer.
        let mut input = self.server.pinned.claim(None);
        let mut closed = pin!(closing.wait_for(|closing| *closing));
        while self.forward_messages(&mut out).await.is_ok() {
            let mut taken = Vec::new();
            let mut broken = None;
            while taken.len() < REQUESTS_MAX {
                match requests.next(&mut arrived) {
                    Ok(Some(request)) => taken.push(request),
                    Ok(None) => break,
                    Err(error) => {
                        broken = Some(RedisError::new(&format!("ERR {error}")));
                        break;
                    }
                }
            }
            let incomplete = arrived.len() + requests.kept_bytes();
            if taken.is_empty() && incomplete > input.bytes() {
                broken = broken.or(input.set_for(self.tenant.as_ref(), incomplete).err());
            }
            if taken.is_empty() && broken.is_none() {
                // Use spare capacity first: a retained argument pins its whole buffer.
                if arrived.capacity() - arrived.len() < READ_BYTES / 4 {
                    arrived.reserve(READ_BYTES);
                }
                let read = tokio::select! {
                    biased;
                    _ = &mut closed => return,
                    read = out.connection.read_buf(&mut arrived) => read,
                    () = self.news() => continue,
                };
                self.received = Instant::now();
                match read {
                    Ok(1..) => continue,
                    _ => return,
                }
            }
            if !self.is_within_limit(&taken) {
                taken.clear();
                broken = Some(RedisError::new(TOO_MANY_CLIENTS));
            }
            // A stopping node waits until these replies are sent.
            let _begun = self.server.services.get().map(|it| it.begin(taken.len()));
            let mut answered = self.answer(taken, &mut arrived, &mut out).await;
            if let Some(error) = broken {
                answered = answered.and(self.reply(&mut out, error.into()).await);
                self.ends = true;
            }
            if answered.is_err() || out.send().await.is_err() || self.ends {
                // The client may have gone.
                let _ = out.connection.shutdown().await;
                return;
            }
            if input.bytes() > READ_BYTES && requests.kept_bytes() == 0 {
                // The buffer would stay as large as the largest request.
                arrived = BytesMut::from(&arrived[..]);
                input = self.server.pinned.claim(None);
            }
        }
    }

    /// Whether the connection is within the limit, so that these complete requests may pass.
    /// Without access control, any of them identifies its caller.
    fn is_within_limit(&self, requests: &[Request]) -> bool {
        if !self.server.access.is_on() && !requests.is_empty() {
            self.slot.remote.identify();
        }
        self.slot.is_within_limit()
    }

    async fn answer(
        &mut self,
        requests: Vec<Request>,
        arrived: &mut BytesMut,
        out: &mut Output,
    ) -> io::Result<()> {
        let mut group = CommandGroup::default();
        let mut requests = requests.into_iter().peekable();
        while let Some(request) = requests.next() {
            let (words, is_oversized) = match request {
                Request::Words(words) => (words, false),
                Request::ManyKeys(words) => (words, true),
                Request::TooLarge { words, bytes } => {
                    group.answer(self.refuse_too_large(words, bytes));
                    continue;
                }
            };
            let name = lower(&words[0]);
            let args = &words[1..];
            if let Some(answer) = self.answer_as_subscriber(&name, args) {
                group.answer(answer);
                continue;
            }
            if let Some(spoken) = RedisCommandSpec::find(&name) {
                match &mut self.queue {
                    Some(_) if is_oversized => {
                        let bytes = words.iter().map(Bytes::len).sum();
                        group.answer(self.refuse_too_large(words.len(), bytes));
                    }
                    Some(queue) => group.answer(queue.push(spoken, &words)),
                    None if is_oversized || may_need_parts(&name, args) => {
                        self.run_group(&mut group, out).await?;
                        self.many_keys(spoken, args, out).await?;
                    }
                    None => self.add(&mut group, spoken, &words, out).await?,
                }
                continue;
            }
            self.run_group(&mut group, out).await?;
            if name == "exec" || name.starts_with("eval") {
                let mut commands = vec![words];
                while self.may_run_together(&commands)
                    && let Some(Request::Words(next)) = requests.next_if(is_script)
                {
                    commands.push(next);
                }
                let mut commands = &commands[..];
                while !commands.is_empty() && !self.ends {
                    commands = &commands[self.script_commands(commands, arrived, out).await?..];
                }
            } else if let (Some(change), None) = (subscription_command(&name), &self.queue) {
                self.change_subscriptions(&name, change, args, out).await?;
            } else {
                let answer = self.other_command(&name, args).await;
                self.reply(out, answer).await?;
            }
            if self.ends {
                return Ok(());
            }
        }
        self.run_group(&mut group, out).await
    }

    fn refuse_too_large(&mut self, words: usize, bytes: usize) -> RedisAnswer {
        match &mut self.queue {
            Some(queue) => queue.refuse(too_large(words, bytes)),
            None => too_large(words, bytes).into(),
        }
    }

    /// Runs a prefix of `commands`, which may run scripts, and returns its length. Keeps reading
    /// meanwhile, since only EOF reveals that the client has disconnected.
    async fn script_commands(
        &mut self,
        commands: &[Vec<Bytes>],
        arrived: &mut BytesMut,
        out: &mut Output,
    ) -> io::Result<usize> {
        let departure = self.departure.clone();
        let read_ahead = async {
            while arrived.len() < READ_AHEAD_BYTES {
                let mut room = (&mut *arrived).limit(READ_BYTES);
                if !matches!(out.connection.read_buf(&mut room).await, Ok(1..)) {
                    departure.note();
                    break;
                }
            }
            std::future::pending().await
        };
        let run = async {
            if let Some(answers) = self.scripts_together(commands).await {
                return answers;
            }
            let name = lower(&commands[0][0]);
            let args = &commands[0][1..];
            vec![self.other_command(&name, args).await]
        };
        let answers: Vec<RedisAnswer> = tokio::select! {
            biased;
            answers = run => answers,
            never = read_ahead => never,
        };
        let count = answers.len();
        for answer in answers {
            self.reply(out, answer).await?;
        }
        self.ends |= departure.has_stopped_script();
        // With a full read-ahead buffer, only a failed write reveals a disconnect.
        if arrived.len() >= READ_AHEAD_BYTES {
            out.send().await?;
        }
        Ok(count)
    }

    /// Dispatches a non-key command.
    async fn other_command(&mut self, name: &str, args: &[Bytes]) -> RedisAnswer {
        let begun = Instant::now();
        let answered = match self.connecting(name, args).await {
            Some(answered) => answered,
            None => match self.authorize().await {
                Err(error) => {
                    if name == "exec" {
                        // Otherwise all that follows would be queued, too.
                        self.queue = None;
                        self.watched = Watched::default();
                    }
                    Err(error)
                }
                Ok(tenant) => match name {
                    "exec" => self.exec(&tenant).await,
                    "watch" => self.watch(&tenant, args).await,
                    _ if EVAL.contains(&name) => self.script(&tenant, name, args).await,
                    "scan" | "keys" | "dbsize" | "randomkey" => {
                        self.scan(&tenant, name, args).await
                    }
                    "script" => self.script_texts(&tenant, args).await,
                    "info" => self.info(&tenant, args).await,
                    "pubsub" => self.about_channels(&tenant, args).await,
                    "jeton.owner" => self.key_owner(&tenant, args).await,
                    "jeton.subjects" if args.is_empty() => {
                        Ok(self.server.subjects.entries_of(&tenant))
                    }
                    "time" if args.is_empty() => self.time().await,
                    other => self.about_node(other, args),
                },
            },
        };
        if name == "watch" && self.queue.is_none() && answered.is_err() {
            // The client may have sent the transaction already.
            self.watched.is_changed = true;
        }
        match answered {
            Ok(answer) => {
                self.count(command_table::known(name), begun);
                answer
            }
            Err(error) => error.into(),
        }
    }

    /// Records a completed command in the metrics.
    pub(super) fn count(&self, name: &'static str, begun: Instant) {
        if let Some(services) = self.server.services.get() {
            services.metrics.redis.count(name, begun.elapsed());
        }
    }

    /// Admits a command that counts towards no limit, and returns the tenant whose keys the client
    /// uses. This looks up the client's identity again, and logs it in if it needs no password.
    pub(super) async fn authorize(&mut self) -> Result<TenantId, RedisError> {
        let server = Arc::clone(&self.server);
        let until = Instant::now() + PATIENCE;
        if self.tenant.is_none() && !(server.access.is_on() && self.caller.is_anonymous()) {
            // No password is needed with a client certificate, or without access control.
            return self.log_in(b"", b"").await;
        }
        let admission = &server.services()?.admission;
        let action = Action::method(METHOD);
        let tenant = self.tenant.as_ref();
        match (admission.admit_after_catch_up(&self.caller, tenant, action, until).await, tenant) {
            (Ok(_), Some(tenant)) => Ok(tenant.clone()),
            (Err(failure), Some(_)) => Err(error_of(failure)),
            (_, None) => Err(RedisError::new(NOT_LOGGED_IN)),
        }
    }

    /// Logs the client in. The password is an API key, and the user a tenant.
    pub(super) async fn log_in(
        &mut self,
        user: &[u8],
        password: &[u8],
    ) -> Result<TenantId, RedisError> {
        let until = Instant::now() + PATIENCE;
        let node = self.server.serving()?.node.clone();
        let access = &self.server.access;
        let named = std::str::from_utf8(user).ok().and_then(|user| TenantId::new(user).ok());
        let named = named.filter(|named| named.as_str() != TENANT);
        if !access.is_on() {
            if !password.is_empty() {
                self.server.services()?.metrics.note_unchecked_password();
            }
            if named.is_some() {
                // A tenant that was just created must be found: the default one has other keys.
                catch_up(&node, until).await.map_err(error_of)?;
            }
            // Old URLs have passwords, and perhaps users, that mean nothing here.
            let known = read_state(&node, |rows, _| {
                let Some(id) = named else { return Ok(None) };
                // The apps of a deleted tenant must not go on in the default one.
                let was_deleted = jeton_core::read::was_deleted(rows, &id)?;
                Ok((was_deleted || jeton_core::read::tenant(rows, &id)?.is_some()).then_some(id))
            });
            let known = known.map_err(error_of)?;
            if known.is_none() && !user.is_empty() && user != TENANT.as_bytes() {
                self.server.services()?.metrics.note_unknown_redis_user(self.slot.remote.from);
            }
            let tenant = known.unwrap_or_else(default_tenant);
            self.tenant = Some(tenant.clone());
            return Ok(tenant);
        }
        let caller = Arc::new(Caller::with_key(password, &self.slot.remote));
        let admission = &self.server.services()?.admission;
        let action = Action::method(METHOD);
        let admitted = admission.admit_after_catch_up(&caller, named.as_ref(), action, until).await;
        admitted.map_err(error_of)?;
        let tenant = match named {
            Some(named) => named,
            None => {
                let known = access.who(&caller).map_err(error_of)?;
                only_tenant(known.as_ref().map_or(&[], |known| &known.grants[..]))?
            }
        };
        self.caller = caller;
        self.tenant = Some(tenant.clone());
        Ok(tenant)
    }
}

/// Returns the error for an oversized request.
fn too_large(words: usize, bytes: usize) -> RedisError {
    let limit = if words > REQUEST_WORDS_MAX { "REQUEST_WORDS_MAX" } else { "REQUEST_BYTES_MAX" };
    let words = format!(
        "ERR a command has at most {REQUEST_WORDS_MAX} words and {REQUEST_BYTES_MAX} bytes, this \
         one {words} and {bytes}: name fewer keys at once, and keep pages and files elsewhere"
    );
    RedisError::over_limit(limit, &words)
}

fn default_tenant() -> TenantId {
    TenantId::new(TENANT).expect("a good name")
}

/// Chooses a tenant from an identity's grants when the client names none.
fn only_tenant(grants: &[Grant]) -> Result<TenantId, RedisError> {
    let grants = grants.iter().filter(|grant| grant.role == Role::AuthServer);
    let tenants: Option<Vec<&TenantId>> = grants.map(|grant| grant.tenant.as_ref()).collect();
    match tenants.as_deref() {
        Some([one]) => Ok((*one).clone()),
        // The identity may use all tenants, including the default tenant.
        None => Ok(default_tenant()),
        Some(some) => {
            let names: Vec<_> = some.iter().map(|tenant| tenant.as_str()).collect();
            if names.contains(&TENANT) {
                return Ok(default_tenant());
            }
            let names = names.join(", ");
            Err(RedisError::new(&format!(
                "WRONGPASS this key is for several tenants: name one of {names} as the user"
            )))
        }
    }
}
