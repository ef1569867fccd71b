//! Handles `SCRIPT`, and looks up the source of a script by its digest for `EVALSHA`.
//!
//! `SCRIPT LOAD` stores a script as a field of a hash, in a database that clients can't select. So
//! loaded scripts are replicated and persisted like any key. A script that is sent with `EVAL` is
//! only cached on the node that received it.

use bytes::Bytes;
use jeton_core::command::{GenericCommand, HashCommand, RedisCommand, RedisError, RunKeys};
use jeton_core::ids::TenantId;
use jeton_core::level::Level;
use jeton_core::limits::KEY_VALUE_BYTES_MAX;
use jeton_core::redis;
use jeton_core::reply::RedisReply;
use jeton_server_base::admission::Permit;

use super::{CommandResult, RedisConnectionState};
use crate::command_table::to_lowercase;
use crate::lua::{Script, sha1};
use crate::proposal::cluster_level;
use crate::scripts::{Item, shebang};

/// The key of the hash that stores loaded scripts.
const SCRIPTS_KEY: Bytes = Bytes::from_static(b"scripts");
/// Maximum stored scripts, so that generated scripts can't fill the disks. Further scripts are only
/// cached.
const STORED_SCRIPTS_MAX: i64 = 1_000;

/// Whether commands change the stored scripts.
#[derive(Clone, Copy, PartialEq, Eq)]
enum StoreAccess {
    Read,
    Write,
}

fn get_script(digest: &str) -> RedisCommand {
    HashCommand::Get { name: SCRIPTS_KEY, field: digest.to_owned().into() }.into()
}

fn has_script(digest: &str) -> RedisCommand {
    HashCommand::Has { name: SCRIPTS_KEY, field: digest.to_owned().into() }.into()
}

fn into_text(mut replies: Vec<RedisReply>) -> Option<Bytes> {
    if let RedisReply::Text(text) = replies.pop()? { Some(text) } else { None }
}

impl RedisConnectionState {
    /// Looks up a script's source in this node's cache and state.
    pub(super) fn local_source(&self, tenant: &TenantId, digest: &str) -> Option<Bytes> {
        let cached_script = self.server.scripts.cache.lock().get(tenant, digest);
        if cached_script.is_some() {
            return cached_script;
        }

        let node = &self.server.services().ok()?.node;
        let commands = [get_script(digest)];
        let query_result = node.query(|rows, meta| {
            redis::run_reads(rows, meta.clock, tenant, RunKeys::SCRIPTS_DB, &commands, true)
        });
        let Ok(Ok(replies)) = query_result else { return None };
        into_text(replies)
    }

    /// Looks up a script's source locally, and then with a linearizable read, which also finds a
    /// script that was just loaded through another node.
    pub(super) async fn find_source(
        &self,
        tenant: &TenantId,
        digest: &str,
    ) -> Result<Option<Bytes>, RedisError> {
        if let Some(text) = self.local_source(tenant, digest) {
            return Ok(Some(text));
        }

        let permit = self.admit_operation(tenant).await?;
        self.run_on_script_store(&permit, tenant, vec![get_script(digest)], StoreAccess::Read)
            .await
            .map(into_text)
    }

    /// Runs commands in the internal Redis database in which `SCRIPT LOAD` stores scripts. Returns
    /// no replies if the cluster's feature [`Level`] doesn't support stored scripts yet.
    async fn run_on_script_store(
        &self,
        permit: &Permit,
        tenant: &TenantId,
        steps: Vec<RedisCommand>,
        access: StoreAccess,
    ) -> Result<Vec<RedisReply>, RedisError> {
        if cluster_level(&self.server.services()?.node) < Level::OF_STORED_SCRIPTS {
            return Ok(Vec::new());
        }
        let run = RunKeys { db: RunKeys::SCRIPTS_DB, steps, whole: true, ..RunKeys::default() };
        let writes = access == StoreAccess::Write;
        Ok(self.run_keys(permit, tenant, run, writes).await?.unwrap_or_default())
    }

    /// Handles `SCRIPT`.
    pub(super) async fn script_command(&self, tenant: &TenantId, args: &[Bytes]) -> CommandResult {
        let [subcommand, args @ ..] = args else { return Err(RedisError::arity("script")) };
        let permit = self.admit_operation(tenant).await?;
        match (&*to_lowercase(subcommand), args) {
            ("load", [text]) => self.load(&permit, tenant, text).await,
            ("exists", digests) => self.scripts_exist(&permit, tenant, digests).await,
            ("flush", _) => self.flush_scripts(&permit, tenant).await,
            ("kill", _) => Err(RedisError::new("NOTBUSY No scripts in execution right now.")),
            _ => Err(RedisError::new("ERR unknown subcommand of SCRIPT")),
        }
    }

    /// Handles `SCRIPT EXISTS`: reports for each digest whether its script is stored or cached.
    async fn scripts_exist(
        &self,
        permit: &Permit,
        tenant: &TenantId,
        digests: &[Bytes],
    ) -> CommandResult {
        let queries = digests.iter().map(|digest| has_script(&to_lowercase(digest))).collect();
        let store_replies =
            self.run_on_script_store(permit, tenant, queries, StoreAccess::Read).await?;

        let cache = &self.server.scripts.cache;
        let mut replies = Vec::new();
        for (index, digest) in digests.iter().enumerate() {
            let is_stored = store_replies.get(index) == Some(&RedisReply::from(true));
            let is_cached = cache.lock().get(tenant, &to_lowercase(digest)).is_some();
            replies.push(RedisReply::from(is_stored || is_cached));
        }
        Ok(RedisReply::List(replies))
    }

    /// Handles `SCRIPT FLUSH`: deletes the tenant's scripts from the store and this node's cache.
    async fn flush_scripts(&self, permit: &Permit, tenant: &TenantId) -> CommandResult {
        let delete = GenericCommand::Delete { names: vec![SCRIPTS_KEY] }.into();
        self.run_on_script_store(permit, tenant, vec![delete], StoreAccess::Write).await?;
        self.server.scripts.cache.lock().flush(tenant);

        // The leader may confirm the deletion before this node has applied it. A linearizable read
        // without commands waits until this node has applied it, too.
        self.run_on_script_store(permit, tenant, Vec::new(), StoreAccess::Read).await?;
        Ok(RedisReply::Ok)
    }

    /// Handles `SCRIPT LOAD`: stores the script in the cluster if possible, and otherwise caches it
    /// on this node.
    async fn load(&self, permit: &Permit, tenant: &TenantId, text: &Bytes) -> CommandResult {
        let digest = sha1(text);
        let queries = vec![has_script(&digest), HashCommand::Count { name: SCRIPTS_KEY }.into()];
        let replies = self.run_on_script_store(permit, tenant, queries, StoreAccess::Read).await?;
        // The replies are `[is_stored, script_count]`, or empty if the feature level is too low.
        let has_capacity = match replies[..] {
            // The script is already stored.
            [RedisReply::Int(1), _] => return Ok(RedisReply::Text(digest.into())),
            [_, RedisReply::Int(..STORED_SCRIPTS_MAX)] => text.len() <= KEY_VALUE_BYTES_MAX,
            _ => false,
        };

        self.check_syntax(permit, tenant, text).await?;

        let is_stored =
            has_capacity && self.try_store_script(permit, tenant, &digest, text).await?;
        if !is_stored {
            self.server.scripts.cache.lock().put(tenant, &digest.as_str().into(), text);
        }
        Ok(RedisReply::Text(digest.into()))
    }

    /// Stores a script in the cluster. Returns `false` if the caller should cache it instead.
    async fn try_store_script(
        &self,
        permit: &Permit,
        tenant: &TenantId,
        digest: &str,
        text: &Bytes,
    ) -> Result<bool, RedisError> {
        let field = digest.to_owned().into();
        let value = text.clone();
        let commands = vec![HashCommand::SetNew { name: SCRIPTS_KEY, field, value }.into()];
        match self.run_on_script_store(permit, tenant, commands, StoreAccess::Write).await {
            Ok(replies) => Ok(!replies.is_empty()),
            // The disk is full. With a cached script, clients can still read or delete keys.
            Err(error) if error.to_string().starts_with("OOM") => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Checks a script's syntax by running it with a `return` prepended, so that it is compiled but
    /// does nothing. It is scheduled like any other script, because compiling needs the same
    /// threads and resource limits.
    async fn check_syntax(
        &self,
        permit: &Permit,
        tenant: &TenantId,
        text: &Bytes,
    ) -> Result<(), RedisError> {
        let (source, _is_read_only) = shebang::parse(text)?;
        let text = [&b"do return end; "[..], &source[..]].concat().into();
        let script = Item::Script(Script { text, only_reads: true, ..Script::default() });
        match self.run_scripts(permit, tenant, vec![script], Vec::new()).await?.as_deref() {
            Some([RedisReply::Error(error)]) => Err(error.clone()),
            _ => Ok(()),
        }
    }
}
