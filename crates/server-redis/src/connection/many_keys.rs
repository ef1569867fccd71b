//! Splits `DEL`, `MGET` and similar commands with too many keys for one entry or read. Session
//! stores use them to list or clear all sessions. Each part is atomic, but the whole command is
//! not.

use std::io;

use bytes::Bytes;
use jeton_core::command::{RedisCommandSpec, RedisError};
use jeton_core::limits::KEY_NAME_BYTES_MAX;
use jeton_core::reply::RedisAnswer;
use jeton_server_base::admission::Counting;
use jeton_wire::resp::{MANY_KEYS, REQUEST_BYTES_MAX, REQUEST_WORDS_MAX};
use tokio::time::Instant;

use super::{CommandResult, Output, Session};
use crate::pinned_memory::Claim;

/// Keys in a part. A command with more keys is also divided if their values are too large together.
const PART_KEYS: usize = 500;

pub(super) fn may_need_parts(name: &str, args: &[Bytes]) -> bool {
    args.len() > PART_KEYS && MANY_KEYS.contains(&name)
}

fn fits_a_request(names: &[Bytes]) -> bool {
    names.len() < REQUEST_WORDS_MAX
        && names.iter().map(Bytes::len).sum::<usize>() <= REQUEST_BYTES_MAX
}

impl Session {
    pub(super) async fn many_keys(
        &mut self,
        spoken: &'static RedisCommandSpec,
        names: &[Bytes],
        out: &mut Output,
    ) -> io::Result<()> {
        let begun = Instant::now();
        let mut memory = self.server.pinned.claim(None);
        let answer = self.run_in_parts(spoken, names, &mut memory).await;
        self.count(spoken.name, begun);
        self.reply(out, answer.unwrap_or_else(RedisAnswer::Error)).await
    }

    async fn run_in_parts(
        &mut self,
        spoken: &'static RedisCommandSpec,
        all: &[Bytes],
        memory: &mut Claim,
    ) -> CommandResult {
        if let Some(long) = all.iter().find(|name| name.len() > KEY_NAME_BYTES_MAX) {
            return Err(RedisError::NameTooLong { bytes: long.len() as u64 });
        }
        let tenant = self.authorize().await?;
        let counting = if spoken.writes { Counting::AsRevocation } else { Counting::Always };
        let permit = self.admit_or_hold(&tenant, counting, false).await?;
        let mut most = if fits_a_request(all) { all.len() } else { PART_KEYS };
        let mut done = 0;
        let mut sum = 0;
        let mut values = Vec::new();
        while done < all.len() {
            let part = &all[done..all.len().min(done + most)];
            let step = [spoken.parse(part, 0)?];
            let ran = match self.authorize().await {
                Err(error) => Err(error),
                Ok(_) if fits_a_request(part) => {
                    self.run_steps(&permit, &tenant, &step, spoken.writes).await
                }
                Ok(_) => Err(RedisError::TooMuch),
            };
            match ran.and_then(|mut ran| ran.pop().ok_or(RedisError::TooMuch)) {
                Ok(RedisAnswer::Int(count)) => sum += count,
                Ok(RedisAnswer::List(more)) => {
                    let bytes = more.iter().map(|it| size_of_val(it) + it.bytes()).sum::<usize>();
                    memory.set_for(Some(&tenant), memory.bytes() + bytes)?;
                    values.extend(more);
                }
                Ok(RedisAnswer::Error(error)) | Err(error) => match error {
                    RedisError::TooMuch | RedisError::TooCostly if most > 1 => {
                        most = PART_KEYS.min(most / 2);
                        continue;
                    }
                    error if done > 0 && spoken.writes => return Err(half_done(done, &error)),
                    error => return Err(error),
                },
                Ok(other) => return Ok(other),
            }
            done += part.len();
        }
        Ok(if values.is_empty() { RedisAnswer::Int(sum) } else { RedisAnswer::List(values) })
    }
}

fn half_done(done: usize, why: &RedisError) -> RedisError {
    RedisError::new(&format!(
        "ERR outcome unknown: only the first {done} keys are certainly deleted, so repeat the \
         command ({why})"
    ))
}
