//! Runs all workloads concurrently on a cluster of real processes while injecting one fault after
//! another. Afterwards, it queries every node, and checks all recorded requests and responses.
//!
//! The *drill* is the main workload, whose history is checked as a whole at the end. An *object* is
//! a single item, such as a session, that several callers use at once. Its short history is checked
//! separately.
//!
//! ```text
//!  drill (families, codes, locks, revocations) ─┐
//!  objects, checked independently               ├─▶ cluster ◀── faults, one after the other
//!  web apps, and apps of the Redis protocol     ─┘
//! ```
//!
//! Some faults need a separate network and disk for each node ([`Plan::isolated`]). The report
//! lists the skipped faults with their reasons.

mod backups;
mod disk;
mod evidence;
mod fault;
mod inject;
mod network;
mod tool;
mod traffic;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use futures::future::{Either, join_all, select};
use jeton_client::{Client, Tenant};
use jeton_nodes::cluster::{Cluster, ClusterSpec, Host};
use jeton_nodes::distances::RoundTrips;
use jeton_nodes::scratch::ScratchDir;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom as _, SliceRandom as _};
use rand::{Rng as _, SeedableRng};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

pub use fault::Fault;

use crate::checked_login::{CheckedLogin, LogoutMethod};
use crate::plays::{OBJECT_KINDS, SESSION_KIND, Setup, exercise_object};
use crate::recorder::Recorder;
use crate::redis_apps;
use crate::tick::Tick;
use crate::web_apps::{USER_FIELD, WebApp};
use crate::workload::{self, Drill, DrillProgress, TENANTS};
use backups::BackupFolder;
use disk::Disk;
use evidence::Evidence;
use fault::FaultRequirement;
use inject::{InjectedFault, Injector, RECOVERY_TIMEOUT};
use network::Network;
use tool::ToolError;

/// Timeout for the whole workload on one object, such as a session. It is long because the calls
/// may be delayed by several faults in a row.
const OBJECT_TIMEOUT: Duration = Duration::from_secs(180);
/// Timeout for a login check. It is long enough for a paused node to resume and respond.
const LOGIN_CHECK_TIMEOUT: Duration = Duration::from_secs(10);
/// Polling interval while waiting for all nodes to be upgraded.
const UPGRADE_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Flags that make nodes use small log segments and write snapshot (base) files often, so that a
/// restarting node has to read every kind of data file.
const NODE_FLAGS: [&str; 5] = [
    "--checkpoint-bytes=1048576",
    "--base-bytes-min=1048576",
    "--overlay-bytes-max=4194304",
    "--log-segment-bytes=1048576",
    "--log-filter=warn",
];
/// The flag that tells nodes how to find the user in a Redis session.
const REDIS_SUBJECTS_FLAG: &str = "--redis-subjects";
/// The workload numbers of the Redis apps and the web apps. The numbers below `OBJECT_KINDS` select
/// the single-object workloads of the `plays` module.
const REDIS_APPS_KIND: usize = OBJECT_KINDS;
const WEB_APPS_KIND: usize = OBJECT_KINDS + 1;

/// The settings of a chaos run.
#[derive(Debug, Clone)]
pub struct Plan {
    /// The `jeton` binary under test.
    pub binary: PathBuf,
    /// If set, all nodes start with this binary of an older release, and are upgraded by
    /// `Fault::Upgrade`.
    pub from: Option<PathBuf>,
    /// Number of nodes.
    pub nodes: usize,
    /// Simulated round-trip times between the nodes.
    pub round_trips: Option<RoundTrips>,
    /// Whether local checks are enabled, so that each node validates tokens and sessions from its
    /// own state.
    pub local_checks: bool,
    /// Seed of all random choices.
    pub seed: u64,
    /// How long faults are injected. The run continues until each kind has occurred at least once.
    pub duration: Duration,
    /// The number of concurrent callers in the main workload, which rotates tokens. This number
    /// doesn't affect the linearizability workloads or the Redis workload.
    pub callers: usize,
    /// The kinds of faults to inject.
    pub faults: BTreeSet<Fault>,
    /// Whether this process has private network and mount namespaces. If not, the run skips the
    /// network and disk faults, because they would modify the host.
    pub isolated: bool,
    /// Whether to keep the nodes' data and logs after the run.
    pub keep: bool,
    /// Settings of the nodes: see [`ClusterSpec::settings`].
    pub settings: Vec<(String, String)>,
}

impl Plan {
    /// Returns whether the upgrade is held open, and taken back at the end.
    fn rolls_back(&self) -> bool {
        self.faults.contains(&Fault::Rollback)
    }
}

/// The result of a run.
#[derive(Debug, Default)]
pub struct Report {
    /// The total number of calls.
    pub operations: u64,
    /// The number of objects whose history was checked for linearizability.
    pub objects: u64,
    /// The number of injected faults, by kind.
    pub faults: BTreeMap<Fault, FaultCount>,
    /// The faults that can't run on this machine, with the reasons.
    pub skipped: BTreeMap<Fault, String>,
    /// The longest time that the cluster went without a successful write after a fault was healed,
    /// together with the kind of that fault.
    pub longest_gap: Option<(Duration, Fault)>,
    /// A description of each violated guarantee.
    pub violations: Vec<String>,
    /// The directory with the history and logs, after a violation or with [`Plan::keep`].
    pub evidence_dir: Option<PathBuf>,
}

/// The number of times that one kind of fault was successfully injected.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct FaultCount {
    /// The total number of injections.
    pub times: u64,
    /// The number of injections that affected all nodes at once.
    pub on_all_nodes: u64,
}

impl Report {
    /// Returns whether the run passed. A run without faults or operations proves nothing, so it
    /// fails.
    pub fn ok(&self) -> bool {
        self.violations.is_empty()
            && self.operations > 0
            && self.objects > 0
            && !self.faults.is_empty()
    }
}

/// The nodes' isolated networks and disks.
struct NodeResources {
    network: Option<Network>,
    disks: Vec<Disk>,
    /// The faults whose resources are unavailable, each with the reason.
    skipped_faults: BTreeMap<Fault, String>,
}

impl NodeResources {
    /// Creates the networks and disks that the planned faults need.
    fn new(plan: &Plan, dir: &Path) -> Self {
        let mut resources =
            Self { network: None, disks: Vec::new(), skipped_faults: BTreeMap::new() };
        let mut skip_reasons = BTreeMap::new();
        let is_required = |requirement| {
            plan.faults.iter().any(|fault| fault.requirements().contains(&requirement))
        };

        if plan.from.is_none() {
            skip_reasons.insert(
                FaultRequirement::Release,
                "needs the binary of an older release".to_owned(),
            );
        }

        if !plan.isolated {
            let reason = "needs root, Linux namespaces, and the tools unshare and ip";
            skip_reasons.extend(
                [FaultRequirement::Network, FaultRequirement::Disks]
                    .map(|requirement| (requirement, reason.to_owned())),
            );
        } else {
            if is_required(FaultRequirement::Network) {
                match Network::new(dir, plan.nodes) {
                    Ok(network) => resources.network = Some(network),
                    Err(error) => {
                        skip_reasons.insert(FaultRequirement::Network, format!("{error:#}"));
                    }
                }
            }
            if is_required(FaultRequirement::TrafficControl)
                && let Err(error) = traffic::check_support()
            {
                skip_reasons.insert(FaultRequirement::TrafficControl, error.to_string());
            }
            if is_required(FaultRequirement::Disks) {
                match (1..=plan.nodes).map(|node| Disk::new(dir, node)).collect() {
                    Ok(disks) => resources.disks = disks,
                    Err(error) => {
                        skip_reasons.insert(FaultRequirement::Disks, format!("{error:#}"));
                    }
                }
            }
        }

        for fault in &plan.faults {
            let mut requirements = fault.requirements().iter();
            if let Some(reason) = requirements.find_map(|needed| skip_reasons.get(needed)) {
                resources.skipped_faults.insert(*fault, reason.clone());
            } else if plan.rolls_back() && fault.needs_current_release() {
                resources.skipped_faults.insert(*fault, "needs a finished upgrade".to_owned());
            }
        }
        resources
    }

    fn available_faults(&self, plan: &Plan) -> Vec<Fault> {
        let is_skipped = |fault: &Fault| self.skipped_faults.contains_key(fault);
        plan.faults.iter().filter(|fault| !is_skipped(fault)).copied().collect()
    }

    fn hosts(&self, nodes: usize) -> Vec<Host> {
        let host_for_node = |node| {
            let data_dir = self.disks.get(node).map(Disk::data_dir);
            match &self.network {
                None => Host { data_dir, ..Host::default() },
                Some(network) => Host {
                    ip: network::address(node).into(),
                    network: Some(network.namespace(node)),
                    data_dir,
                },
            }
        };
        (0..nodes).map(host_for_node).collect()
    }
}

/// Runs a plan, and calls `log` with a message for each step. Removes all temporary resources when
/// it returns or is dropped, except for the evidence of a violation or a failed run.
///
/// # Errors
/// Fails if the run itself fails. Violations are returned in the report.
pub async fn run(plan: &Plan, log: impl Fn(&str)) -> Result<Report> {
    let scratch = ScratchDir::new()?;
    let dir = scratch.path().to_owned();

    // `_scratch` removes the directory when it is dropped, unless the plan keeps the files.
    let _scratch = if plan.keep {
        scratch.keep()?;
        None
    } else {
        Some(scratch)
    };
    if plan.isolated {
        network::enable_loopback()?;
    }

    // The order of the locals matters, because they are dropped in reverse: first the nodes stop,
    // then their networks and disks are unmounted, and then the files are removed.
    let resources = NodeResources::new(plan, &dir);
    for (fault, reason) in &resources.skipped_faults {
        log(&format!("{fault} is skipped: {reason}"));
    }
    ensure!(!resources.available_faults(plan).is_empty(), "none of these faults is possible here");

    // The nodes start on the older release if the plan has one.
    let first_binary = plan.from.as_ref().unwrap_or(&plan.binary);
    let mut spec = cluster_spec(plan, first_binary, &dir, &resources);
    let has_redis_subjects = supports_flag(first_binary, REDIS_SUBJECTS_FLAG).await?;
    if has_redis_subjects {
        spec.flags.push(format!("{REDIS_SUBJECTS_FLAG}={USER_FIELD}").into());
    } else {
        log("Redis sessions with users are skipped: the older release doesn't support them");
    }

    let backups = BackupFolder::new(plan, &dir);
    spec.flags.extend(backups.iter().flat_map(BackupFolder::node_flags));

    let mut cluster = Cluster::start(spec)?;
    log(&format!("{} nodes start, data in {}", plan.nodes, dir.display()));
    cluster.wait_ready(RECOVERY_TIMEOUT).await?;
    if plan.local_checks || plan.rolls_back() {
        wait_for_level(&cluster).await?;
    }
    if plan.local_checks {
        cluster.client(0)?.admin().enable_local_checks(&[], &[], RECOVERY_TIMEOUT).await?;
    }

    let run = ChaosRun {
        plan,
        resources: &resources,
        recorder: Recorder::default(),
        report: Mutex::new(Report {
            skipped: resources.skipped_faults.clone(),
            ..Report::default()
        }),
        // Start at a multiple of the seed, so that runs with different seeds use different objects.
        next_object: AtomicU64::new(plan.seed.wrapping_mul(1_000_000)),
        is_upgraded: AtomicBool::new(plan.from.is_none()),
        is_finished: AtomicBool::new(false),
        has_redis_subjects,
        timeline: Mutex::default(),
        avoided_nodes: watch::Sender::default(),
    };

    let drill_plan = workload::Plan {
        seed: plan.seed,
        users: 200,
        families: plan.callers * 30,
        callers: plan.callers,
        ..workload::Plan::default()
    };
    let log_progress = |progress| match progress {
        DrillProgress::Ready { families, .. } => {
            log(&format!("callers begin with {families} logins"))
        }
        DrillProgress::Surveying { families } => {
            log(&format!("callers have stopped; checking {families} logins on every node"));
        }
        _ => {}
    };

    // The drill asks for a number of leader kills, but the chaos report counts faults itself.
    let run_faults = async |cluster: &mut Cluster| {
        run.run_workloads_with_faults(cluster, &log).await.map(|()| 0)
    };
    let drill_result =
        Drill::run_while(drill_plan, &mut cluster, run.recorder.clone(), log_progress, run_faults)
            .await;

    let mut report = run.report.into_inner();
    report.operations += run.recorder.totals().calls;
    let failure = match drill_result {
        Ok(drill) => {
            report.violations.extend(drill.verdict.violations.iter().map(ToString::to_string));
            None
        }
        // The main workload failed because the cluster did not recover from a fault. The report
        // already lists that as a violation, so don't also return an error.
        Err(_) if !report.violations.is_empty() => None,
        Err(error) => Some(error),
    };

    if let Some(backups) = backups.filter(|_| failure.is_none()) {
        match backups.check().await {
            Ok(summary) => log(&summary),
            Err(error) => report.violations.push(format!("continuous backups: {error:#}")),
        }
    }

    // Save the history and logs if the plan keeps them, or if anything went wrong.
    let faults = run.timeline.into_inner();
    let history = run.recorder.take();
    let evidence = Evidence { violations: &report.violations, faults: &faults, history: &history };
    if plan.keep {
        evidence.write(&dir)?;
        report.evidence_dir = Some(dir);
    } else if failure.is_some() || !report.violations.is_empty() {
        let nodes: Vec<&str> = (0..cluster.len()).map(|node| cluster.name(node)).collect();
        // A failure to save the evidence must not hide the result.
        let save_result =
            ScratchDir::new().and_then(|scratch| evidence.save_to(scratch, &dir, &nodes));
        report.evidence_dir = save_result
            .inspect_err(|error| log(&format!("can't save the evidence: {error:#}")))
            .ok();
    }

    let Some(error) = failure else { return Ok(report) };
    if let Some(saved) = &report.evidence_dir {
        log(&format!("history and logs: {}", saved.display()));
    }
    Err(error)
}

/// Returns the settings of the plan's cluster, whose nodes run `binary` in `dir`.
fn cluster_spec(plan: &Plan, binary: &Path, dir: &Path, resources: &NodeResources) -> ClusterSpec {
    ClusterSpec {
        dir: Some(dir.to_owned()),
        flags: NODE_FLAGS.map(Into::into).into(),
        settings: plan.settings.clone(),
        adjustable_clocks: true,
        round_trips: plan.round_trips.clone(),
        hosts: resources.hosts(plan.nodes),
        ..ClusterSpec::new(binary, plan.nodes)
    }
}

/// Returns whether this binary's `server` command accepts a flag.
async fn supports_flag(binary: &Path, flag: &str) -> Result<bool> {
    let help = tokio::process::Command::new(binary).args(["server", "--help"]).output().await;
    let help = help.with_context(|| format!("can't start {}", binary.display()))?;
    Ok(String::from_utf8_lossy(&help.stdout).contains(flag))
}

/// The state of a run in progress.
struct ChaosRun<'p> {
    plan: &'p Plan,
    resources: &'p NodeResources,
    recorder: Recorder,
    report: Mutex<Report>,
    /// The number of the next object under test, such as a session or lock. The number is also the
    /// random seed of the workload on that object.
    next_object: AtomicU64,
    /// Whether all nodes have been upgraded to the binary under test.
    is_upgraded: AtomicBool,
    /// Set after the last fault, to stop the workloads.
    is_finished: AtomicBool,
    /// Whether the nodes were started with `REDIS_SUBJECTS_FLAG`.
    has_redis_subjects: bool,
    /// Log lines with the start and end time of each fault.
    timeline: Mutex<Vec<String>>,
    /// The nodes affected by a long-lasting partial failure. The object workloads avoid them,
    /// because calls to them would only time out.
    avoided_nodes: watch::Sender<BTreeSet<usize>>,
}

impl ChaosRun<'_> {
    /// Runs the object workloads while injecting faults.
    async fn run_workloads_with_faults(
        &self,
        cluster: &mut Cluster,
        log: &impl Fn(&str),
    ) -> Result<()> {
        let tenant = TENANTS[0].name;
        // Use one client pinned to each node, and one client that chooses its node.
        let mut clients = cluster.pinned_clients()?;
        clients.extend(cluster.callers().await?.pop());
        let tenants: Vec<Tenant> =
            clients.iter().map(|client| client.tenant(tenant)).collect::<Result<_, _>>()?;
        let nodes = cluster.endpoints();

        // With local checks, a node validates logins from its own state, which can be stale only
        // during the first second of a fault. Run several session workloads at once, so that a
        // logout is likely to happen in that second.
        let extra_sessions = if self.plan.local_checks { LogoutMethod::ALL.len() } else { 0 };
        let workloads = (0..=WEB_APPS_KIND)
            .chain(std::iter::repeat_n(SESSION_KIND, extra_sessions))
            .map(|kind| self.run_workload(kind, &clients, &tenants, &nodes));

        let fault_injection = async {
            let result = self.inject_faults(cluster, log).await;
            self.is_finished.store(true, Relaxed);
            result
        };

        match select(pin!(fault_injection), pin!(join_all(workloads))).await {
            // All faults have been injected. Let the workloads finish their current objects.
            Either::Left((Ok(()), workloads)) => drop(workloads.await),
            // Don't await the workloads, which may be waiting for nodes that never recover.
            Either::Left((Err(error), _)) => return Err(error),
            Either::Right((_, faults)) => faults.await?,
        }
        Ok(())
    }

    /// Repeats the workload number `kind` until the chaos run ends. Each repetition uses a new
    /// object, such as a new session or lock.
    async fn run_workload(
        &self,
        kind: usize,
        clients: &[Client],
        tenants: &[Tenant],
        nodes: &[String],
    ) {
        let tenant = TENANTS[0].name;
        while !self.is_finished.load(Relaxed) {
            // Older releases don't support all operations that these workloads use, so wait until
            // every node is upgraded.
            if !self.is_upgraded.load(Relaxed) {
                sleep(UPGRADE_POLL_INTERVAL).await;
                continue;
            }

            let avoided_nodes = self.avoided_nodes.borrow().clone();
            let clients = &without_nodes(clients, &avoided_nodes);
            let tenants = &without_nodes(tenants, &avoided_nodes);
            let nodes = &without_nodes(nodes, &avoided_nodes);
            let redis_nodes = self.has_redis_subjects.then_some(nodes.as_slice());

            let object_number = self.next_object.fetch_add(1, Relaxed);
            let workload = timeout(OBJECT_TIMEOUT, async {
                match kind {
                    REDIS_APPS_KIND => {
                        redis_apps::run(nodes, tenant, object_number, &AtomicUsize::new(0)).await
                    }
                    WEB_APPS_KIND => {
                        WebApp { clients, redis_nodes, tenant }.run(object_number).await
                    }
                    SESSION_KIND if self.plan.local_checks => {
                        end_and_check_login(clients, object_number).await
                    }
                    _ => {
                        exercise_object(
                            kind,
                            Setup { tenants, max_delay: Duration::ZERO },
                            object_number,
                        )
                        .await
                    }
                }
            });

            // Abandon the object if a node that it uses is added to `avoided_nodes`.
            let mut changes = self.avoided_nodes.subscribe();
            let result = tokio::select! {
                result = workload => result,
                _ = changes.wait_for(|nodes| !nodes.is_subset(&avoided_nodes)) => continue,
            };
            let result = result.unwrap_or_else(|_| {
                Err(anyhow::anyhow!("object {object_number}: timed out after {OBJECT_TIMEOUT:?}"))
            });

            let mut report = self.report.lock();
            match result {
                Ok(calls) => {
                    report.operations += calls as u64;
                    report.objects += 1;
                }
                // A client error means that a fault prevented the creation of the object, which is
                // not a violation.
                Err(error) if error.is::<jeton_client::Error>() => {}
                Err(error) => report.violations.push(format!("at {}: {error:#}", Tick::now())),
            }
        }
    }

    /// Injects one fault after another, until the planned duration has elapsed, all nodes are
    /// upgraded, and each kind of fault has occurred. The kinds are shuffled in rounds, each of
    /// which contains every kind once.
    async fn inject_faults(&self, cluster: &mut Cluster, log: &impl Fn(&str)) -> Result<()> {
        let mut fault_kinds = self.resources.available_faults(self.plan);
        let mut injector = Injector {
            plan: self.plan,
            avoided_nodes: &self.avoided_nodes,
            resources: self.resources,
            recorder: &self.recorder,
            rng: StdRng::seed_from_u64(self.plan.seed),
            outdated_nodes: if fault_kinds.contains(&Fault::Upgrade) {
                (0..cluster.len()).collect()
            } else {
                BTreeSet::new()
            },
        };
        fault_kinds.retain(|fault| !matches!(fault, Fault::Upgrade | Fault::Rollback));

        let mut remaining_faults: Vec<Fault> = Vec::new();
        let mut previous_fault = None;
        let deadline = Instant::now() + self.plan.duration;
        injector.run_without_faults(cluster).await?;
        let has_occurred = |fault: &Fault| self.report.lock().faults.contains_key(fault);
        while Instant::now() < deadline
            || !injector.outdated_nodes.is_empty()
            || !fault_kinds.iter().all(has_occurred)
        {
            if remaining_faults.is_empty() {
                remaining_faults.clone_from(&fault_kinds);
                remaining_faults.shuffle(&mut injector.rng);
            }

            // Alternate between upgrading a node and injecting another fault, until all nodes are
            // upgraded.
            let has_outdated_nodes = !injector.outdated_nodes.is_empty();
            let is_upgrade_due = has_outdated_nodes && previous_fault != Some(Fault::Upgrade);
            // Postpone the faults that the older release is known not to tolerate.
            let next_eligible_index = remaining_faults
                .iter()
                .rposition(|fault| !has_outdated_nodes || !fault.needs_current_release());
            let fault = match next_eligible_index {
                Some(index) if !is_upgrade_due => remaining_faults.remove(index),
                _ if has_outdated_nodes => Fault::Upgrade,
                _ => {
                    injector.run_without_faults(cluster).await?;
                    continue;
                }
            };
            previous_fault = Some(fault);
            self.run_fault(&mut injector, fault, cluster, log).await?;
        }

        // Each node's return to the older release is followed by another fault.
        while self.plan.rolls_back() && injector.outdated_nodes.len() < cluster.len() {
            self.run_fault(&mut injector, Fault::Rollback, cluster, log).await?;
            if let Some(fault) = fault_kinds.choose(&mut injector.rng) {
                self.run_fault(&mut injector, *fault, cluster, log).await?;
            }
        }
        Ok(())
    }

    /// Injects and heals one fault, and adds its result to the report.
    async fn run_fault(
        &self,
        injector: &mut Injector<'_>,
        fault: Fault,
        cluster: &mut Cluster,
        log: &impl Fn(&str),
    ) -> Result<()> {
        let (injected, gap) =
            self.inject_and_heal(injector, fault, cluster).await.inspect_err(|error| {
                // A failing system tool is an error of the harness. Any other error is a violation.
                if !error.is::<ToolError>() {
                    let violation = format!("at {}: {fault}: {error:#}", Tick::now());
                    self.report.lock().violations.push(violation);
                }
            })?;
        self.report_fault(fault, &injected, gap, cluster, log);
        Ok(())
    }

    /// Injects one fault, and lets the cluster recover. Returns what was injected, and the longest
    /// time without a successful write so far.
    async fn inject_and_heal(
        &self,
        injector: &mut Injector<'_>,
        fault: Fault,
        cluster: &mut Cluster,
    ) -> Result<(InjectedFault, Duration)> {
        self.timeline.lock().push(format!("{}  {fault} begins", Tick::now()));
        let injected_fault = injector.inject(fault, cluster).await?;

        let node_names: Vec<&str> =
            injected_fault.nodes.iter().map(|node| cluster.name(*node)).collect();
        let now = Tick::now();
        let node_names = node_names.join(", ");
        self.timeline.lock().push(format!(
            "{now}  {fault} has ended: {node_names}: {}",
            injected_fault.observed_effect
        ));

        if injector.outdated_nodes.is_empty() && !self.is_upgraded.load(Relaxed) {
            if !self.plan.rolls_back() {
                wait_for_level(cluster).await?;
            }
            self.is_upgraded.store(true, Relaxed);
        }
        Ok((injected_fault, injector.run_without_faults(cluster).await?))
    }

    /// Logs a fault from which the cluster has recovered, and adds it to the report.
    fn report_fault(
        &self,
        fault: Fault,
        injected: &InjectedFault,
        gap: Duration,
        cluster: &Cluster,
        log: &impl Fn(&str),
    ) {
        let affects_all_nodes = injected.nodes.len() == cluster.len();
        let node_names: Vec<&str> = injected.nodes.iter().map(|node| cluster.name(*node)).collect();
        let affected_nodes =
            if affects_all_nodes { "all nodes".to_owned() } else { node_names.join(", ") };
        log(&format!("{fault}: {affected_nodes}: {}", injected.observed_effect));

        let mut report = self.report.lock();
        let count = report.faults.entry(fault).or_default();
        count.times += injected.times;
        count.on_all_nodes += u64::from(affects_all_nodes);
        if report.longest_gap.is_none_or(|(longest, _)| longest < gap) {
            report.longest_gap = Some((gap, fault));
        }
    }
}

/// Returns the items whose index is not in `nodes`.
fn without_nodes<T: Clone>(items: &[T], nodes: &BTreeSet<usize>) -> Vec<T> {
    let indexes = (0..items.len()).filter(|index| !nodes.contains(index));
    indexes.map(|index| items[index].clone()).collect()
}

/// Logs a user in, logs the user out through two nodes, and checks that every node then refuses the
/// login. Returns the number of calls.
async fn end_and_check_login(clients: &[Client], object: u64) -> Result<usize> {
    let mut rng = StdRng::seed_from_u64(object);
    let logout_method = LogoutMethod::ALL[object as usize % LogoutMethod::ALL.len()];
    let logout_clients: Vec<Client> = clients.choose_multiple(&mut rng, 2).cloned().collect();
    let login =
        CheckedLogin::new(&logout_clients[0], TENANTS[0].name, object, logout_method).await?;
    sleep(Duration::from_millis(rng.random_range(100..1_000))).await;
    login.end_and_check(&logout_clients, clients, LOGIN_CHECK_TIMEOUT).await
}

/// Waits until the cluster's feature level has risen to the one that all members support.
pub async fn wait_for_level(cluster: &Cluster) -> Result<()> {
    let deadline = Instant::now() + RECOVERY_TIMEOUT;
    loop {
        let leader = cluster.leader(RECOVERY_TIMEOUT).await?;
        if let Ok(status) = cluster.probe(leader).await
            && status.members.iter().all(|member| member.level == Some(status.level))
        {
            return Ok(());
        }
        ensure!(Instant::now() < deadline, "timed out waiting for the cluster's level to rise");
        sleep(UPGRADE_POLL_INTERVAL).await;
    }
}
