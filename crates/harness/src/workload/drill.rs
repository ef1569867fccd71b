//! The drill: runs a workload while nodes are killed, then queries all nodes and checks the
//! results.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use jeton_nodes::cluster::Cluster;
use tokio::time::{Instant, sleep, sleep_until};

use super::{Kill, Plan, Workload};
use crate::check::{CheckReport, check_history};
use crate::recorder::{Recorder, Totals};
use crate::survey;

/// Timeout for a cluster to agree on a leader, or for a node to be ready again.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
/// The drill kills another node only if the run will last at least this long after that node's
/// restart.
const TIME_AFTER_KILL_MIN: Duration = Duration::from_secs(4);
/// How often a drill checks whether the workload has produced each kind of event (rotation, reuse,
/// revocation and so on) at least once.
const COVERAGE_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Progress of a drill, for display.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DrillProgress {
    /// Setup is done.
    Ready {
        /// Families that were created.
        families: u64,
        /// Duration of the setup.
        took: Duration,
    },
    /// The leader, or every node, got SIGKILL.
    Killed {
        /// The names of the killed nodes.
        node: String,
    },
    /// All killed nodes are ready again.
    Recovered {
        /// The names of the restarted nodes.
        node: String,
        /// Longest time without a successful write after any kill so far.
        unavailable: Duration,
    },
    /// The workload has stopped, and the drill is querying every node for its final state.
    Surveying {
        /// The number of families that each node is queried for.
        families: usize,
    },
}

/// The results of a drill.
#[derive(Debug, Clone)]
pub struct Drill {
    /// The number of times that the workload's callers observed each outcome, such as a rotation or
    /// a reuse.
    pub totals: Totals,
    /// The number of times that the leader was killed.
    pub leader_kills: u32,
    /// Longest time without a successful write after a kill.
    pub unavailable: Duration,
    /// Whether all nodes reported the same state digest at a common log position.
    pub digests_equal: bool,
    /// The result of checking the drill's history of calls: the violations of Jeton's guarantees,
    /// if any.
    pub verdict: CheckReport,
}

impl Drill {
    /// Runs the workload and the node kills of `plan` on a cluster that is ready. Reports its
    /// progress by calling `notify`.
    pub async fn run(
        plan: Plan,
        cluster: &mut Cluster,
        recorder: Recorder,
        notify: impl Fn(DrillProgress),
    ) -> Result<Self> {
        let inject_kills = async |cluster: &mut Cluster| {
            kill_periodically(&plan, cluster, &recorder, &notify).await
        };
        Self::run_while(plan.clone(), cluster, recorder.clone(), &notify, inject_kills).await
    }

    /// Runs a plan with `inject_faults` in place of the planned kills. The workload stops when
    /// `inject_faults` completes. That function returns the number of times that it killed the
    /// leader.
    pub async fn run_while(
        plan: Plan,
        cluster: &mut Cluster,
        recorder: Recorder,
        notify: impl Fn(DrillProgress),
        inject_faults: impl AsyncFnOnce(&mut Cluster) -> Result<u32>,
    ) -> Result<Self> {
        let clients = cluster.callers().await?;
        let pinned_clients = cluster.pinned_clients()?;
        let workload = Workload::new(plan, clients, pinned_clients, recorder.clone())?;

        let started_at = Instant::now();
        let families_by_caller = workload.setup().await.context("setup failed")?;
        notify(DrillProgress::Ready {
            families: recorder.totals().created,
            took: started_at.elapsed(),
        });

        let workload_task = tokio::spawn(Arc::clone(&workload).run(families_by_caller));
        let faults_result = inject_faults(cluster).await;
        workload.stop();
        let longest_write_gap = recorder.stop_gap_measurement();
        let newest_tokens = workload_task.await.context("the workload panicked")??;
        let leader_kills = faults_result?;

        cluster.wait_ready(RECOVERY_TIMEOUT).await?;
        let totals = recorder.totals();
        let history = recorder.take();
        notify(DrillProgress::Surveying { families: history.families.len() });
        let nodes = survey::survey(cluster, &history, &newest_tokens).await;
        let check_result = nodes.map(|nodes| (check_history(&history, &nodes), nodes));
        // Put the history of calls back into the recorder before returning any error, so that the
        // caller can still read the history.
        recorder.restore(history);
        let (verdict, nodes) = check_result?;
        let digests_equal = verdict.digests_equal(&nodes);
        Ok(Self { totals, leader_kills, unavailable: longest_write_gap, digests_equal, verdict })
    }
}

/// Kills and restarts nodes at the plan's `kill_interval`, until the run ends. Returns the number
/// of kills.
async fn kill_periodically(
    plan: &Plan,
    cluster: &mut Cluster,
    recorder: &Recorder,
    notify: &impl Fn(DrillProgress),
) -> Result<u32> {
    let ends_at = Instant::now() + plan.duration;
    let mut kills = 0;
    if let Some(interval) = plan.kill_interval {
        // Kill a node no later than 40 % into the run, so that even a short run includes a kill.
        let mut next_kill_at = Instant::now() + interval.min(plan.duration * 2 / 5);
        while kills == 0 || next_kill_at + plan.downtime + TIME_AFTER_KILL_MIN < ends_at {
            sleep_until(next_kill_at).await;
            kill_and_restart(plan, cluster, recorder, notify).await?;
            kills += 1;
            next_kill_at = Instant::now() + interval;
        }
    }

    sleep_until(ends_at).await;
    // Extend the run until the workload has produced each kind of event (rotation, reuse and so on)
    // at least once, but by no more than `coverage_timeout`.
    while !recorder.totals().covers_all_events() && Instant::now() < ends_at + plan.coverage_timeout
    {
        sleep(COVERAGE_POLL_INTERVAL).await;
    }
    Ok(kills)
}

/// Kills the leader or all nodes, restarts them after the plan's downtime, and waits until they are
/// ready again.
async fn kill_and_restart(
    plan: &Plan,
    cluster: &mut Cluster,
    recorder: &Recorder,
    notify: &impl Fn(DrillProgress),
) -> Result<()> {
    let leader = cluster.leader(RECOVERY_TIMEOUT).await?;
    let nodes_to_kill = match plan.kill {
        Kill::Leader => vec![leader],
        Kill::All => (0..cluster.len()).collect(),
    };
    let names: Vec<&str> = nodes_to_kill.iter().map(|node| cluster.name(*node)).collect();
    let node_names = names.join(", ");

    recorder.start_gap_measurement();
    cluster.kill_together(&nodes_to_kill).await?;
    notify(DrillProgress::Killed { node: node_names.clone() });

    tokio::time::sleep(plan.downtime).await;
    for victim in &nodes_to_kill {
        cluster.restart(*victim)?;
    }
    for victim in nodes_to_kill {
        cluster.wait_node_ready(victim, Instant::now() + RECOVERY_TIMEOUT).await?;
    }
    notify(DrillProgress::Recovered {
        node: node_names,
        unavailable: recorder.stop_gap_measurement(),
    });
    Ok(())
}
