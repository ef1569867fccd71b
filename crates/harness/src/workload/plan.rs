//! The settings of a workload: its size, its pacing, and the nodes that it kills.

use std::time::Duration;

/// Settings of a workload. Runs with the same seed make the same random choices, but their
/// concurrent calls may interleave differently.
#[derive(Debug, Clone)]
pub struct Plan {
    /// Seed of all random choices.
    pub seed: u64,
    /// Duration of the run.
    pub duration: Duration,
    /// The maximum time by which the run is extended if the workload has not yet produced each kind
    /// of event (rotation, reuse and so on) at least once.
    pub coverage_timeout: Duration,
    /// Number of users, half of them in each tenant.
    pub users: usize,
    /// Number of refresh-token families (logins), spread over the users.
    pub families: usize,
    /// The number of concurrent callers. The families are divided among the callers.
    pub callers: usize,
    /// How long a caller waits after finishing one scenario before it starts the next.
    pub think_time: Duration,
    /// The number of concurrent refreshes with the same token in one burst.
    pub stampede: usize,
    /// The interval at which the workload logs out a user.
    pub revoke_interval: Duration,
    /// The interval at which the workload redeems an authorization code.
    pub code_interval: Duration,
    /// Time between kills of nodes. `None`: never.
    pub kill_interval: Option<Duration>,
    /// Which nodes are killed.
    pub kill: Kill,
    /// How long a killed node stays down.
    pub downtime: Duration,
}

/// Which nodes get SIGKILL.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kill {
    /// Kills only the leader, so that the remaining nodes elect a new one.
    Leader,
    /// Kills all nodes at once, so that acknowledged writes survive only if they are on disk.
    All,
}

impl Default for Plan {
    fn default() -> Self {
        Self {
            seed: 1,
            duration: Duration::from_secs(20),
            coverage_timeout: Duration::ZERO,
            users: 400,
            families: 3_000,
            callers: 64,
            think_time: Duration::from_millis(4),
            stampede: 100,
            revoke_interval: Duration::from_millis(200),
            code_interval: Duration::from_millis(100),
            kill_interval: Some(Duration::from_secs(8)),
            kill: Kill::Leader,
            downtime: Duration::from_secs(2),
        }
    }
}

/// The grace period of the tenant in which token thefts are simulated. The period is short, so that
/// a spent token soon counts as reused.
pub const SHORT_GRACE: Duration = Duration::from_millis(250);
/// The grace period of the tenant in which no token thefts are simulated. The period is long, so
/// that concurrent refreshes with one token never count as reuse.
pub const LONG_GRACE: Duration = Duration::from_secs(30);
/// How long a family stays unused before a simulated thief presents one of its spent tokens. The
/// delay exceeds the grace period plus any difference between the nodes' clocks, so the cluster
/// must detect reuse.
pub const THEFT_DELAY: Duration = Duration::from_millis(2_500);
/// Timeout for one call, including retries.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(30);

/// A tenant of the workload.
#[derive(Debug, Clone, Copy)]
pub struct TenantPlan {
    /// The tenant's name.
    pub name: &'static str,
    /// How long after a rotation the spent token may be presented again without counting as reuse.
    pub grace: Duration,
    /// Whether thieves present this tenant's spent tokens. A tenant without thieves gets bursts of
    /// concurrent refreshes instead.
    pub has_thieves: bool,
}

/// The two tenants.
pub const TENANTS: [TenantPlan; 2] = [
    TenantPlan { name: "acme", grace: LONG_GRACE, has_thieves: false },
    TenantPlan { name: "globex", grace: SHORT_GRACE, has_thieves: true },
];
