//! Reads keys from a Redis, and never writes there.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use bytes::Bytes;
use jeton_client::{RedisConnection, Tls};
use jeton_core::reply::RedisAnswer;
use percent_encoding::percent_decode_str;
use tokio::time::timeout;
use tonic::transport::Uri;

use crate::input::optional::with;

/// What Jeton's answer to `INFO` contains.
const VERSION: &[u8] = b"jeton_version:";
/// Names that one `SCAN` asks for.
const PAGE: &str = "200";

/// A Redis, its login and its database.
#[derive(PartialEq, Eq)]
pub struct Address {
    host_port: String,
    tls: bool,
    login: Vec<String>,
    pub db: u8,
}

impl Address {
    /// Parses a URL as the libraries of Redis do. The error never contains the password.
    pub fn parse(url: &str) -> Result<Self, &'static str> {
        let uri: Uri = url.trim().parse().map_err(|_| "can't be read")?;
        let tls = match uri.scheme_str() {
            Some("redis") => false,
            Some("rediss") => true,
            _ => return Err("begins with neither redis:// nor rediss://"),
        };
        let authority = uri.authority().ok_or("has no host")?.as_str();
        let (login, _) = authority.rsplit_once('@').unwrap_or_default();
        let (user, password) = login.split_once(':').unwrap_or((login, ""));
        let decode = |text| percent_decode_str(text).decode_utf8_lossy().into_owned();
        let login = [user, password].into_iter().filter(|it| !it.is_empty()).map(decode).collect();
        let db = match uri.path().trim_matches('/') {
            "" => 0,
            db => db.parse().ok().filter(|db| *db < 16).ok_or("has no database from 0 to 15")?,
        };
        let host = uri.host().filter(|host| !host.is_empty()).ok_or("has no host")?;
        let host_port = format!("{host}:{}", uri.port_u16().unwrap_or(6379));
        Ok(Self { host_port, tls, login, db })
    }
}

/// What a key contains.
#[derive(Hash)]
pub struct Value {
    /// The command that writes it, without the key's name.
    pub words: Vec<Bytes>,
}

/// A key as it was at one moment.
pub struct Key {
    pub name: Bytes,
    /// Or the reason why it can't be copied.
    pub value: Result<Value, String>,
    /// What is left of its lifetime.
    pub left: Option<Duration>,
}

/// A connection to a Redis. If it breaks, the import ends: a Redis that comes back may have lost
/// keys, and they would be deleted in the cluster.
pub struct RedisSource {
    connection: RedisConnection,
    patience: Duration,
}

impl RedisSource {
    pub async fn connect(
        address: &Address,
        authorities: Option<PathBuf>,
        patience: Duration,
    ) -> Result<Self> {
        let tls = address.tls.then(|| with!(Tls::new().or_1_2(), authorities = authorities));
        let connecting = RedisConnection::connect(&address.host_port, tls);
        let connection = timeout(patience, connecting).await.map_err(anyhow::Error::from);
        let connection = connection.and_then(|connected| Ok(connected?));
        let connection =
            connection.with_context(|| format!("can't reach Redis at {}", address.host_port))?;
        let mut source = Self { connection, patience };
        let mut greeting = vec![vec!["SELECT".to_owned(), address.db.to_string()]];
        if !address.login.is_empty() {
            let auth = std::iter::once("AUTH".to_owned()).chain(address.login.iter().cloned());
            greeting.insert(0, auth.collect());
        }
        for answer in source.ask(&greeting).await? {
            if let RedisAnswer::Error(error) = answer {
                bail!("Redis refuses the connection: {error}");
            }
        }
        // Apps may use the new URL already, and the variable with them.
        if let Some(RedisAnswer::Text(info)) = source.ask(&[vec!["INFO", "server"]]).await?.pop()
            && info.windows(VERSION.len()).any(|it| it == VERSION)
        {
            bail!("{} is Jeton, not Redis: name the Redis to import from", address.host_port);
        }
        Ok(source)
    }

    async fn ask<W: AsRef<[u8]>>(&mut self, commands: &[Vec<W>]) -> Result<Vec<RedisAnswer>> {
        let answers = timeout(self.patience, self.connection.ask(commands)).await;
        let answers = answers.map_err(anyhow::Error::from).and_then(|answers| Ok(answers?));
        answers.context("lost the connection to Redis; start the import again to continue")
    }

    /// Reads the next names. Returns the next cursor, which is `0` after the last page.
    pub async fn names(&mut self, cursor: &Bytes) -> Result<(Bytes, Vec<Bytes>)> {
        let scan = vec![&b"SCAN"[..], cursor, b"COUNT", PAGE.as_bytes()];
        let Some(RedisAnswer::List(answer)) = self.ask(&[scan]).await?.pop() else {
            bail!("Redis doesn't answer SCAN");
        };
        let Ok([RedisAnswer::Text(next), RedisAnswer::List(names)]) = <[_; 2]>::try_from(answer)
        else {
            bail!("Redis sent an unexpected answer to SCAN");
        };
        Ok((next, names.into_iter().filter_map(text).collect()))
    }

    /// Reads keys. Those that have ended meanwhile are missing.
    pub async fn keys(&mut self, names: Vec<Bytes>) -> Result<Vec<Key>> {
        let types: Vec<_> = names.iter().map(|name| vec![&b"TYPE"[..], name]).collect();
        let types = self.ask(&types).await?;
        let (mut asked, mut commands, mut keys) = (Vec::new(), Vec::new(), Vec::new());
        for (name, kind) in names.into_iter().zip(types) {
            let kind = if let RedisAnswer::Word(kind) = kind { kind } else { "none".into() };
            let (read, write): (&[&'static [u8]], _) = match &*kind {
                "none" => continue,
                "string" => (&[b"GET"], "SET"),
                "hash" => (&[b"HGETALL"], "HSET"),
                "list" => (&[b"LRANGE", b"0", b"-1"], "RPUSH"),
                "set" => (&[b"SMEMBERS"], "SADD"),
                "zset" => (&[b"ZRANGE", b"0", b"-1", b"WITHSCORES"], "ZADD"),
                other => {
                    let value = Err(format!("Jeton keeps no keys of the type {other}"));
                    keys.push(Key { name, value, left: None });
                    continue;
                }
            };
            let mut read: Vec<_> = read.iter().map(|word| Bytes::from_static(word)).collect();
            read.insert(1, name.clone());
            // Value and lifetime belong together.
            commands.push(vec![Bytes::from_static(b"MULTI")]);
            commands.push(read);
            commands.push(vec![Bytes::from_static(b"PTTL"), name.clone()]);
            commands.push(vec![Bytes::from_static(b"EXEC")]);
            asked.push((name, write));
        }
        let answers = self.ask(&commands).await?;
        for ((name, write), answers) in asked.into_iter().zip(answers.chunks_exact(4)) {
            let RedisAnswer::List(executed) = &answers[3] else {
                bail!("Redis refuses to read keys in a transaction: {:?}", answers[3]);
            };
            // Otherwise it has ended or changed its type meanwhile. The next pass will see.
            if let [value, RedisAnswer::Int(left)] = &executed[..]
                && let Some(value) = write_command(write, value.clone())
                && *left != -2
            {
                let left = u64::try_from(*left).ok().map(Duration::from_millis);
                keys.push(Key { name, value: Ok(value), left });
            }
        }
        Ok(keys)
    }
}

fn text(answer: RedisAnswer) -> Option<Bytes> {
    if let RedisAnswer::Text(text) = answer { Some(text) } else { None }
}

/// Returns the command that writes what was read.
fn write_command(command: &'static str, value: RedisAnswer) -> Option<Value> {
    let mut words = vec![Bytes::from_static(command.as_bytes())];
    match value {
        RedisAnswer::Text(text) => words.push(text),
        RedisAnswer::List(parts) => words.extend(parts.into_iter().filter_map(text)),
        _ => return None,
    }
    if command == "ZADD" {
        // It wants the score first.
        words[1..].as_chunks_mut::<2>().0.iter_mut().for_each(|pair| pair.reverse());
    }
    (words.len() > 1).then_some(Value { words })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_mean_what_they_mean_to_libraries() {
        let parse =
            |url| Address::parse(url).ok().map(|it| (it.host_port, it.tls, it.login, it.db));
        let login = |words: &[&str]| words.iter().map(ToString::to_string).collect();
        let one = |host: &str, tls, words, db| Some((host.to_owned(), tls, login(words), db));
        assert_eq!(parse("redis://localhost"), one("localhost:6379", false, &[], 0));
        assert_eq!(parse("redis://:p%40ss@a:1/3"), one("a:1", false, &["p@ss"], 3));
        assert_eq!(parse("rediss://me:it@[::1]:1/"), one("[::1]:1", true, &["me", "it"], 0));
        for wrong in ["", "localhost:6379", "http://a:1", "redis://a:1/16", "redis://a:1/x"] {
            assert_eq!(parse(wrong), None, "{wrong}");
        }
    }
}
