//! Distributes numbered work items among concurrent callers.
//!
//! Each caller is a separate task, so that all cores of this machine are used.

use std::future::Future;
use std::sync::Arc;

use anyhow::{Context, Result};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::progress::Progress;

/// Number of concurrent callers for benchmarks in which latency doesn't matter. With more callers,
/// nodes batch more commands into each log entry, which raises throughput.
pub const MANY: u32 = 4_096;

/// Calls `part` for each number below `parts`, with `callers` concurrent calls, and reports
/// progress. Starts no call after `deadline`. Returns the results in no particular order, or the
/// first error.
pub async fn each<T, F>(
    doing: &str,
    parts: u32,
    callers: u32,
    until: Option<Instant>,
    part: impl Fn(u32) -> F + Clone + Send + 'static,
) -> Result<Vec<T>>
where
    T: Send + 'static,
    F: Future<Output = Result<T>> + Send,
{
    let progress = Arc::new(Progress::new(parts, until));
    let mut tasks = JoinSet::new();
    for _ in 0..callers.min(parts) {
        let progress = Arc::clone(&progress);
        let part = part.clone();
        tasks.spawn(async move {
            let mut done = Vec::new();
            while let Some(number) = progress.take() {
                done.push(part(number).await?);
                progress.done();
            }
            anyhow::Ok(done)
        });
    }
    let all = async {
        let mut all = Vec::new();
        while let Some(share) = tasks.join_next().await {
            all.append(&mut share.context("a caller panicked")??);
        }
        Ok(all)
    };
    tokio::select! {
        all = all => all,
        never = progress.print(doing) => match never {},
    }
}

#[cfg(test)]
mod tests {
    use anyhow::ensure;

    use super::*;

    #[tokio::test]
    async fn every_part_is_done_once() {
        let mut done = each("parts", 1_000, 7, None, async |part| Ok(part)).await.unwrap();
        done.sort_unstable();
        assert_eq!(done, (0..1_000).collect::<Vec<_>>());
        assert!(each("parts", 0, 7, None, async |part| Ok(part)).await.unwrap().is_empty());
    }

    #[tokio::test]
    async fn the_first_failure_ends_it() {
        let failing = |part| async move {
            ensure!(part != 3, "part {part} is rotten");
            if part > 3 { std::future::pending().await } else { Ok(part) }
        };
        let error = each("parts", 1_000, 5, None, failing).await.unwrap_err();
        assert_eq!(error.to_string(), "part 3 is rotten");
    }
}
