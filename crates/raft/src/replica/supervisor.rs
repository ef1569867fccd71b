//! Names every background task of a node, and notices its panics.
//!
//! A panic either fails the node, or restarts the task with an alarm: see [`OnPanic`]. A task may
//! return on purpose, for example if its feature is off. Tasks that serve one call or connection
//! are not supervised, because their caller notices when they end.

use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use jeton_core::health::ProblemKind;
use jeton_storage::background::{self, OnPanic, RESTART_DELAY};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use crate::types::alarm::Alarm;

/// For how long a node reports a task that it has restarted.
const ALARM_DURATION: Duration = Duration::from_secs(3_600);

/// The supervisor of one node's tasks. Clones share their state.
#[derive(Clone, Default)]
pub struct Supervisor(Arc<Mutex<SupervisorState>>);

#[derive(Default)]
struct SupervisorState {
    tasks: BTreeMap<&'static str, SupervisedTask>,
    /// When each restarted task or thread has last panicked.
    restarts: BTreeMap<&'static str, Instant>,
    /// Why the node must fail, once a task has made it.
    failure: Option<Arc<str>>,
    fail_node: Option<FailNode>,
}

type FailNode = Arc<dyn Fn(Arc<str>) + Send + Sync>;

struct SupervisedTask {
    on_panic: OnPanic,
    /// How many tasks of this name have started, and not returned.
    count: usize,
    /// Makes the task panic, in a debug build.
    planted_panic: Arc<Notify>,
}

impl Supervisor {
    /// Returns the task `name`, which calls `run` with its `state`, and again after each restart.
    /// Several tasks may share a name.
    pub fn supervise<S: Send + 'static>(
        &self,
        name: &'static str,
        on_panic: OnPanic,
        mut state: S,
        mut run: impl FnMut(&mut S) -> BoxFuture<'_, ()> + Send + 'static,
    ) -> BoxFuture<'static, ()> {
        let supervisor = self.clone();
        let planted_panic = self.register(name, on_panic);
        Box::pin(async move {
            while has_panicked(run(&mut state), &planted_panic).await {
                supervisor.record_panic(name, on_panic);
                if on_panic == OnPanic::FailNode {
                    return;
                }
                sleep(RESTART_DELAY).await;
            }
            supervisor.unregister(name);
        })
    }

    /// Returns a task that can run only once, so that its panic fails the node.
    pub fn supervise_once(
        &self,
        name: &'static str,
        task: BoxFuture<'static, ()>,
    ) -> BoxFuture<'static, ()> {
        self.supervise(name, OnPanic::FailNode, task, |task| task.boxed())
    }

    fn register(&self, name: &'static str, on_panic: OnPanic) -> Arc<Notify> {
        let new_task = || SupervisedTask { on_panic, planted_panic: Arc::default(), count: 0 };
        let mut state = self.0.lock();
        let task = state.tasks.entry(name).or_insert_with(new_task);
        task.count += 1;
        Arc::clone(&task.planted_panic)
    }

    fn unregister(&self, name: &str) {
        if let Some(task) = self.0.lock().tasks.get_mut(name) {
            task.count -= 1;
        }
    }

    /// Sets the function that fails the node. Calls it at once if a task has already panicked.
    pub(crate) fn set_fail_node(&self, fail_node: impl Fn(Arc<str>) + Send + Sync + 'static) {
        self.0.lock().fail_node = Some(Arc::new(fail_node));
        self.report_failure();
    }

    /// Treats the panics of this process's worker threads like those of tasks. A server calls this
    /// periodically.
    pub fn check_threads(&self) {
        for (name, on_panic) in background::take_panics() {
            self.record_panic(name, on_panic);
        }
    }

    fn record_panic(&self, name: &'static str, on_panic: OnPanic) {
        match on_panic {
            OnPanic::Restart => {
                tracing::error!(task = name, "a background task has panicked, and starts again");
                self.0.lock().restarts.insert(name, Instant::now());
            }
            OnPanic::FailNode => {
                let reason = format!("its task \"{name}\" has panicked, which is a bug to report");
                self.0.lock().failure.get_or_insert(reason.into());
                self.report_failure();
            }
        }
    }

    fn report_failure(&self) {
        let state = self.0.lock();
        let due = state.failure.clone().zip(state.fail_node.clone());
        drop(state);
        if let Some((reason, fail_node)) = due {
            fail_node(reason);
        }
    }

    /// Returns a problem that names the tasks that were restarted lately.
    #[must_use]
    pub fn alarm(&self) -> Option<Alarm> {
        let mut state = self.0.lock();
        state.restarts.retain(|_, panicked_at| panicked_at.elapsed() < ALARM_DURATION);
        if state.restarts.is_empty() {
            return None;
        }
        let names: Vec<_> = state.restarts.keys().map(|name| format!("\"{name}\"")).collect();
        let description = format!("it has restarted {} after a panic", names.join(", "));
        Some(Alarm::new(ProblemKind::TaskPanicked, description))
    }

    /// Lists the tasks that have started, and not returned.
    #[must_use]
    pub fn tasks(&self) -> Vec<(&'static str, OnPanic)> {
        let state = self.0.lock();
        let running = state.tasks.iter().filter(|(_, task)| task.count > 0);
        running.map(|(name, task)| (*name, task.on_panic)).collect()
    }

    /// Makes the task `name` panic, for a test. Does nothing in a release build.
    pub fn plant_panic(&self, name: &str) {
        if let Some(task) = self.0.lock().tasks.get(name) {
            task.planted_panic.notify_one();
        }
    }
}

/// Runs `task` to its end, and returns whether that was a panic.
async fn has_panicked(task: BoxFuture<'_, ()>, planted_panic: &Notify) -> bool {
    let run = async {
        if !cfg!(debug_assertions) {
            return task.await;
        }
        tokio::select! {
            biased;
            () = planted_panic.notified() => panic!("a test has planted this panic"),
            () = task => {}
        }
    };
    AssertUnwindSafe(run).catch_unwind().await.is_err()
}
