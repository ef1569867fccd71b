//! Writes keys to the cluster, and fails over to another node on errors.

use std::time::Duration;

use anyhow::bail;
use bytes::Bytes;
use jeton_client::{Config, RedisConnection, TenantId, UnixMs};
use jeton_core::command::RedisError;
use jeton_core::reply::RedisAnswer;
use tokio::time::{Instant, sleep, timeout};

use super::clock::ClusterClock;
use super::keys::{command, texts};

/// Delay before a retry.
const PAUSE: Duration = Duration::from_millis(100);
/// Prefixes of retryable errors: an unavailable node, or an unknown outcome.
const PASSING: [&str; 3] = ["CLUSTERDOWN", "LOADING", "ERR outcome unknown"];

/// A Redis-protocol connection to the tenant that receives the keys.
pub struct ClusterTarget {
    config: Config,
    tenant: TenantId,
    db: u8,
    /// The timeouts for one attempt, and for all attempts together.
    patience: Duration,
    pub outage_max: Duration,
    connection: Option<RedisConnection>,
}

impl ClusterTarget {
    pub fn new(config: Config, tenant: TenantId, db: u8, patience: Duration) -> Self {
        Self { config, tenant, db, patience, outage_max: patience, connection: None }
    }

    /// Pipelines commands, and retries on transient errors. A command may run more than once.
    pub async fn ask<W: AsRef<[u8]>>(
        &mut self,
        commands: &[Vec<W>],
    ) -> anyhow::Result<Vec<RedisAnswer>> {
        if commands.is_empty() {
            return Ok(Vec::new());
        }
        let until = Instant::now() + self.outage_max;
        loop {
            let why = match timeout(self.patience, self.try_once(commands)).await {
                Ok(Ok(answers)) => match answers.iter().find_map(transient_error) {
                    None => return Ok(answers),
                    Some(why) => why,
                },
                Ok(Err(error)) => error.to_string(),
                Err(_) => "no answer in time".to_owned(),
            };
            self.connection = None;
            if Instant::now() >= until {
                bail!("the cluster refused the keys: {why}");
            }
            sleep(PAUSE).await;
        }
    }

    /// Reads the cluster's current time with `TIME`. The status reports only the last write's time.
    pub async fn clock(&mut self) -> anyhow::Result<ClusterClock> {
        let answers = self.ask(&[vec!["TIME"]]).await?;
        let number = |text| str::from_utf8(text).ok()?.parse::<u64>().ok();
        if let [RedisAnswer::List(time)] = &answers[..]
            && let [RedisAnswer::Text(seconds), RedisAnswer::Text(micros)] = &time[..]
            && let Some((seconds, micros)) = number(seconds).zip(number(micros))
        {
            return Ok(ClusterClock(UnixMs(seconds * 1_000 + micros / 1_000), Instant::now()));
        }
        bail!("the node sent an unexpected reply to TIME: {answers:?}")
    }

    /// Pipelines commands that must return integers.
    pub async fn numbers(&mut self, commands: &[Vec<Bytes>]) -> anyhow::Result<Vec<u64>> {
        let number = |answer| match answer {
            RedisAnswer::Int(number) => Ok(number.unsigned_abs()),
            RedisAnswer::Error(error) => bail!("the cluster refused the keys: {error}"),
            other => bail!("the node answered {other:?}"),
        };
        self.ask(commands).await?.into_iter().map(number).collect()
    }

    /// Returns, for each name, whether the tenant has the key, even if a suspension hides it.
    pub async fn has_keys(&mut self, names: &[&Bytes]) -> anyhow::Result<Vec<bool>> {
        let questions: Vec<_> = names.iter().map(|name| command("EXISTS", name)).collect();
        let counts = self.numbers(&questions).await?;
        let mut found: Vec<bool> = counts.into_iter().map(|count| count > 0).collect();
        let missing: Vec<usize> = (0..names.len()).filter(|&index| !found[index]).collect();
        let questions: Vec<_> =
            missing.iter().map(|&index| command("JETON.OWNER", names[index])).collect();
        let suspended = RedisAnswer::Text("SUSPENDED".into());
        for (index, answer) in missing.into_iter().zip(self.ask(&questions).await?) {
            found[index] =
                matches!(answer, RedisAnswer::List(fields) if fields.get(1) == Some(&suspended));
        }
        Ok(found)
    }

    /// Lists the next names, including those that a suspension hides. Returns the next cursor,
    /// unless this was the last page.
    pub async fn scan(&mut self, cursor: &Bytes) -> anyhow::Result<(Option<Bytes>, Vec<Bytes>)> {
        let mut answers = self.ask(&[command("SCAN COUNT 200 INCLUDE SUSPENDED", cursor)]).await?;
        // Nodes before release 0.4.0 don't support `INCLUDE SUSPENDED`.
        if answers == [RedisAnswer::from(RedisError::new(&RedisError::Syntax.to_string()))] {
            answers = self.ask(&[command("SCAN COUNT 200", cursor)]).await?;
        }
        let [RedisAnswer::List(page)] = &answers[..] else { bail!("SCAN failed: {answers:?}") };
        if let [RedisAnswer::Text(next), names] = &page[..]
            && let Some(names) = texts(names.clone())
        {
            return Ok(((next != "0").then(|| next.clone()), names));
        }
        bail!("the node doesn't list its keys")
    }

    /// Whether the database has any key, even if a suspension hides it.
    pub async fn has_any_key(&mut self) -> anyhow::Result<bool> {
        let mut cursor = Some(Bytes::from("0"));
        while let Some(at) = cursor {
            let (next, names) = self.scan(&at).await?;
            if !names.is_empty() {
                return Ok(true);
            }
            cursor = next;
        }
        Ok(false)
    }

    async fn try_once<W: AsRef<[u8]>>(
        &mut self,
        commands: &[Vec<W>],
    ) -> std::io::Result<Vec<RedisAnswer>> {
        let connection = match &mut self.connection {
            Some(connection) => connection,
            none => {
                let mut new = RedisConnection::log_in(&self.config, &self.tenant).await?;
                let select = [vec!["SELECT".to_owned(), self.db.to_string()]];
                if let Some(RedisAnswer::Error(error)) = new.ask(&select).await?.pop() {
                    return Err(std::io::Error::other(error.to_string()));
                }
                none.insert(new)
            }
        };
        connection.ask(commands).await
    }
}

fn transient_error(answer: &RedisAnswer) -> Option<String> {
    let RedisAnswer::Error(error) = answer else { return None };
    let error = error.to_string();
    PASSING.iter().any(|begin| error.starts_with(begin)).then_some(error)
}
