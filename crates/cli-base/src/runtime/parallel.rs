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
pub const BULK_CALLERS: u32 = 4_096;

/// Calls `run_item` for each index in `0..item_count` from `caller_count` concurrent tasks, and
/// prints the progress. No call starts after `deadline`. Returns the results in no particular
/// order, or the first error.
pub async fn run_all<T, F>(
    label: &str,
    item_count: u32,
    caller_count: u32,
    deadline: Option<Instant>,
    run_item: impl Fn(u32) -> F + Clone + Send + 'static,
) -> Result<Vec<T>>
where
    T: Send + 'static,
    F: Future<Output = Result<T>> + Send,
{
    let progress = Arc::new(Progress::new(item_count, deadline));
    let mut tasks = JoinSet::new();
    for _ in 0..caller_count.min(item_count) {
        let progress = Arc::clone(&progress);
        let run_item = run_item.clone();
        tasks.spawn(async move {
            let mut results = Vec::new();
            while let Some(number) = progress.claim_next() {
                results.push(run_item(number).await?);
                progress.complete_part();
            }
            anyhow::Ok(results)
        });
    }

    let collect_results = async {
        let mut results = Vec::new();
        while let Some(joined) = tasks.join_next().await {
            results.append(&mut joined.context("a caller panicked")??);
        }
        Ok(results)
    };

    tokio::select! {
        results = collect_results => results,
        // Printing never finishes. It is cancelled once the results are in.
        never = progress.print(label) => match never {},
    }
}

#[cfg(test)]
mod tests {
    use anyhow::ensure;

    use super::*;

    #[tokio::test]
    async fn each_parallel_work_item_runs_exactly_once() {
        let mut results = run_all("parts", 1_000, 7, None, async |part| Ok(part)).await.unwrap();
        results.sort_unstable();
        assert_eq!(results, (0..1_000).collect::<Vec<_>>());
        assert!(run_all("parts", 0, 7, None, async |part| Ok(part)).await.unwrap().is_empty());
    }

    #[tokio::test]
    async fn first_error_cancels_remaining_work() {
        // The work items after the failing item never finish, so `run_all` can return only by
        // cancelling them.
        let failing_task = |part| async move {
            ensure!(part != 3, "part {part} failed");
            if part > 3 { std::future::pending().await } else { Ok(part) }
        };
        let error = run_all("parts", 1_000, 5, None, failing_task).await.unwrap_err();
        assert_eq!(error.to_string(), "part 3 failed");
    }
}
