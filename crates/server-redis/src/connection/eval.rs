//! `EVAL`, `EVALSHA` and `SCRIPT`: finds the text of a script, and has it run.

use bytes::Bytes;
use jeton_core::command::{RedisError, RedisKeyGuard};
use jeton_core::ids::TenantId;
use jeton_core::reply::RedisAnswer;
use jeton_server_base::admission::Permit;

use super::{CommandResult, NOT_LOGGED_IN, Session};
use crate::command_table::lower;
use crate::lua::{Script, sha1};
use crate::pinned_memory::{bytes_of, copies};
use crate::proposal::GuardedResult;
use crate::scripts::{Item, Job, shebang};

impl Session {
    pub(crate) async fn script(
        &mut self,
        tenant: &TenantId,
        name: &str,
        args: &[Bytes],
    ) -> CommandResult {
        let script = self.parse_script(tenant, name, args);
        if let Some(queue) = &mut self.queue {
            return match script {
                Ok(script) => Ok(queue.script(script, args)),
                Err(error) => Ok(queue.refuse(error)),
            };
        }
        let script = script?;
        let mut memory = self.server.pinned.claim(Some(tenant));
        memory.add(script.text.len() + bytes_of(&script.keys) + bytes_of(&script.args))?;
        let permit = self.admit_alone(tenant, false).await?;
        let answers = loop {
            let items = vec![Item::Script(script.clone())];
            match self.run_scripts(&permit, tenant, items, self.watched.absent(self.db)).await? {
                Some(answers) => break answers,
                None => self.watched.is_changed = true,
            }
        };

        Ok(answers.into_iter().next().unwrap_or(RedisAnswer::Nil))
    }

    fn parse_script(
        &self,
        tenant: &TenantId,
        name: &str,
        args: &[Bytes],
    ) -> Result<Script, RedisError> {
        let [text, count, rest @ ..] = args else {
            let words = format!("ERR wrong number of arguments for '{name}' command");
            return Err(RedisError::new(&words));
        };
        let count = std::str::from_utf8(count).ok().and_then(|count| count.parse::<i64>().ok());
        let count = count.ok_or(RedisError::NotInteger)?;
        let count = usize::try_from(count)
            .map_err(|_| RedisError::new("ERR Number of keys can't be negative"))?;
        let (keys, args) = rest.split_at_checked(count).ok_or_else(|| {
            RedisError::new("ERR Number of keys can't be greater than number of args")
        })?;
        let cache = &self.server.scripts.cache;
        let (digest, text) = if name.starts_with("evalsha") {
            let digest = lower(text);
            let found = cache.lock().get(tenant, &digest);
            let unknown = || RedisError::new("NOSCRIPT No matching script. Please use EVAL.");
            (digest.into(), found.ok_or_else(unknown)?)
        } else {
            let digest = sha1(text).into();
            let text = cache.lock().put(tenant, &digest, text);
            (digest, text)
        };
        let (text, only_reads) = shebang::parse(&text)?;
        let only_reads = only_reads || name.ends_with("_ro");
        Ok(Script { digest, text, keys: copies(keys), args: copies(args), only_reads })
    }

    /// `SCRIPT`.
    pub(crate) fn script_texts(&self, what: &str, args: &[Bytes]) -> CommandResult {
        let tenant = self.tenant.as_ref().ok_or_else(|| RedisError::new(NOT_LOGGED_IN))?;
        let cache = &self.server.scripts.cache;
        Ok(match (what, args) {
            ("load", [text]) => {
                let digest = sha1(text);
                cache.lock().put(tenant, &digest.as_str().into(), text);
                RedisAnswer::Text(digest.into())
            }
            ("exists", digests) => {
                let is_known = |digest: &str| cache.lock().get(tenant, digest).is_some();
                RedisAnswer::List(digests.iter().map(|it| is_known(&lower(it)).into()).collect())
            }
            ("flush", _) => {
                cache.lock().flush(tenant);
                RedisAnswer::Ok
            }
            ("kill", _) => {
                return Err(RedisError::new("NOTBUSY No scripts in execution right now."));
            }
            _ => return Err(RedisError::new("ERR unknown subcommand of SCRIPT")),
        })
    }

    /// Runs a script or a transaction when its first key is free. `None`: a guard failed.
    pub(crate) async fn run_scripts(
        &self,
        permit: &Permit,
        tenant: &TenantId,
        items: Vec<Item>,
        guards: Vec<RedisKeyGuard>,
    ) -> GuardedResult {
        let job = Job::new(items, guards, self.departure.clone(), permit.clone());
        self.server.scripts.run(self.server.services()?, tenant, self.db, job).await
    }
}
