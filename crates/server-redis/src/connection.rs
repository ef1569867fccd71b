//! Serves one Redis connection: reads requests and replies to them in order.
//!
//! Pipelined commands on keys run as a group: in a single read if none of them writes, and
//! otherwise in a single log entry.

mod cache_tags;
pub(crate) mod eval;
pub(crate) mod handshake;
mod info;
pub(crate) mod key_commands;
pub(crate) mod key_owner;
mod many_keys;
mod output;
mod pubsub;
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
use jeton_core::reply::RedisReply;
use jeton_raft::Node;
use jeton_server_base::access::Caller;
use jeton_server_base::admission::{Action, Permit};
use jeton_server_base::calls::local_state::{catch_up, read_state};
use jeton_server_base::connections::accept::Connection;
use jeton_server_base::connections::limit::ConnectionSlot;
use jeton_wire::resp::{REQUEST_BYTES_MAX, REQUEST_WORDS_MAX, Request, RequestParser, RespVersion};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::watch;
use tokio::time::Instant;
use tonic::transport::server::Connected as _;

use crate::channels::Subscriber;
use crate::command_table::{self, to_lowercase};
use crate::connection::eval::{EVAL_COMMANDS, is_script};
use crate::connection::key_commands::CommandGroup;
use crate::connection::many_keys::may_need_parts;
use crate::connection::output::ReplyBuffer;
use crate::connection::sentinel_cluster::KnownMaster;
use crate::connection::subscribe::subscription_command;
use crate::connection::transaction::{Transaction, WatchedKeys};
use crate::errors::failure_to_error;
use crate::lua::DisconnectFlag;
use crate::proposal::{COMMAND_TIMEOUT, METHOD};
use crate::server::RedisServer;

/// The tenant for clients that don't name a tenant when they log in.
const DEFAULT_TENANT: &str = "default";
/// How long a new connection waits for a free slot when the node is at its connection limit.
const CONNECTION_SLOT_TIMEOUT: Duration = Duration::from_millis(400);
/// The error for a connection beyond the limit.
const TOO_MANY_CLIENTS: &str = "ERR max number of clients reached: use another node";
/// The error for a client that must log in first.
const NOT_LOGGED_IN: &str = "NOAUTH Authentication required.";
/// The maximum number of pipelined requests that a connection parses before it runs them.
const BATCH_REQUESTS_MAX: usize = 1_000;
/// The size of one read from the socket, in bytes.
const READ_BYTES: usize = 16 * 1024;
/// How many bytes of pipelined requests are read ahead while a script waits or runs. Reading ahead
/// detects that the client has disconnected.
const READ_AHEAD_BYTES: usize = 2 * READ_BYTES;

/// The reply to a command, or its error.
type CommandResult = Result<RedisReply, RedisError>;

/// The state of one client connection.
pub(super) struct RedisConnectionState {
    pub(super) server: Arc<RedisServer>,
    /// This connection's share of the node's connection limit, with the client's address.
    pub(super) slot: Arc<ConnectionSlot>,
    pub(super) caller: Arc<Caller>,
    /// The tenant, once the client has logged in.
    tenant: Option<TenantId>,
    pub(super) db: u8,
    /// The RESP protocol version, as selected by `HELLO`.
    pub(super) version: RespVersion,
    pub(super) connection_id: u64,
    /// The name from `CLIENT SETNAME`.
    pub(super) name: Bytes,
    /// The client library's name, from `CLIENT SETINFO`.
    pub(super) library: String,
    /// The open transaction, if any.
    pub(super) transaction: Option<Transaction>,
    pub(super) watched_keys: WatchedKeys,
    /// Whether the connection is closed after the current reply.
    pub(super) should_close: bool,
    pub(super) disconnect: DisconnectFlag,
    /// When the current requests were read.
    received_at: Instant,
    /// The permits of pipelined scripts that have passed the rate limits, but have not run yet. The
    /// next batch reuses these permits, so that no script counts twice towards the limits.
    pending_permits: Vec<Permit>,
    /// The connection's subscriptions, if any.
    subscriber: Option<Subscriber>,
    /// The master that this client knows, if it uses the node as a sentinel.
    known_master: Option<KnownMaster>,
    /// Whether the client has sent `READONLY`, as it does to the replicas of a Redis Cluster.
    expects_replica: bool,
}

impl RedisConnectionState {
    pub(super) fn new(server: Arc<RedisServer>, connection: &Connection) -> Self {
        let slot = connection.connect_info();
        let connection_id = server.next_connection_id();
        Self {
            server,
            caller: Arc::new(Caller::with_key(b"", &slot.remote)),
            slot,
            tenant: None,
            db: 0,
            version: RespVersion::Resp2,
            connection_id,
            name: Bytes::new(),
            library: String::new(),
            transaction: None,
            watched_keys: WatchedKeys::default(),
            should_close: false,
            disconnect: DisconnectFlag::default(),
            received_at: Instant::now(),
            pending_permits: Vec::new(),
            subscriber: None,
            known_master: None,
            expects_replica: false,
        }
    }

    /// Resets the connection to its initial state, for `RESET`. Keeps the client library's name.
    pub(super) fn reset(&mut self) {
        self.caller = Arc::new(Caller::with_key(b"", &self.slot.remote));
        self.tenant = None;
        self.subscriber = None;
        self.known_master = None;
        self.expects_replica = false;
        self.db = 0;
        self.version = RespVersion::Resp2;
        self.name = Bytes::new();
        self.transaction = None;
        self.watched_keys = WatchedKeys::default();
    }

    /// Serves the connection until it ends.
    pub(super) async fn run(mut self, connection: Connection, mut closing: watch::Receiver<bool>) {
        let slot = Arc::clone(&self.slot);
        let mut out = ReplyBuffer::new(connection, slot);
        if !self.slot.is_within_limit()
            && !self.slot.wait_for_permit(Instant::now() + CONNECTION_SLOT_TIMEOUT).await
        {
            self.version.write(&RedisError::new(TOO_MANY_CLIENTS).into(), &mut out.bytes);
            // Ignore a write error: the client may already have disconnected.
            let _ = out.send().await;
            return;
        }

        let mut parser = RequestParser::default();
        let mut buffer = BytesMut::new();
        // Counts the input buffer towards the node's limit on memory held by connections. The
        // reservation grows to the size of the largest partially received request.
        let mut input_memory = self.server.pinned_memory.new_reservation(None);
        let mut shutdown_signal = pin!(closing.wait_for(|closing| *closing));

        while self.forward_messages(&mut out).await.is_ok() {
            let mut batch = Vec::new();
            let mut fatal_error = parse_requests(&mut parser, &mut buffer, &mut batch).err();

            let incomplete_bytes = buffer.len() + parser.buffered_bytes();
            if batch.is_empty() && incomplete_bytes > input_memory.bytes() {
                let reserved = input_memory.resize(self.tenant.as_ref(), incomplete_bytes);
                fatal_error = fatal_error.or(reserved.err());
            }

            // No request is complete: wait for more input, a Pub/Sub message, or shutdown.
            if batch.is_empty() && fatal_error.is_none() {
                reserve_read_space(&mut buffer);
                let read_result = tokio::select! {
                    biased;
                    _ = &mut shutdown_signal => return,
                    read = out.receive(&mut buffer) => read,
                    () = self.wait_for_messages() => continue,
                };
                self.received_at = Instant::now();
                match read_result {
                    Ok(1..) => continue,
                    _ => return,
                }
            }

            if !self.is_within_limit(&batch) {
                batch.clear();
                fatal_error = Some(RedisError::new(TOO_MANY_CLIENTS));
            }

            let stays_open = self.serve_batch(batch, fatal_error, &mut buffer, &mut out).await;
            if !stays_open {
                return;
            }

            if input_memory.bytes() > READ_BYTES && parser.buffered_bytes() == 0 {
                // Replace the buffer, which would otherwise keep the capacity of the largest
                // request.
                buffer = BytesMut::from(&buffer[..]);
                input_memory = self.server.pinned_memory.new_reservation(None);
            }
        }
    }

    /// Runs a batch of requests, and sends the replies. A `fatal_error` is sent last, and closes
    /// the connection. Returns whether the connection stays open.
    async fn serve_batch(
        &mut self,
        batch: Vec<Request>,
        fatal_error: Option<RedisError>,
        buffer: &mut BytesMut,
        out: &mut ReplyBuffer,
    ) -> bool {
        // Count the requests as in flight, so that a shutdown waits for their replies.
        let _in_flight =
            self.server.services.get().map(|services| services.track_operations(batch.len()));
        let mut result = self.handle_requests(batch, buffer, out).await;
        if let Some(error) = fatal_error {
            result = result.and(self.send_reply(out, error.into()).await);
            self.should_close = true;
        }

        // Some libraries read no reply until they have sent a whole transaction. Waiting for them
        // would be a deadlock once the replies have filled the socket.
        let is_in_long_transaction =
            self.transaction.as_ref().is_some_and(|open| open.command_count > BATCH_REQUESTS_MAX);
        if is_in_long_transaction && result.is_ok() && !self.should_close {
            out.send_later();
            return true;
        }

        let is_sent = result.is_ok() && out.send().await.is_ok();
        let stays_open = is_sent && !self.should_close;
        if !stays_open {
            // Ignore an error: the client may already have disconnected.
            let _ = out.connection.shutdown().await;
        }
        stays_open
    }

    /// Returns whether this connection is within the node's connection limit, so that `requests`
    /// may run. The limit favours authenticated clients. Without access control, a client counts as
    /// authenticated once it has sent a complete request.
    fn is_within_limit(&self, requests: &[Request]) -> bool {
        if !self.server.access.is_enabled() && !requests.is_empty() {
            self.slot.remote.mark_identified();
        }
        self.slot.is_within_limit()
    }

    /// Runs a batch of pipelined requests in order, and writes their replies.
    async fn handle_requests(
        &mut self,
        requests: Vec<Request>,
        buffer: &mut BytesMut,
        out: &mut ReplyBuffer,
    ) -> io::Result<()> {
        let mut group = CommandGroup::default();
        let mut requests = requests.into_iter().peekable();
        while let Some(request) = requests.next() {
            // `words` is the command's name, followed by its arguments. `ManyKeys` is a command
            // like `MGET` that exceeds the request limit, but can be split into parts.
            let (words, is_oversized) = match request {
                Request::Command(words) => (words, false),
                Request::ManyKeys(words) => (words, true),
                Request::TooLarge { arg_count, bytes } => {
                    group.push_reply(self.refuse_too_large(arg_count, bytes));
                    continue;
                }
            };

            let command_name = to_lowercase(&words[0]);
            let args = &words[1..];
            if let Some(reply) = self.subscriber_reply(&command_name, args) {
                group.push_reply(reply);
                continue;
            }

            // A command on keys joins the open transaction or the current group.
            if let Some(spec) = RedisCommandSpec::find(&command_name) {
                match &mut self.transaction {
                    Some(_) if is_oversized && !spec.writes => {
                        let bytes = words.iter().map(Bytes::len).sum();
                        group.push_reply(self.refuse_too_large(words.len(), bytes));
                    }
                    Some(transaction) => group.push_reply(transaction.push(spec, &words)),
                    None if is_oversized || may_need_parts(&command_name, args) => {
                        self.run_group(&mut group, out).await?;
                        self.run_multi_key(spec, args, out).await?;
                    }
                    None => self.add_to_group(&mut group, spec, &words, out).await?,
                }
                continue;
            }

            // Any other command must wait for the key commands before it.
            self.run_group(&mut group, out).await?;
            if command_name == "exec"
                && let Some(transaction) = self.take_deletions()
            {
                // Boxed, so that idle connections don't hold memory for this rare command.
                Box::pin(self.exec_deletions(&transaction, out)).await?;
            } else if command_name == "exec" || command_name.starts_with("eval") {
                // Collect the following scripts that may share a log entry with this command.
                let mut commands = vec![words];
                while self.can_extend_batch(&commands)
                    && let Some(Request::Command(next)) = requests.next_if(is_script)
                {
                    commands.push(next);
                }

                // Each call returns how many commands it ran. Continue with the remaining ones.
                let mut commands = &commands[..];
                while !commands.is_empty() && !self.should_close {
                    let ran_count = self.run_script_commands(commands, buffer, out).await?;
                    commands = &commands[ran_count..];
                }
            } else if self.transaction.is_none()
                && let Some(change) = subscription_command(&command_name)
            {
                self.change_subscriptions(&command_name, change, args, out).await?;
            } else {
                let reply = self.dispatch_command(&command_name, args).await;
                self.send_reply(out, reply).await?;
            }

            if self.should_close {
                return Ok(());
            }
        }
        self.run_group(&mut group, out).await
    }

    fn refuse_too_large(&mut self, words: usize, bytes: usize) -> RedisReply {
        match &mut self.transaction {
            Some(transaction) => transaction.refuse(too_large(words, bytes)),
            None => too_large(words, bytes).into(),
        }
    }

    /// Runs one or more of the leading `commands`, which are scripts or `EXEC`, and returns how
    /// many it ran. Keeps reading from the socket meanwhile, because only EOF reveals that the
    /// client has disconnected.
    async fn run_script_commands(
        &mut self,
        commands: &[Vec<Bytes>],
        buffer: &mut BytesMut,
        out: &mut ReplyBuffer,
    ) -> io::Result<usize> {
        let disconnect = self.disconnect.clone();
        let read_ahead = async {
            while buffer.len() < READ_AHEAD_BYTES {
                let mut limited_buffer = (&mut *buffer).limit(READ_BYTES);
                if !matches!(out.connection.read_buf(&mut limited_buffer).await, Ok(1..)) {
                    disconnect.mark_disconnected();
                    break;
                }
            }
            // Never finish, so that only `run` can end the `select!` below.
            std::future::pending().await
        };

        let run = async {
            if let Some(replies) = self.run_script_batch(commands).await {
                return replies;
            }
            let command_name = to_lowercase(&commands[0][0]);
            let args = &commands[0][1..];
            vec![self.dispatch_command(&command_name, args).await]
        };

        let replies: Vec<RedisReply> = tokio::select! {
            biased;
            replies = run => replies,
            never = read_ahead => never,
        };

        let count = replies.len();
        for reply in replies {
            self.send_reply(out, reply).await?;
        }

        self.should_close |= disconnect.has_stopped_script();
        // The read-ahead buffer is full, so the node has stopped reading, and would not notice if
        // the client disconnected. Flush the replies now, because a failed write also reveals a
        // disconnect.
        if buffer.len() >= READ_AHEAD_BYTES {
            out.send().await?;
        }
        Ok(count)
    }

    /// Dispatches a non-key command.
    async fn dispatch_command(&mut self, name: &str, args: &[Bytes]) -> RedisReply {
        let started = Instant::now();
        let result = match self.connection_command(name, args).await {
            Some(result) => result,
            None => self.tenant_command(name, args).await,
        };

        if name == "watch" && self.transaction.is_none() && result.is_err() {
            // `WATCH` failed, but the client may already have pipelined its transaction. Make
            // `EXEC` fail, so that the transaction doesn't run without its keys being watched.
            self.watched_keys.is_changed = true;
        }

        match result {
            Ok(reply) => {
                self.record_command(command_table::metric_label(name), started);
                reply
            }
            Err(error) => error.into(),
        }
    }

    /// Authorizes the client, and runs a non-key command that requires a login.
    async fn tenant_command(&mut self, name: &str, args: &[Bytes]) -> CommandResult {
        let authorization = self.authorize().await;
        if authorization.is_err() && name == "exec" {
            // Discard the transaction, or all following commands would be queued in it.
            self.transaction = None;
            self.watched_keys = WatchedKeys::default();
        }
        let tenant = authorization?;

        match name {
            "exec" => self.exec(&tenant).await,
            "watch" => self.watch(&tenant, args).await,
            _ if EVAL_COMMANDS.contains(&name) => self.eval(&tenant, name, args).await,
            "scan" | "keys" | "dbsize" | "randomkey" => self.scan(&tenant, name, args).await,
            "script" => self.script_command(&tenant, args).await,
            "info" => self.info(&tenant, args).await,
            "pubsub" => self.pubsub(&tenant, args).await,
            "cluster" => self.cluster(args).await,
            "sentinel" => self.sentinel(&tenant, args).await,
            "jeton.owner" => self.key_owner(&tenant, args).await,
            "jeton.subjects" if args.is_empty() => Ok(self.server.subjects.subjects_reply(&tenant)),
            "time" if args.is_empty() => self.time().await,
            other => self.server_command(other, args),
        }
    }

    /// Records a completed command in the metrics.
    pub(super) fn record_command(&self, name: &'static str, started: Instant) {
        if let Some(services) = self.server.services.get() {
            services.metrics.redis.count(name, started.elapsed());
        }
    }

    /// Checks that the client may run commands, and returns its tenant. Doesn't count towards rate
    /// limits. Looks up the client's identity again, and logs the client in if it needs no
    /// password.
    pub(super) async fn authorize(&mut self) -> Result<TenantId, RedisError> {
        let server = Arc::clone(&self.server);
        let deadline = Instant::now() + COMMAND_TIMEOUT;
        let needs_password = || server.access.is_enabled() && self.caller.is_anonymous();
        if self.tenant.is_none() && !needs_password() {
            // No password is needed with a client certificate, or without access control.
            return self.log_in(b"", b"").await;
        }

        let admission = &server.services()?.admission;
        let action = Action::method(METHOD);
        let tenant = self.tenant.as_ref();
        let admitted = admission.admit_after_catch_up(&self.caller, tenant, action, deadline).await;
        let Some(tenant) = tenant else { return Err(RedisError::new(NOT_LOGGED_IN)) };
        admitted.map_err(failure_to_error)?;
        Ok(tenant.clone())
    }

    /// Logs the client in, and returns its tenant. `password` is an API key, and `user` is the
    /// tenant's name.
    pub(super) async fn log_in(
        &mut self,
        user: &[u8],
        password: &[u8],
    ) -> Result<TenantId, RedisError> {
        let deadline = Instant::now() + COMMAND_TIMEOUT;
        let node = self.server.services_if_serving()?.node.clone();
        let access = &self.server.access;
        let requested_tenant = tenant_from_user_name(user);

        if !access.is_enabled() {
            if !password.is_empty() {
                self.server.services()?.metrics.report_unchecked_password();
            }
            if requested_tenant.is_some() {
                // Catch up, so that a newly created tenant is found. Otherwise the client would
                // silently use the default tenant's keys.
                catch_up(&node, deadline).await.map_err(failure_to_error)?;
            }

            // If the Redis user name is not the name of a tenant, use the default tenant. An app's
            // connection URL may still contain the user name of the Redis server that Jeton has
            // replaced.
            let existing = find_tenant(&node, requested_tenant)?;
            let has_custom_user = !user.is_empty() && user != DEFAULT_TENANT.as_bytes();
            if existing.is_none() && has_custom_user {
                self.server.services()?.metrics.report_unknown_redis_user(self.slot.remote.from);
            }
            let tenant = existing.unwrap_or_else(default_tenant);
            self.tenant = Some(tenant.clone());
            return Ok(tenant);
        }

        let caller = Arc::new(Caller::with_key(password, &self.slot.remote));
        let admission = &self.server.services()?.admission;
        let action = Action::method(METHOD);
        let admission_result = admission
            .admit_after_catch_up(&caller, requested_tenant.as_ref(), action, deadline)
            .await;
        admission_result.map_err(failure_to_error)?;

        let tenant = match requested_tenant {
            Some(requested) => requested,
            None => {
                let identity = access.resolve_identity(&caller).map_err(failure_to_error)?;
                implicit_tenant(identity.as_ref().map_or(&[], |identity| &identity.grants[..]))?
            }
        };

        self.caller = caller;
        self.tenant = Some(tenant.clone());
        Ok(tenant)
    }
}

/// Moves complete requests from `buffer` to `batch`, up to [`BATCH_REQUESTS_MAX`]. After a protocol
/// error, `batch` holds the requests that came before the error.
fn parse_requests(
    parser: &mut RequestParser,
    buffer: &mut BytesMut,
    batch: &mut Vec<Request>,
) -> Result<(), RedisError> {
    while batch.len() < BATCH_REQUESTS_MAX {
        match parser.next(buffer) {
            Ok(Some(request)) => batch.push(request),
            Ok(None) => break,
            Err(error) => return Err(RedisError::new(&format!("ERR {error}"))),
        }
    }
    Ok(())
}

fn reserve_read_space(buffer: &mut BytesMut) {
    // Allocate a new read buffer only when the current one is nearly full. Parsed
    // arguments are slices of their buffer, so each old buffer stays in memory as long
    // as any of its arguments does.
    if buffer.capacity() - buffer.len() < READ_BYTES / 4 {
        buffer.reserve(READ_BYTES);
    }
}

/// Returns the error for an oversized request.
fn too_large(words: usize, bytes: usize) -> RedisError {
    let limit_name =
        if words > REQUEST_WORDS_MAX { "REQUEST_WORDS_MAX" } else { "REQUEST_BYTES_MAX" };
    let message = format!(
        "ERR a command has at most {REQUEST_WORDS_MAX} words and {REQUEST_BYTES_MAX} bytes, this \
         one {words} and {bytes}: name fewer keys at once, and keep pages and files elsewhere"
    );
    RedisError::over_limit(limit_name, &message)
}

/// Parses a Redis user name as a tenant. Redis' standard user `default` names no particular tenant.
fn tenant_from_user_name(user: &[u8]) -> Option<TenantId> {
    let name = std::str::from_utf8(user).ok()?;
    let tenant = TenantId::new(name).ok()?;
    if tenant.as_str() == DEFAULT_TENANT { None } else { Some(tenant) }
}

/// Returns the `requested` tenant if it exists. A deleted tenant counts as existing. Otherwise the
/// apps that still log in with its name would silently use the default tenant's keys.
fn find_tenant(node: &Node, requested: Option<TenantId>) -> Result<Option<TenantId>, RedisError> {
    let lookup = read_state(node, |rows, _| {
        let Some(id) = requested else { return Ok(None) };
        let was_deleted = jeton_core::read::was_deleted(rows, &id)?;
        let is_known = was_deleted || jeton_core::read::tenant(rows, &id)?.is_some();
        Ok(is_known.then_some(id))
    });
    lookup.map_err(failure_to_error)
}

fn default_tenant() -> TenantId {
    TenantId::new(DEFAULT_TENANT).expect("the default tenant's name is valid")
}

/// Chooses a tenant from an identity's grants when the client names none.
fn implicit_tenant(grants: &[Grant]) -> Result<TenantId, RedisError> {
    let grants = grants.iter().filter(|grant| grant.role == Role::AuthServer);
    let mut tenants = Vec::new();
    for grant in grants {
        // A grant without a tenant applies to all tenants, including the default tenant.
        let Some(tenant) = &grant.tenant else { return Ok(default_tenant()) };
        tenants.push(tenant);
    }
    if let [only] = tenants[..] {
        return Ok(only.clone());
    }

    let names: Vec<_> = tenants.iter().map(|tenant| tenant.as_str()).collect();
    if names.contains(&DEFAULT_TENANT) {
        return Ok(default_tenant());
    }
    let names = names.join(", ");
    Err(RedisError::new(&format!(
        "WRONGPASS this key is for several tenants: name one of {names} as the user"
    )))
}
