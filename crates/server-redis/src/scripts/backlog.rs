//! Releases the *backlog* of a rate limiter in parts: its jobs or permits that have expired.
//!
//! Bottleneck and Redisson release the whole backlog at the start of each script. Once that exceeds
//! the budget, every call would fail, and the backlog would never shrink. A script can't be split
//! in general, because it is atomic. So for these libraries, a script of our own releases the
//! oldest entries, as an earlier call of the library would have done.
//!
//! Each part is atomic and keeps the limiter's counters right, so a crash needs no repair. One
//! expired entry always remains, so that the library's script still does what follows a release,
//! such as waking up its other clients.

use bytes::Bytes;
use jeton_core::command::RedisError;
use jeton_core::reply::RedisReply;
use tokio::time::Instant;

use super::errors::is_too_large;
use super::key_worker::KeyWorker;
use super::{Item, ScriptJob};
use crate::lua::{BudgetSize, DisconnectFlag, Script, sha1};

/// How to recognize a library's script, and how to release its backlog.
struct Limiter {
    /// Texts that all occur in the library's script.
    markers: &'static [&'static str],
    key_count: usize,
    /// The index of the argument with the caller's time.
    time_argument: usize,
    /// Gets the same keys, that time and a count. Returns how many entries it has released.
    release_script: &'static str,
    part_size: usize,
}

const BOTTLENECK: Limiter = Limiter {
    markers: &["job_expirations_key = KEYS[3]", "client_running_key = KEYS[5]"],
    key_count: 8,
    time_argument: 0,
    release_script: include_str!("backlog/bottleneck.lua"),
    part_size: 1_000,
};

const REDISSON_ACQUIRE: Limiter = Limiter {
    markers: &["RateLimiter is not initialized", "'Bc0I'", "0, tonumber(ARGV[2]) - interval"],
    key_count: 5,
    time_argument: 1,
    release_script: include_str!("backlog/redisson.lua"),
    part_size: 20_000,
};

const REDISSON_AVAILABLE_PERMITS: Limiter = Limiter {
    markers: &["RateLimiter is not initialized", "'Bc0I'", "0, tonumber(ARGV[1]) - interval"],
    time_argument: 0,
    ..REDISSON_ACQUIRE
};

/// The backlog of one rate limiter, as of one call.
struct Backlog<'a> {
    release_script: &'static str,
    keys: &'a [Bytes],
    time: &'a Bytes,
    part_size: usize,
}

impl<'a> Backlog<'a> {
    /// Returns the backlog that `script` releases, if it belongs to a known rate limiter.
    fn of(script: &'a Script) -> Option<Self> {
        let contains =
            |marker: &str| str::from_utf8(&script.text).is_ok_and(|text| text.contains(marker));
        let limiters = [BOTTLENECK, REDISSON_ACQUIRE, REDISSON_AVAILABLE_PERMITS];
        let limiter = limiters.into_iter().find(|limiter| {
            !script.only_reads
                && script.keys.len() == limiter.key_count
                && limiter.markers.iter().copied().all(contains)
        })?;

        Some(Self {
            release_script: limiter.release_script,
            keys: &script.keys,
            time: script.args.get(limiter.time_argument)?,
            part_size: limiter.part_size,
        })
    }

    /// Returns the script that releases the next part.
    fn next_part(&self) -> Script {
        Script {
            digest: sha1(self.release_script.as_bytes()).into(),
            text: self.release_script.into(),
            keys: self.keys.to_vec(),
            args: vec![self.time.clone(), self.part_size.to_string().into()],
            only_reads: false,
        }
    }
}

pub(super) fn is_limiter(item: &Item) -> bool {
    matches!(item, Item::Script(script) if Backlog::of(script).is_some())
}

impl KeyWorker {
    /// Releases the backlogs of a job that has failed with `error`. Returns whether the job should
    /// run again.
    pub(super) async fn release_backlogs(&self, job: &ScriptJob, error: &RedisError) -> bool {
        // A client that always gives up before its script ends would never get rid of its backlog.
        let may_have_backlog = is_too_large(error) || job.disconnect.has_stopped_script();
        if !job.is_limiter || !may_have_backlog {
            return false;
        }

        let backlogs: Vec<_> = job.scripts().filter_map(Backlog::of).collect();
        for backlog in backlogs {
            self.release(backlog, job).await;
        }
        is_too_large(error)
    }

    /// Releases parts until none is left, one fails, or the deadline of `job` passes.
    async fn release(&self, mut backlog: Backlog<'_>, job: &ScriptJob) {
        while backlog.part_size > 0 && Instant::now() < job.deadline() {
            let items = vec![Item::Script(backlog.next_part())];
            let part = ScriptJob {
                is_limiter: true,
                queued_at: job.queued_at,
                ..ScriptJob::new(items, Vec::new(), DisconnectFlag::default(), job.permit.clone())
            };
            // The large budget has its own thread, so the parts delay no ordinary script.
            match self.run_alone(part, BudgetSize::Large).await {
                Some(Ok(Some(replies))) if matches!(replies[..], [RedisReply::Int(1..)]) => {}
                Some(Err(error)) if is_too_large(&error) => backlog.part_size /= 2,
                _ => return,
            }
        }
    }
}
